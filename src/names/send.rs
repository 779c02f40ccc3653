//! Handles a send that contains named messages.

mod checks;
mod fast_path;
mod intent;
mod plan;
mod withdrawal;

use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use futures_util::future::join;
use tokio::time::timeout_at;

use self::checks::check_search;
pub(crate) use self::fast_path::{FastResult, FastSearch};
use self::plan::{Plan, Source};
use super::NameService;
use super::local::Matches;
use super::report::{add_withdrawal, digests_of, log_ended_series, report_of_search};
use super::series::Registration;
use super::table::{NameGuard, Progress};
use crate::api::names::{
    NameIntent, NameResult, NameSearch, NameStep, SeriesDigests, TopicAndName,
};
use crate::clock::{EpochMs, since_boot};
use crate::domain::actor::Actor;
use crate::domain::stamp::Stamp;
use crate::intercept::cancel_outcome::CancelOutcome;
use crate::intercept::name_report::{NameReport, Replaceable};
use crate::store::{Hold, Lsn, Outcome};
use crate::util::deadline::Deadline;
use crate::util::slowdown::RequestTimeout;

/// The time to store the new messages and withdraw the old ones. A send with less is rejected.
const CHANGE_RESERVE: RequestTimeout = RequestTimeout::from_millis(800);
/// The same for a request that only cancels, and so can wait longer for a handover.
const CANCEL_RESERVE: RequestTimeout = RequestTimeout::from_millis(200);
pub(super) const TIMED_OUT: &str = "the disk or a peer has not responded in time";
const MIGRATED: &str = "the message with this name was migrated to a 5.x cluster, where it \
    cannot be replaced; use another name until it is due";
const NO_STAMP_LEFT: &str = "a message with this name has the highest possible SCHEDULE_STAMP";

/// One message of a request.
pub(crate) enum Member {
    Unnamed(Hold),
    Replace(String, Hold),
    Keep(String, Hold),
    Cancel(String),
}

/// A request that is queued in arrival order with the other requests for its names.
pub(crate) struct NamedSend {
    broker: String,
    actor: Actor,
    /// Empty until the request is admitted.
    members: Vec<Member>,
    /// Sorted by name.
    names: Vec<NameGuard>,
    arrival_ms: EpochMs,
    earlier: Vec<Arc<Progress>>,
    progress: Arc<Progress>,
    /// Set when the request is admitted.
    deadline: Deadline,
    /// Set only for a request with one member.
    replaceable: Option<Replaceable>,
    /// Set if its search may be its only exchange.
    intent: Option<NameIntent>,
}

#[derive(Default)]
pub(crate) struct Applied {
    /// One outcome for each member. A cancel's outcome has the id 0.
    pub(crate) outcomes: Vec<Outcome>,
    /// How many members were passed to the store.
    pub(crate) submitted: usize,
    /// How many `keep` members were not stored, because their name already had a message.
    pub(crate) kept: usize,
    /// Set if a cancel may have come too late to stop a delivery.
    pub(crate) late: Option<String>,
    /// Set if the request has a cancel by name. It is valid unless that is late or undecided.
    pub(crate) cancel_outcome: Option<CancelOutcome>,
    /// Set if an older message may still be delivered.
    pub(crate) undecided: Option<String>,
    /// Set if the request has said what it may replace.
    pub(crate) report: Option<Box<NameReport>>,
}

/// Why a request has changed nothing.
pub(crate) enum NotApplied {
    /// A retry may succeed.
    Unavailable(anyhow::Error),
    Illegal(&'static str),
    /// The name has a message that the request may not replace.
    Blocked(Box<NameReport>),
}

/// A request whose messages have been passed to the store.
struct Submission {
    plan: Plan,
    /// One outcome for each submitted message, once the store has reported them.
    stored: Vec<Outcome>,
    is_series: bool,
    /// See [`NamedSend::digests`].
    digests: Option<SeriesDigests>,
}

impl Applied {
    /// False if the request consists of cancels.
    pub(crate) fn has_messages(&self) -> bool {
        self.submitted + self.kept > 0
    }
}

impl Member {
    fn hold(&self) -> Option<&Hold> {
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
    /// Call it once the request is admitted.
    pub(crate) fn set_members(&mut self, members: Vec<Member>, deadline: Deadline) {
        (self.members, self.deadline) = (members, deadline);
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.deadline
    }

    /// The deadline for the steps before the store gets the messages.
    fn submit_deadline(&self) -> Deadline {
        // A half message has no members.
        let only_cancels = !self.members.is_empty() && self.holds().next().is_none();
        self.deadline.leaving(if only_cancels { CANCEL_RESERVE } else { CHANGE_RESERVE })
    }

    /// The messages that it may store.
    pub(crate) fn holds(&self) -> impl Iterator<Item = &Hold> {
        self.members.iter().filter_map(Member::hold)
    }

    /// For a request with one member. A limit also asks for a report.
    pub(crate) fn set_replaceable(&mut self, replaceable: Option<Replaceable>) {
        self.replaceable = replaceable;
    }

    fn is_limited(&self) -> bool {
        matches!(self.replaceable, Some(Replaceable::Single | Replaceable::Nothing))
    }

    /// Those of the series that the request registers, if its report will compare them.
    fn digests(&self) -> Option<SeriesDigests> {
        match (self.replaceable, &self.members[..]) {
            (Some(_), [Member::Replace(_, hold)]) => digests_of(hold),
            _ => None,
        }
    }

    /// For a request that registers no series.
    fn log_replaced_series(&self, plan: &Plan, found: &[NameResult], withdrawn: &NameResult) {
        // The search misses a concurrent registration.
        let has_withdrawn_series = self.names.len() == 1 && !withdrawn.occurrences.is_empty();
        for ((name, plan), found) in self.names.iter().zip(&plan.names).zip(found) {
            let had_series = found.occurrence.is_some() || has_withdrawn_series;
            if had_series && plan.replaces_below.is_some() {
                log_ended_series(&name.of);
            }
        }
    }

    /// The position of the member's name in `names`.
    fn position_of(&self, member: &Member) -> Option<usize> {
        self.names.binary_search_by_key(&member.name()?, |it| &it.of.name).ok()
    }

    fn registers_series(&self) -> bool {
        matches!(&self.members[..], [Member::Replace(_, hold)] if hold.is_series())
    }
}

impl Drop for NamedSend {
    fn drop(&mut self) {
        let _was_set = self.progress.submitted.set(());
        let _was_set = self.progress.finished.set(());
    }
}

impl Submission {
    fn is_refused(&self) -> bool {
        self.stored.iter().any(|it| matches!(it, Outcome::Refused(_)))
    }

    fn is_unsynced(&self) -> bool {
        self.stored.iter().any(|it| matches!(it, Outcome::Unconfirmed { .. }))
    }

    /// The result before any withdrawal.
    fn to_applied(&self) -> Applied {
        let outcome = |source: &Source| match source {
            Source::Submitted(at) => self.stored[*at].clone(),
            Source::Known(outcome) => outcome.clone(),
        };
        Applied {
            outcomes: self.plan.sources.iter().map(outcome).collect(),
            submitted: self.stored.len(),
            kept: self.plan.kept,
            late: None,
            cancel_outcome: None,
            undecided: None,
            report: None,
        }
    }
}

impl NameService {
    /// Call it when a request arrives, before it waits for anything.
    pub(crate) fn begin(
        &self,
        broker: &str,
        topic: &str,
        mut names: Vec<&str>,
        actor: Actor,
    ) -> NamedSend {
        names.sort_unstable();
        names.dedup();
        let names =
            names.into_iter().map(|it| TopicAndName { topic: topic.into(), name: it.into() });
        let progress = Arc::default();
        let (names, earlier) = self.table.enqueue(names, &progress);
        NamedSend {
            broker: broker.to_owned(),
            actor,
            members: Vec::new(),
            arrival_ms: self.timers.now_ms(),
            names,
            earlier,
            progress,
            deadline: Deadline::NONE,
            replaceable: None,
            intent: None,
        }
    }

    /// `submit` passes the messages to the store as one group before it returns. Its future gives
    /// their outcomes after the journal's confirmation. An error means that nothing has changed.
    pub(crate) async fn apply<F: Future<Output = Vec<Outcome>>>(
        &self,
        mut send: NamedSend,
        submit: impl FnOnce(Vec<Hold>) -> F,
    ) -> Result<Applied, NotApplied> {
        let has_keep = send.members.iter().any(|member| matches!(member, Member::Keep(..)));
        let awaits_commits = has_keep || send.replaceable == Some(Replaceable::Nothing);
        let search = NameSearch { wants_survivor: has_keep, awaits_commits, ..<_>::default() };
        send.intent = self.intent_of(&send);
        let (found, records) = match self.search(&send, search).await {
            Ok(results) => results,
            Err(cause) => return self.give_up(&send, NotApplied::Unavailable(cause)),
        };
        let submitted = self.stamp_and_submit(&mut send, &found, submit);
        let (mut submission, registration, stored) = match submitted {
            Ok(submitted) => submitted,
            Err(failure) => return self.give_up(&send, failure),
        };
        submission.stored = stored.await;
        Ok(self.finish(&mut send, &submission, registration, &found, records).await)
    }

    /// The steps after the store has reported the outcomes of the messages.
    async fn finish(
        &self,
        send: &mut NamedSend,
        submission: &Submission,
        registration: Option<Registration<'_>>,
        found: &[NameResult],
        records: Option<Matches>,
    ) -> Applied {
        let mut applied = submission.to_applied();
        if submission.is_refused() {
            return applied;
        }
        self.metrics.kept.inc_by(applied.kept as u64);
        let withdrawn =
            self.withdraw_older(send, submission, registration, found, records, &mut applied).await;
        applied.report = self.report(send, submission, found, &withdrawn);
        if !submission.is_series {
            send.log_replaced_series(&submission.plan, found, &withdrawn);
        }
        if submission.is_unsynced() {
            self.keep_until_synced(std::mem::take(&mut send.names));
        }
        self.record_unconfirmed(&applied);
        applied
    }

    /// Checks the request. Then stamps its members and passes them to the store, under the locks of
    /// their names. Also returns the registration of a series, and the result of `submit`.
    fn stamp_and_submit<T>(
        &self,
        send: &mut NamedSend,
        found: &[NameResult],
        submit: impl FnOnce(Vec<Hold>) -> T,
    ) -> Result<(Submission, Option<Registration<'_>>, T), NotApplied> {
        self.check_send(send, found)?;
        // The plan takes the members.
        let is_series = send.registers_series();
        let digests = send.digests();
        let store = self.timers.store.store_id();
        let members = std::mem::take(&mut send.members);
        let planned = self.table.stamp(&send.names, send.arrival_ms, store, |stamper| {
            let mut plan = send.plan(members, found, stamper)?;
            let registration = plan.holds.first().and_then(|it| Registration::begin(self, it));
            let stored = submit(std::mem::take(&mut plan.holds));
            Some((plan, stored, registration))
        });
        let _was_set = send.progress.submitted.set(());
        let Some((plan, stored, registration)) = planned else {
            return Err(NotApplied::Unavailable(anyhow!(NO_STAMP_LEFT)));
        };
        Ok((Submission { plan, stored: Vec::new(), is_series, digests }, registration, stored))
    }

    /// Withdraws the messages that the request cancels or replaces, as far as that is safe, and
    /// finishes the registration of a series. Records in `applied` what is late or undecided.
    async fn withdraw_older(
        &self,
        send: &NamedSend,
        submission: &Submission,
        registration: Option<Registration<'_>>,
        found: &[NameResult],
        records: Option<Matches>,
        applied: &mut Applied,
    ) -> NameResult {
        if submission.is_unsynced() {
            applied.undecided = Some("the new message is not synced yet".to_owned());
            return NameResult::default();
        }
        if self.has_unjournaled_hold(&send.broker, &submission.stored) {
            applied.undecided = Some("the new message is not journaled yet".to_owned());
            let steps = send.withdrawals(&submission.plan, found);
            Box::pin(self.withdraw_from_own_queue(send, steps, applied)).await;
            return NameResult::default();
        }
        if send.is_done_after(found) {
            found.iter().filter_map(|it| it.ending).for_each(|it| applied.add_fate(it.fate));
            return NameResult::default();
        }
        let steps = send.withdrawals(&submission.plan, found);
        // An incomplete search may have missed a higher stamp.
        applied.undecided = found.iter().find_map(|it| it.undecided.clone());
        if submission.is_series && applied.undecided.is_some() {
            // A series that the search has missed may have an overdue occurrence to pass on.
            Box::pin(self.withdraw_from_own_queue(send, steps, applied)).await;
            return NameResult::default();
        }
        let has_one_member = submission.plan.sources.len() == 1;
        let records = if has_one_member { records } else { None };
        let withdrawn = self.withdraw(send, steps, found, records, applied).await;
        if let Some(registration) = registration
            && let [Outcome::Held(id) | Outcome::Unjournaled(id)] = &submission.stored[..]
            && let Err(err) = Box::pin(registration.finish(*id, &found[0], &withdrawn)).await
        {
            applied.undecided = Some(err.to_string());
        }
        withdrawn
    }

    fn report(
        &self,
        send: &NamedSend,
        submission: &Submission,
        found: &[NameResult],
        withdrawn: &NameResult,
    ) -> Option<Box<NameReport>> {
        let (Some(_), [name], [found]) = (send.replaceable, &send.names[..], found) else {
            return None;
        };
        let Submission { plan, digests, .. } = submission;
        let mut report = report_of_search(&name.of, found);
        add_withdrawal(&mut report, withdrawn, *digests);
        report.due_ms = plan.due_ms;
        report.is_paused =
            digests.is_some() && plan.due_ms.is_some_and(|it| self.is_paused(&name.of, it));
        Some(Box::new(report))
    }

    fn record_unconfirmed(&self, applied: &Applied) {
        let Some(cause) = &applied.undecided else { return };
        self.metrics.unconfirmed.inc();
        // Java clients do not show the remark of code 10.
        if let Some(unlogged) = self.log.may_log("unconfirmed", since_boot()) {
            tracing::warn!(cause, unlogged, "a named send is unconfirmed");
        }
    }

    /// Issues the stamp of a half message. It exceeds the name's floors, whatever the clocks say.
    pub(crate) async fn stamp_half_message(
        &self,
        mut send: NamedSend,
        deadline: Deadline,
    ) -> anyhow::Result<Stamp> {
        send.deadline = deadline;
        let store = self.timers.store.store_id();
        let search = self.search(&send, NameSearch { wants_floor: true, ..NameSearch::default() });
        let deadline = send.submit_deadline().step_end();
        let (found, _) = search.await?;
        check_search(&found)?;
        let ([name], [found]) = (&send.names[..], &found[..]) else {
            unreachable!("a half message has one name");
        };
        ensure!(found.migrated.is_none(), MIGRATED);
        // This leaves room for the stamp of a `keep`.
        let after = found.latest_time().saturating_add(1);
        let stamp = self.table.stamp(&send.names, send.arrival_ms, store, |it| it.next(0, after));
        let stamp = stamp.context(NO_STAMP_LEFT)?;
        self.expect_commit(&name.of, stamp);
        timeout_at(deadline, self.cover_stamp(stamp)).await.map_err(|_| anyhow!(TIMED_OUT))??;
        self.announce_latest_half(&name.of, deadline).await;
        Ok(stamp)
    }

    /// Returns one result for each name. Without peers or a journal, it may also return the records
    /// of a single name.
    async fn search(
        &self,
        send: &NamedSend,
        search: NameSearch,
    ) -> anyhow::Result<(Vec<NameResult>, Option<Matches>)> {
        let find = async {
            // A `keep` or a limit must see what the earlier sends leave.
            if search.wants_survivor || send.is_limited() {
                for earlier in &send.earlier {
                    earlier.finished.wait().await;
                }
            }
            let wait_for_turn = async {
                for earlier in &send.earlier {
                    earlier.submitted.wait().await;
                }
            };
            join(wait_for_turn, self.find_everywhere(send, search)).await.1
        };
        timeout_at(send.submit_deadline().step_end(), find).await.map_err(|_| anyhow!(TIMED_OUT))
    }

    async fn find_everywhere(
        &self,
        send: &NamedSend,
        search: NameSearch,
    ) -> (Vec<NameResult>, Option<Matches>) {
        if let [only] = &send.names[..]
            && self.is_alone()
            && !search.wants_floor
            && !send.cancels_in_search()
        {
            let (found, records) = self.find_here(&only.of, search).await;
            return (vec![found], Some(records));
        }
        let step = |it: &NameGuard| NameStep {
            intent: send.intent.clone(),
            ..NameStep::find(it.of.clone(), search)
        };
        let rounds = if search.wants_floor {
            &self.commit_rounds
        } else if send.cancels_in_search() {
            &self.write_rounds
        } else {
            &self.send_rounds
        };
        let must_find_series = send.registers_series() || send.is_limited();
        let series_floor = || match send.names.first() {
            Some(name) if must_find_series => Some(name.floor()),
            _ => None,
        };
        loop {
            let floor_before = series_floor();
            let steps = send.names.iter().map(step).collect();
            let found = self.run_everywhere(rounds, steps, send.submit_deadline()).await;
            // A search can miss both series of a concurrent registration, and so an overdue occurrence.
            if series_floor() == floor_before || found.iter().any(|it| it.pending > 0) {
                return (found, None);
            }
        }
    }

    /// Whether the journal is enabled and a new message has not reached it.
    fn has_unjournaled_hold(&self, broker: &str, stored: &[Outcome]) -> bool {
        stored.iter().any(|outcome| match (outcome, &self.journal) {
            (Outcome::Unjournaled(id), Some(it)) => !it.has_record(broker, Lsn(id.0)),
            _ => false,
        })
    }
}
