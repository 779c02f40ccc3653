//! Keeps exactly one series running for a name, without skipping an occurrence.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::NameService;
use crate::api::names::{NameResult, NameSearch, NameStep, PendingOccurrence, TopicAndName};
use crate::api::status::ConditionCode;
use crate::clock::EpochMs;
use crate::dispatch::recent_runs::{HeldBack, name_of};
use crate::domain::actor::Means;
use crate::domain::runs::{MAX_CLOCK_DIFFERENCE_MS, Run};
use crate::intercept::client_problems::ClientProblems;
use crate::intercept::recurrence::Recurrence;
use crate::store::{ChangeError, Hold, TimerId};

const MAX_QUEUED_NAMES: usize = 100_000;
/// Few enough that the lookups of requests do not wait long behind them.
const NAMES_PER_ROUND: usize = 256;
/// Lets names share a round, and lets the other series of a name finish the same occurrence.
const LINGER: Duration = Duration::from_millis(250);

/// What a record contributes to a result, if it is a series.
pub(super) fn series_result(hold: &Hold, now_ms: EpochMs) -> Option<NameResult> {
    let (rule, history) = (Recurrence::of_record(hold)?, hold.run_history());
    let latest_ms = history.runs.iter().map(Run::ended_ms).fold(hold.accepted_ms, EpochMs::max);
    let occurrence = PendingOccurrence {
        due_ms: hold.due_ms,
        is_rescheduled: !rule.has_occurrence_at(hold.due_ms)
            || rule.next_after(now_ms).is_some_and(|next_ms| next_ms < hold.due_ms),
        rule: (latest_ms <= now_ms + MAX_CLOCK_DIFFERENCE_MS).then_some(rule.digest),
    };
    Some(NameResult {
        occurrence: Some(occurrence),
        occurrences: [occurrence].into(),
        history: history.until(now_ms),
        ..NameResult::default()
    })
}

/// Gives a new series the runs and the next occurrence of the ones that it replaces.
pub(super) fn inherit_occurrence(hold: &mut Hold, found: &NameResult) {
    let Some(rule) = Recurrence::of_record(hold) else { return };
    hold.set_run_history(&found.history);
    let last_ms = found.history.last_due_ms();
    let all = found.occurrences.iter().chain(&found.occurrence);
    let open = all.filter(|it| Some(it.due_ms) > last_ms);
    let unchanged = open.clone().filter(|it| it.rule == Some(rule.digest));
    let started = open.filter(|it| rule.start_ms <= Some(it.due_ms));
    let overdue = started.clone().filter(|it| it.due_ms <= hold.accepted_ms).min();
    let moved_ahead = started.filter(|it| it.is_rescheduled && it.due_ms < hold.due_ms).min();
    let unchanged = unchanged.max_by_key(|it| (it.is_rescheduled, it.due_ms));
    let inherited_ms = overdue.or(unchanged).or(moved_ahead).map(|it| it.due_ms);
    // Its first occurrence may have been delivered during the search.
    let after_last_ms = last_ms.filter(|it| *it >= hold.due_ms).and_then(|it| rule.next_after(it));
    hold.due_ms = inherited_ms.or(after_last_ms).unwrap_or(hold.due_ms);
}

/// A new series that is held back until it has replaced the earlier ones.
pub(super) struct Registration<'a> {
    service: &'a NameService,
    name: u64,
    rule: u64,
    _held_back: HeldBack<'a>,
}

impl<'a> Registration<'a> {
    /// `None` unless the message is a series.
    pub(super) fn begin(service: &'a NameService, hold: &Hold) -> Option<Self> {
        let rule = Recurrence::of_record(hold)?.digest;
        Some(Self {
            service,
            name: name_of(hold),
            rule,
            _held_back: service.recent_runs.hold_back(hold),
        })
    }

    /// Takes over the runs and the reschedule that came between the search and the withdrawal.
    pub(super) async fn finish(
        self,
        id: TimerId,
        found: &NameResult,
        withdrawn: &NameResult,
    ) -> Result<(), ChangeError> {
        self.service.recent_runs.record(self.name, withdrawn.history.clone());
        let mut changed = withdrawn.occurrences.difference(&found.occurrences);
        if let Some(moved) = changed.find(|it| it.is_rescheduled && it.rule == Some(self.rule)) {
            self.service.timers.store.reschedule(id, moved.due_ms).await?;
        }
        Ok(())
    }
}

/// Returns a queue for the names of series, and the task that finishes their unconfirmed replaces.
/// Unlike a single message, a replaced series would otherwise run forever.
pub(crate) fn series_checker(
    service: Arc<NameService>,
    problems: Arc<ClientProblems>,
) -> (mpsc::Sender<TopicAndName>, impl Future<Output = ()>) {
    let (sender, mut receiver) = mpsc::channel(MAX_QUEUED_NAMES);
    let task = async move {
        let mut names = Vec::<TopicAndName>::new();
        while receiver.recv_many(&mut names, MAX_QUEUED_NAMES).await > 0 {
            sleep(LINGER).await;
            for round in std::mem::take(&mut names).chunks(NAMES_PER_ROUND) {
                check_round(&service, round, &problems).await;
            }
        }
    };
    (sender, task)
}

async fn check_round(service: &NameService, names: &[TopicAndName], problems: &ClientProblems) {
    let (queue, search) = (&service.commit_rounds, NameSearch::default());
    let checks = service.finish_replaces(queue, names, search, Means::NamedSend).await;
    // A later advance repeats what stays undecided.
    let is_undecided = checks.iter().flat_map(|it| &it.withdrawn).any(|it| it.undecided.is_some());
    let contested = Vec::from_iter(names.iter().zip(checks).filter(|(_, it)| it.is_contested));
    if contested.is_empty() || is_undecided {
        return;
    }
    // Copies with equal stamps remain. A reassignment has two for a moment.
    sleep(LINGER).await;
    let steps = Vec::from_iter(contested.iter().map(|it| NameStep::find(it.0.clone(), search)));
    for ((of, before), after) in contested.into_iter().zip(service.run_in_turn(queue, &steps).await)
    {
        if after.pending > 1 && before.found.unfinished_replace() == Some(after.highest) {
            problems.report(ConditionCode::SeriesDuplicated, of.topic.as_bytes(), "", &of.name);
        }
    }
}
