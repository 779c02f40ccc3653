//! Orders an imported message among the requests for its name: a later one wins, and an earlier
//! message is replaced.

mod rules;

use std::collections::{HashMap, HashSet};

pub(crate) use self::rules::ImportVerdict;
use self::rules::judge;
use super::NameService;
use super::one_exchange::rules::is_hold_done;
use super::report::log_ended_series;
use super::table::NameGuard;
use super::unfinished_replaces::ReplaceCheck;
use crate::api::names::{
    NameAction, NameIntent, NameResult, NameSearch, NameStep, NameWithdrawal, TopicAndName,
    WithdrawalCause,
};
use crate::clock::EpochMs;
use crate::domain::actor::{Actor, Means};
use crate::domain::import_kind::ImportKind;
use crate::domain::stamp::Stamp;
use crate::store::Hold;
use crate::timers::text;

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

/// What has become of the messages that an imported one replaces.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ImportWithdrawal {
    /// One of them may still be pending.
    pub(crate) is_unfinished: bool,
    pub(crate) has_ended_series: bool,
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

    fn withdrawal(&self) -> NameStep {
        let actor = Actor::only_means(Means::Import);
        let replace = NameWithdrawal::new(self.stamp, WithdrawalCause::Replace, actor);
        let withdrawal = NameWithdrawal { latest_due_ms: self.latest_due_ms, ..replace };
        NameStep::new(self.of.clone(), NameAction::Withdraw(withdrawal))
    }

    /// Interprets the result of its withdrawal, and logs the end of a series.
    fn conclude(&self, withdrawn: &NameResult) -> ImportWithdrawal {
        let has_ended_series = !self.is_series && !withdrawn.occurrences.is_empty();
        if has_ended_series {
            log_ended_series(&self.of);
        }
        ImportWithdrawal { is_unfinished: withdrawn.undecided.is_some(), has_ended_series }
    }
}

impl ImportedName {
    fn new(mut message: NamedImport, name: NameGuard, found: &NameResult) -> Self {
        if message.is_from_file() {
            message.latest_due_ms = message.latest_due_ms.max(found.latest_due_ms);
        }
        // A floor has only the time of its stamp. Two restored messages may share that time.
        let own_floor = Stamp { store: 0, ..message.stamp };
        let earlier = if found.highest >= message.stamp || found.highest == own_floor {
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
    fn may_have_other_message(&self) -> bool {
        self.earlier == EarlierMessages::Pending || !self.name.is_uncontended()
    }

    /// Call it once the message of a file is stored.
    fn needs_withdrawal(&self) -> bool {
        match self.earlier {
            EarlierMessages::Replaced => false,
            EarlierMessages::Pending | EarlierMessages::Unknown => self.may_have_other_message(),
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

    /// Withdraws what these messages of a file replace. Call it once they are journaled.
    pub(crate) async fn withdraw_replaced(&self, held: &[ImportedName]) -> Vec<ImportWithdrawal> {
        let mut positions = Vec::new();
        let mut steps = Vec::new();
        for (at, name) in held.iter().enumerate().filter(|(_, it)| it.needs_withdrawal()) {
            // The withdrawal itself makes the name contended.
            positions.push((at, name.may_have_other_message()));
            steps.push(name.message.withdrawal());
        }
        let mut withdrawals = vec![ImportWithdrawal::default(); held.len()];
        for ((at, has_other), result) in positions.into_iter().zip(self.run_for_import(steps).await)
        {
            withdrawals[at] = held[at].message.conclude(&result);
            // Otherwise it was only a precaution, which fails while the topic is shared.
            withdrawals[at].is_unfinished &= has_other;
        }
        withdrawals
    }

    /// The same for messages that are pending already, because their import may have been
    /// interrupted before its withdrawal.
    pub(crate) async fn finish_interrupted(
        &self,
        pending: &[NamedImport],
    ) -> Vec<ImportWithdrawal> {
        let names = Vec::from_iter(pending.iter().map(|it| it.of.clone()));
        let search = NameSearch { ignores_evacuated: true, ..NameSearch::default() };
        let checks = self.finish_replaces(&self.import_rounds, &names, search, Means::Import).await;
        let conclude = |(message, check): (&NamedImport, ReplaceCheck)| {
            if let Some(withdrawn) = &check.withdrawn {
                return message.conclude(withdrawn);
            }
            let needs_full_search = check.is_contested || message.kind == ImportKind::Row;
            let is_unfinished = (needs_full_search && check.found.undecided.is_some())
                || check.found.survivor.is_some_and(|it| !it.is_protected);
            ImportWithdrawal { is_unfinished, has_ended_series: false }
        };
        pending.iter().zip(checks).map(conclude).collect()
    }

    async fn run_for_import(&self, steps: Vec<NameStep>) -> Vec<NameResult> {
        self.run_in_turn(&self.import_rounds, &steps).await
    }
}
