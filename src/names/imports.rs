//! Orders an imported message among the requests for its name: a later one wins, and an earlier
//! message is replaced.

mod rules;

use std::collections::{HashMap, HashSet};

use self::rules::judge;
pub(crate) use self::rules::{ImportKind, ImportVerdict};
use super::NameService;
use super::one_exchange::rules::is_hold_done;
use super::report::log_ended_series;
use super::rounds::ROUND_STEPS;
use super::table::NameGuard;
use crate::api::names::{
    NameAction, NameIntent, NameResult, NameSearch, NameStep, NameWithdrawal, TopicAndName,
    WithdrawalCause,
};
use crate::clock::EpochMs;
use crate::domain::actor::{Actor, Means};
use crate::domain::stamp::Stamp;
use crate::store::Hold;
use crate::timers::text;
use crate::util::deadline::Deadline;

/// A named message of an import.
pub(crate) struct NamedImport {
    of: TopicAndName,
    stamp: Stamp,
    kind: ImportKind,
    is_series: bool,
    latest_due_ms: EpochMs,
}

/// Keeps the name of an imported message in the table, so that a concurrent request does not take
/// it for unused. Keep it until the message is stored.
pub(crate) struct ImportedName {
    message: NamedImport,
    name: NameGuard,
    earlier: EarlierMessages,
    needs_no_withdrawal: bool,
}

/// What a search says about the messages that an imported one would replace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EarlierMessages {
    /// It has been held in this group before, and has replaced them then. A pending message with a
    /// lower stamp is a later one, from a clock that was set back.
    Replaced,
    Pending,
    NotFound,
    /// The search was incomplete, and the operator has chosen to do without the missing proxies.
    Unknown,
}

impl NamedImport {
    /// `None` if the message has no name.
    pub(crate) fn of(hold: &Hold, kind: ImportKind) -> Option<Self> {
        let of = TopicAndName { name: hold.name()?.to_owned(), topic: text(&hold.lane.topic) };
        let (is_series, latest_due_ms) = (hold.is_series(), hold.latest_due_ms());
        Some(Self { of, stamp: hold.stamp(), kind, is_series, latest_due_ms })
    }

    /// A file may be of any age, so the floors apply to it.
    fn is_from_file(&self) -> bool {
        self.kind != ImportKind::Handoff
    }

    fn search(&self) -> NameStep {
        let search = NameSearch {
            wants_survivor: !self.is_from_file(),
            ignores_evacuated: true,
            wants_floor: self.is_from_file(),
            ..NameSearch::default()
        };
        let intent = self.is_from_file().then_some(NameIntent::Hold);
        NameStep { intent, ..NameStep::find(self.of.clone(), search) }
    }

    /// `latest_due_ms` is that of the message with the stamp `below`, or zero.
    fn withdrawal(&self, below: Stamp, latest_due_ms: EpochMs) -> NameStep {
        let actor = Actor::only_means(Means::Import);
        let replace = NameWithdrawal::new(below, WithdrawalCause::Replace, actor);
        let action = NameAction::Withdraw(NameWithdrawal { latest_due_ms, ..replace });
        NameStep::new(self.of.clone(), action)
    }

    fn log_replaced_series(&self, withdrawn: &NameResult) {
        if !self.is_series && !withdrawn.occurrences.is_empty() {
            log_ended_series(&self.of);
        }
    }
}

impl ImportedName {
    fn new(mut message: NamedImport, name: NameGuard, found: &NameResult) -> Self {
        if message.is_from_file() {
            message.latest_due_ms = message.latest_due_ms.max(found.latest_due_ms);
        }
        let earlier = if found.highest.time >= message.stamp.time {
            EarlierMessages::Replaced
        } else if found.pending > 0 {
            EarlierMessages::Pending
        } else if found.undecided.is_some() {
            EarlierMessages::Unknown
        } else {
            EarlierMessages::NotFound
        };
        Self { message, name, earlier, needs_no_withdrawal: found.needs_no_withdrawal }
    }

    /// Passes the message to `submit`. If a withdrawal has covered it since its search, returns why
    /// it is skipped instead.
    pub(crate) fn unless_withdrawn<T>(
        &self,
        mut hold: Hold,
        submit: impl FnOnce(Hold) -> T,
    ) -> Result<T, &'static str> {
        let NamedImport { stamp, kind, latest_due_ms, .. } = self.message;
        if !self.message.is_from_file() {
            return Ok(submit(hold));
        }
        if latest_due_ms > hold.latest_due_ms() {
            hold.inherit_latest_due(latest_due_ms);
        }
        if self.earlier == EarlierMessages::Pending {
            hold.set_replacing();
        }
        self.name.unless_withdrawn(stamp, || submit(hold)).ok_or(kind.why_superseded())
    }

    /// Whether there is evidence of another message of the name.
    fn has_rival(&self) -> bool {
        self.earlier == EarlierMessages::Pending || !self.name.is_uncontended()
    }

    /// Call it once the message of a file is stored.
    fn needs_withdrawal(&self) -> bool {
        match self.earlier {
            EarlierMessages::Replaced => false,
            EarlierMessages::Pending | EarlierMessages::Unknown => self.has_rival(),
            EarlierMessages::NotFound => {
                !is_hold_done(self.needs_no_withdrawal, self.name.is_uncontended())
            }
        }
    }
}

impl NameService {
    /// Decides for each message whether to hold it. `None` if this proxy's store cannot be searched.
    pub(crate) async fn judge_imports(
        &self,
        messages: Vec<NamedImport>,
    ) -> Option<Vec<(ImportedName, ImportVerdict)>> {
        for NamedImport { of, .. } in &messages {
            self.timers.claims.record_named_message(of.topic.as_bytes());
        }
        // The search can miss both messages of a concurrent replace. The table entry records it.
        let names: Vec<_> = messages.iter().map(|it| self.table.enter(it.of.clone())).collect();
        let results = self.search_for_imports(&messages).await?;
        let mut highest_in_page = HashMap::<TopicAndName, Stamp>::new();
        for message in &messages {
            let highest = highest_in_page.entry(message.of.clone()).or_default();
            *highest = message.stamp.max(*highest);
        }
        let mut seen = HashSet::new();
        let mut judged = Vec::with_capacity(messages.len());
        for ((message, name), mut found) in messages.into_iter().zip(names).zip(results) {
            found.highest = found.highest.max(name.floor());
            // The page's first message with the highest stamp counts as pending for the others.
            let in_page = highest_in_page[&message.of];
            if in_page > message.stamp || !seen.insert(message.of.clone()) {
                found.highest = found.highest.max(in_page);
            }
            let verdict = judge(message.kind, message.stamp, &found);
            judged.push((ImportedName::new(message, name, &found), verdict));
        }
        Some(judged)
    }

    /// The names must be in the table.
    async fn search_for_imports(&self, messages: &[NamedImport]) -> Option<Vec<NameResult>> {
        let steps = messages.iter().map(NamedImport::search).collect();
        let mut results = self.run_for_import(steps).await;
        // A cancel with one exchange can withdraw a message just after the search has found it, and
        // end before the search reaches its sender. A second search finds that message's floor.
        let mut replacing: Vec<_> = messages.iter().zip(&mut results).collect();
        replacing.retain(|(it, found)| {
            it.is_from_file() && found.pending > 0 && found.highest <= it.stamp
        });
        let steps: Vec<_> = replacing.iter().map(|(it, _)| it.search()).collect();
        for ((_, first), second) in replacing.into_iter().zip(self.run_for_import(steps).await) {
            *first = second;
        }
        results.iter().all(|it| !it.has_failed).then_some(results)
    }

    /// Withdraws what these messages of a file replace. Call it once they are journaled. Returns
    /// for each whether an earlier message may remain.
    pub(crate) async fn withdraw_replaced(&self, held: &[ImportedName]) -> Vec<bool> {
        let mut positions = Vec::new();
        let mut steps = Vec::new();
        for (at, name) in held.iter().enumerate().filter(|(_, it)| it.needs_withdrawal()) {
            // The withdrawal itself makes the name contended.
            positions.push((at, name.has_rival()));
            steps.push(name.message.withdrawal(name.message.stamp, name.message.latest_due_ms));
        }
        let mut may_remain = vec![false; held.len()];
        for ((at, has_rival), result) in positions.into_iter().zip(self.run_for_import(steps).await)
        {
            held[at].message.log_replaced_series(&result);
            // Otherwise it was only a precaution, which fails while the topic is shared.
            may_remain[at] = has_rival && result.undecided.is_some();
        }
        may_remain
    }

    /// The same for messages that are pending already, because their import may have been
    /// interrupted before its withdrawal.
    pub(crate) async fn finish_interrupted(&self, pending: &[NamedImport]) -> Vec<bool> {
        let find = |at: usize, wants_survivor| {
            let search = NameSearch { wants_survivor, ignores_evacuated: true, ..<_>::default() };
            NameStep::find(pending[at].of.clone(), search)
        };
        // Finding a survivor costs more, and nearly every name has one message.
        let steps: Vec<_> = (0..pending.len()).map(|at| find(at, false)).collect();
        let found = self.run_for_import(steps).await;
        let mut may_remain = Vec::with_capacity(pending.len());
        for (message, found) in pending.iter().zip(&found) {
            may_remain.push(message.kind == ImportKind::Row && found.undecided.is_some());
        }
        let contested: Vec<_> = (0..pending.len()).filter(|at| found[*at].pending > 1).collect();
        let steps: Vec<_> = contested.iter().map(|at| find(*at, true)).collect();
        let mut positions = Vec::new();
        let mut withdrawals = Vec::new();
        for (at, found) in contested.into_iter().zip(self.run_for_import(steps).await) {
            if let Some(below) = found.unfinished_replace() {
                positions.push(at);
                withdrawals.push(pending[at].withdrawal(below, 0));
            } else {
                may_remain[at] |=
                    found.undecided.is_some() || found.survivor.is_some_and(|it| !it.is_protected);
            }
        }
        for (at, result) in positions.into_iter().zip(self.run_for_import(withdrawals).await) {
            pending[at].log_replaced_series(&result);
            may_remain[at] = result.undecided.is_some();
        }
        may_remain
    }

    /// Runs one round at a time, and returns one result for each step.
    async fn run_for_import(&self, steps: Vec<NameStep>) -> Vec<NameResult> {
        let mut results = Vec::with_capacity(steps.len());
        for round in steps.chunks(ROUND_STEPS) {
            let run = self.run_everywhere(&self.import_rounds, round.to_vec(), Deadline::NONE);
            results.extend(run.await);
        }
        results
    }
}
