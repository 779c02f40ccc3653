//! Applies the members of a send or a commit that has names.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::{Instant, timeout_at};

use super::NameService;
use super::open_withdrawals::UnsafeRecord;
use super::rounds::RoundQueue;
use super::table::{NameUse, Progress, Stamper};
use crate::api::names::{
    NameAction, NameResult, NameSearch, NameStep, NameWithdrawal, Stamp, TopicAndName,
    WithdrawalCause,
};
use crate::clock::{EpochMs, since_boot};
use crate::intercept::schedule::name_in_topic;
use crate::remoting::code::response::SLAVE_NOT_AVAILABLE;
use crate::store::{Found, Hold, Lsn, Outcome, TimerId, unique_key_hash};
use crate::util::slowdown::RequestTimeout;

/// A later send is rejected: its producer may have given up, and sent a newer message.
pub(super) const SUBMIT_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(2_000);
/// Clients wait for 3 s.
const RESPONSE_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(2_600);
pub(super) const TIMED_OUT: &str = "the disk or a peer has not responded in time";

/// One message of a request.
pub(crate) enum Member {
    Unnamed(Hold),
    Replace(String, Hold),
    Keep(String, Hold),
    Cancel(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    Producer,
    /// It follows the pending commits that have lower numbers.
    Commit {
        number: u64,
    },
}

/// A request that has its place among the others with its names.
pub(crate) struct NamedSend {
    sender: Sender,
    broker: String,
    /// Empty until the request is admitted.
    members: Vec<Member>,
    /// Sorted by name.
    names: Vec<NameUse>,
    /// [`NameUse::observed`] for each of them, at the request's arrival.
    observed: Vec<Stamp>,
    arrival_ms: EpochMs,
    earlier: Vec<Arc<Progress>>,
    progress: Arc<Progress>,
    started: Instant,
    /// When the request began, on the [`since_boot`] clock.
    since: Duration,
}

pub(crate) struct Applied {
    /// One for each member. That of a cancel has the id 0.
    pub(crate) outcomes: Vec<Outcome>,
    /// How many members were passed to the store.
    pub(crate) submitted: usize,
    /// How many were not, because their name had a message.
    pub(crate) kept: usize,
    /// Set if a broker may have a message that a cancel has found.
    pub(crate) late: Option<String>,
    /// Set if an older message may still arrive.
    pub(crate) undecided: Option<String>,
}

/// Where the outcome of a member comes from.
#[derive(Clone)]
enum Source {
    /// The message at this position among the submitted ones.
    Submitted(usize),
    Known(Outcome),
}

/// What a request does with one name.
#[derive(Default)]
struct NamePlan {
    /// The message that a `keep` returns.
    current: Option<Source>,
    cancels_below: Option<Stamp>,
    replaces_below: Option<Stamp>,
}

#[derive(Default)]
struct Plan {
    holds: Vec<Hold>,
    sources: Vec<Source>,
    /// In the order of [`NamedSend::names`].
    names: Vec<NamePlan>,
    kept: usize,
    /// The search has found every message with a lower stamp that this store has.
    is_search_current: bool,
}

impl Member {
    pub(crate) fn hold(&self) -> Option<&Hold> {
        match self {
            Self::Unnamed(hold) | Self::Replace(_, hold) | Self::Keep(_, hold) => Some(hold),
            Self::Cancel(_) => None,
        }
    }

    fn name(&self) -> Option<&String> {
        match self {
            Self::Unnamed(_) => None,
            Self::Replace(name, _) | Self::Keep(name, _) | Self::Cancel(name) => Some(name),
        }
    }
}

impl NamedSend {
    fn has_keep(&self) -> bool {
        self.members.iter().any(|member| matches!(member, Member::Keep(..)))
    }

    /// Fails if a peer has applied a later request of a name while this one waited for admission.
    /// Later requests at this proxy, which has the id `store`, wait for their turn instead.
    fn check_not_overtaken(&self, store: u64) -> Result<(), String> {
        let is_overtaken = |(name, before): (&NameUse, &Stamp)| {
            let stamp = name.observed();
            let is_later = i64::try_from(stamp.time / 1_000).is_ok_and(|ms| ms > self.arrival_ms);
            stamp != *before && stamp.store != store && is_later
        };
        match self.names.iter().zip(&self.observed).any(is_overtaken) {
            true => Err("another proxy has applied a later request with this name".to_owned()),
            false => Ok(()),
        }
    }

    /// A `keep` must not replace a message that an incomplete search has missed.
    fn check_keeps(&self, found: &[NameResult]) -> Result<(), String> {
        for (name, found) in self.names.iter().zip(found) {
            let Some(cause) = found.undecided.as_ref().filter(|_| found.current().is_none()) else {
                continue;
            };
            if self
                .members
                .iter()
                .any(|it| matches!(it, Member::Keep(own, _) if *own == name.of.name))
            {
                return Err(format!("cannot tell whether the name is pending: {cause}"));
            }
        }
        Ok(())
    }

    /// Applies the members in order. `None` if a name has run out of stamps.
    fn plan(&mut self, found: &[NameResult], stamper: &mut Stamper<'_>) -> Option<Plan> {
        let mut plan = Plan { names: found.iter().map(NamePlan::of).collect(), ..Plan::default() };
        plan.is_search_current = matches!(&self.members[..], [_])
            && self.names.iter().all(|name| stamper.is_only_user(name));
        for member in std::mem::take(&mut self.members) {
            let position = |name| self.names.binary_search_by_key(&name, |it| &it.of.name).ok();
            let at = member.name().and_then(position);
            let submitted = Source::Submitted(plan.holds.len());
            let source = match (member, at) {
                (Member::Unnamed(hold), _) => {
                    plan.holds.push(hold);
                    submitted
                }
                (_, None) => unreachable!("every name of a member has been entered"),
                (Member::Keep(..), Some(at)) if plan.names[at].current.is_some() => {
                    plan.kept += 1;
                    plan.names[at].current.clone()?
                }
                (Member::Keep(name, mut hold) | Member::Replace(name, mut hold), Some(at)) => {
                    let stamp = stamper.next(&self.names[at], found[at].highest)?;
                    hold.set_name(&name, stamp);
                    plan.holds.push(hold);
                    plan.names[at].current = Some(submitted.clone());
                    plan.names[at].replaces_below = Some(stamp);
                    submitted
                }
                (Member::Cancel(_), Some(at)) => {
                    let cancels_below = Some(stamper.next(&self.names[at], found[at].highest)?);
                    plan.names[at] = NamePlan { cancels_below, ..NamePlan::default() };
                    Source::Known(Outcome::Held(TimerId(0)))
                }
            };
            plan.sources.push(source);
        }
        Some(plan)
    }

    /// The cancels, and then the replaces.
    fn withdrawals(&self, plan: &Plan, found: &[NameResult]) -> [Vec<NameStep>; 2] {
        [NamePlan::cancel, NamePlan::replace].map(|withdrawal_of| {
            let step = |((name, plan), found): ((&NameUse, &NamePlan), &NameResult)| {
                let (below, cause) = withdrawal_of(plan)?;
                let mut key_hashes = found.key_hashes.clone();
                if cause == WithdrawalCause::Cancel {
                    // A stalled attempt has another unique key if the message was built again.
                    let word = name_in_topic(&name.of.name, name.of.topic.as_bytes());
                    key_hashes.push(unique_key_hash(&word));
                }
                let withdrawal = NameWithdrawal { below, cause, key_hashes };
                let action = NameAction::Withdraw(withdrawal);
                Some(NameStep { of: name.of.clone(), action })
            };
            self.names.iter().zip(&plan.names).zip(found).filter_map(step).collect()
        })
    }
}

impl Drop for NamedSend {
    fn drop(&mut self) {
        let _was_set = self.progress.submitted.set(());
        let _was_set = self.progress.finished.set(());
    }
}

impl NamePlan {
    fn of(found: &NameResult) -> Self {
        let Some(survivor) = found.current() else { return Self::default() };
        let id = TimerId(survivor.id);
        let outcome = match survivor.is_protected {
            true => Outcome::Held(id),
            false => Outcome::Unreplicated { id, code: SLAVE_NOT_AVAILABLE },
        };
        let replaces_below = found.unfinished_replace();
        Self { current: Some(Source::Known(outcome)), cancels_below: None, replaces_below }
    }

    fn cancel(&self) -> Option<(Stamp, WithdrawalCause)> {
        let cause = match self.replaces_below {
            Some(_) => WithdrawalCause::CancelBeforeReplace,
            None => WithdrawalCause::Cancel,
        };
        Some((self.cancels_below?, cause))
    }

    fn replace(&self) -> Option<(Stamp, WithdrawalCause)> {
        Some((self.replaces_below?, WithdrawalCause::Replace))
    }
}

impl NameService {
    /// Call it when a request arrives, before it waits for anything.
    pub(crate) fn begin(
        &self,
        sender: Sender,
        broker: &str,
        topic: &str,
        names: BTreeSet<&str>,
    ) -> NamedSend {
        let names =
            names.into_iter().map(|it| TopicAndName { topic: topic.into(), name: it.into() });
        let progress = Arc::default();
        let (names, earlier): (Vec<_>, _) = match sender {
            Sender::Producer => self.table.enqueue(names, &progress),
            // Sends wait for it, so it must not wait for them.
            Sender::Commit { .. } => (names.map(|of| self.table.enter(of)).collect(), Vec::new()),
        };
        NamedSend {
            sender,
            broker: broker.to_owned(),
            members: Vec::new(),
            observed: names.iter().map(NameUse::observed).collect(),
            arrival_ms: self.timers.now_ms(),
            names,
            earlier,
            progress,
            started: Instant::now(),
            since: since_boot(),
        }
    }

    /// `submit` passes the messages to the store as one group before it returns. Its future gives
    /// their outcomes after the journal's confirmation. An error means that nothing has changed.
    pub(crate) async fn apply<F: Future<Output = Vec<Outcome>>>(
        &self,
        mut send: NamedSend,
        members: Vec<Member>,
        submit: impl FnOnce(Vec<Hold>) -> F,
    ) -> Result<Applied, String> {
        let store = self.timers.store.store_id();
        send.check_not_overtaken(store)?;
        send.members = members;
        let deadline = send.started + SUBMIT_TIMEOUT.get();
        let search = timeout_at(deadline, self.search(&send)).await;
        let (found, records) = search.map_err(|_| TIMED_OUT)??;
        self.check_may_submit(&send.broker, deadline)?;
        let planned = self.table.stamp(send.arrival_ms, store, |stamper| {
            let mut plan = send.plan(&found, stamper)?;
            let stored = submit(std::mem::take(&mut plan.holds));
            Some((plan, stored))
        });
        let _was_set = send.progress.submitted.set(());
        let (plan, stored) =
            planned.ok_or("a message of the name has the highest possible stamp")?;
        let stored = stored.await;
        let outcome = |source: &Source| match source {
            Source::Submitted(at) => stored[*at].clone(),
            Source::Known(outcome) => outcome.clone(),
        };
        let mut applied = Applied {
            outcomes: plan.sources.iter().map(outcome).collect(),
            submitted: stored.len(),
            kept: plan.kept,
            late: None,
            undecided: None,
        };
        if stored.iter().any(|it| matches!(it, Outcome::Refused(_))) {
            return Ok(applied);
        }
        self.metrics.kept.inc_by(plan.kept as u64);
        let records = records.filter(|_| plan.is_search_current);
        let steps = send.withdrawals(&plan, &found);
        // An incomplete search may have missed a higher stamp, of a message or of an open cancel.
        applied.undecided = found.iter().find_map(|it| it.undecided.clone());
        match self.unsafe_record(&send.broker, &stored) {
            Some(record) => Box::pin(self.defer(&send, steps, record, &mut applied)).await,
            None => self.withdraw(&send, steps, records, &mut applied).await,
        }
        self.metrics.unconfirmed.inc_by(applied.undecided.is_some().into());
        Ok(applied)
    }

    /// One result for each name. For a proxy on its own, also the records of a single name.
    async fn search(
        &self,
        send: &NamedSend,
    ) -> Result<(Vec<NameResult>, Option<Vec<Found>>), String> {
        const OPEN_COMMIT: &str = "a transaction with this name is being committed";
        let search = NameSearch {
            wants_survivor: send.has_keep(),
            awaits_commits: send.sender == Sender::Producer,
            ignores_evacuated: false,
        };
        for name in &send.names {
            if let Sender::Commit { number } = send.sender
                && !self.await_commits(&name.of, number).await
            {
                return Err(OPEN_COMMIT.to_owned());
            }
        }
        // A survivor must outlast the withdrawals of the earlier sends.
        for earlier in send.earlier.iter().filter(|_| search.wants_survivor) {
            earlier.finished.wait().await;
        }
        let wait_for_turn = async {
            for earlier in &send.earlier {
                earlier.submitted.wait().await;
            }
        };
        let ((), (found, records)) = join(wait_for_turn, self.find_everywhere(send, search)).await;
        if found.iter().any(|it| it.has_open_commit) {
            return Err(OPEN_COMMIT.to_owned());
        } else if let Some(failed) = found.iter().find(|it| it.has_failed) {
            return Err(failed.undecided.clone().unwrap_or_default());
        }
        send.check_keeps(&found)?;
        Ok((found, records))
    }

    async fn find_everywhere(
        &self,
        send: &NamedSend,
        search: NameSearch,
    ) -> (Vec<NameResult>, Option<Vec<Found>>) {
        if let [only] = &send.names[..]
            && self.is_alone()
        {
            // The hold of an unconfirmed send may still be in the store's queue.
            let is_complete = self.open.stamp_of(&only.of).is_none();
            let (found, records) = self.find_here(&only.of, search).await;
            return (vec![found], is_complete.then_some(records));
        }
        let step = |it: &NameUse| NameStep { of: it.of.clone(), action: NameAction::Find(search) };
        let steps = send.names.iter().map(step).collect();
        (self.run_everywhere(self.rounds_of(send.sender), steps).await, None)
    }

    fn rounds_of(&self, sender: Sender) -> &RoundQueue {
        match sender {
            Sender::Producer => &self.send_rounds,
            Sender::Commit { .. } => &self.commit_rounds,
        }
    }

    /// A send that has been stalled here must not replace or cancel what its producer has sent since.
    fn check_may_submit(&self, broker: &str, deadline: Instant) -> Result<(), String> {
        if Instant::now() >= deadline {
            return Err(TIMED_OUT.to_owned());
        }
        match self.journal.as_ref().is_some_and(|journal| journal.may_be_replaced(broker)) {
            true => Err("a standby may be responding in place of this proxy".to_owned()),
            false => Ok(()),
        }
    }

    /// The last record, unless it is synced and in its journal.
    fn unsafe_record(&self, broker: &str, stored: &[Outcome]) -> Option<UnsafeRecord> {
        let record = |id: &TimerId| UnsafeRecord { broker: broker.to_owned(), lsn: Lsn(id.0) };
        stored.iter().rev().find_map(|outcome| match outcome {
            Outcome::Held(_) | Outcome::Refused(_) => None,
            Outcome::Unconfirmed { id, .. } => Some(record(id)),
            Outcome::Unreplicated { id, .. } => {
                Some(record(id)).filter(|it| !self.is_journaled(it))
            }
        })
    }

    /// Leaves the older messages until the new ones are safe. Those in the same journal queue can go
    /// at once, because their tombstones follow the holds.
    async fn defer(
        &self,
        send: &NamedSend,
        steps: [Vec<NameStep>; 2],
        record: UnsafeRecord,
        applied: &mut Applied,
    ) {
        applied.undecided = Some("the new message is not synced or journaled yet".to_owned());
        for step in steps.iter().flatten() {
            self.open.insert(step, Some(record.clone()), send.since);
        }
        if applied.outcomes.iter().any(|it| matches!(it, Outcome::Unconfirmed { .. })) {
            return;
        }
        let withdraw = async |NameStep { of, action }: &NameStep| match action {
            NameAction::Withdraw(it) => self.withdraw_here(of, it, Some(&send.broker)).await.late,
            NameAction::Find(_) => None,
        };
        let [cancels, replaces] = &steps;
        let both = async {
            let late = join_all(cancels.iter().map(withdraw)).await;
            applied.late = late.into_iter().flatten().next();
            join_all(replaces.iter().map(withdraw)).await;
        };
        let _is_open_anyway = timeout_at(send.started + RESPONSE_TIMEOUT.get(), both).await;
    }

    async fn withdraw(
        &self,
        send: &NamedSend,
        steps: [Vec<NameStep>; 2],
        mut records: Option<Vec<Found>>,
        applied: &mut Applied,
    ) {
        for steps in steps.into_iter().filter(|steps| !steps.is_empty()) {
            let run = async {
                match (&steps[..], records.take()) {
                    ([NameStep { of, action: NameAction::Withdraw(it) }], Some(mut records)) => {
                        records.retain(|record| record.held.hold.stamp() < it.below);
                        vec![self.withdraw_found(of, it, records).await.into_final()]
                    }
                    _ => {
                        let queue = self.rounds_of(send.sender);
                        Box::pin(self.run_everywhere(queue, steps.clone())).await
                    }
                }
            };
            let results = timeout_at(send.started + RESPONSE_TIMEOUT.get(), run).await;
            let timed_out = |_| vec![NameResult::undecided(TIMED_OUT); steps.len()];
            for (step, result) in steps.iter().zip(results.unwrap_or_else(timed_out)) {
                if matches!(&step.action, NameAction::Withdraw(it) if it.cause.is_cancel()) {
                    applied.late = applied.late.take().or(result.late);
                }
                match result.undecided {
                    Some(cause) => {
                        self.open.insert(step, None, send.since);
                        applied.undecided.get_or_insert(cause);
                    }
                    None => self.open.remove(step),
                }
            }
        }
    }
}
