//! Advances a series: reschedules it to its next occurrence instead of completing it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::permit::PermitGuard;
use super::recent_runs::{RecentRuns, name_of};
use super::send_attempt::{DISK_RETRY_DELAY, Occurrence, SendOutcome};
use super::write_queues::WriteQueues;
use crate::acl::{Acl, Signer};
use crate::api::names::TopicAndName;
use crate::api::status::ConditionCode;
use crate::clock::{EpochMs, since_boot};
use crate::config::times::stamp;
use crate::domain::runs::{Run, RunOutcome};
use crate::intercept::client_problems::ClientProblems;
use crate::intercept::recurrence::Recurrence;
use crate::overrides::store::OverrideStore;
use crate::store::{Due, Held, Hold, ReadError, Store};
use crate::util::log_limit::LogLimiter;

/// Limits the records of the occurrences that are in flight, or whose advance is not synced.
const MEMORY_BYTES: usize = 128 << 20;
/// The retry delay of a series that has not replaced its earlier registration yet.
const HELD_BACK_DELAY: Duration = Duration::from_millis(20);
const MAX_ROUTE_WAIT: Duration = Duration::from_millis(10);
/// A series has its name checked for other series at most once in this time.
const NAME_CHECK_INTERVAL_MS: i64 = 60_000;

pub(crate) struct AdvancerParts {
    pub(crate) store: Store,
    pub(crate) acl: Acl,
    pub(crate) names_to_check: mpsc::Sender<TopicAndName>,
    pub(crate) recent_runs: Arc<RecentRuns>,
    pub(crate) write_queues: Arc<WriteQueues>,
    pub(crate) overrides: Arc<OverrideStore>,
    pub(crate) problems: Arc<ClientProblems>,
}

pub(crate) struct SeriesAdvancer {
    parts: AdvancerParts,
    memory: Arc<Semaphore>,
    log: LogLimiter,
}

impl SeriesAdvancer {
    pub(crate) fn new(parts: AdvancerParts) -> Self {
        Self { parts, memory: Arc::new(Semaphore::new(MEMORY_BYTES)), log: LogLimiter::default() }
    }

    /// Lets the advances of these messages see closed queues, even as the first ones after a start.
    pub(super) async fn refresh_routes(&self, read: &[(Due, Result<Held, ReadError>)]) {
        let holds = read.iter().flat_map(|it| &it.1).map(|it| &it.hold);
        let refresh = |it: &Hold| self.parts.write_queues.refresh(&it.lane.topic);
        let queries = Vec::from_iter(holds.filter(|it| it.is_series()).filter_map(refresh));
        if !queries.is_empty() {
            drop(timeout(MAX_ROUTE_WAIT, join_all(queries)).await);
        }
    }

    /// Decides what becomes of the occurrence. Fails with the outcome of the job if it must wait.
    pub(super) fn prepare(
        &self,
        held: &Held,
        record_len: u32,
        deadline_ms: Option<EpochMs>,
        now_ms: EpochMs,
    ) -> Result<Occurrence, SendOutcome> {
        if self.parts.recent_runs.is_held_back(&held.hold) {
            return Err(SendOutcome::Postponed(HELD_BACK_DELAY));
        }
        let unreadable = |error| SendOutcome::Unreadable { error };
        let (header, signer) =
            Signer::decode(&held.hold.header).map_err(|err| unreadable(err.to_string()))?;
        let rule = Recurrence::of(&header).map_err(|err| unreadable(err.to_string()))?;
        // The broker checks only the proxy's account.
        if signer.grant().is_some() {
            let allowed = self.parts.acl.check_sender(header);
            allowed.map_err(|err| SendOutcome::Denied { remark: err.to_string() })?;
        }
        // Without its advance, the occurrence would be sent again and again.
        let memory = Arc::clone(&self.memory).try_acquire_many_owned(record_len);
        let Some(memory) = memory.ok().filter(|_| self.parts.store.can_advance()) else {
            if let Some(unlogged) = self.log.may_log("disk", since_boot()) {
                tracing::warn!(unlogged, "series wait, because the disk is full, slow or failed");
            }
            return Err(SendOutcome::Postponed(DISK_RETRY_DELAY));
        };
        let due_ms = held.hold.due_ms;
        let mut history = held.hold.run_history().until(now_ms);
        let own_last_ms = history.last_due_ms();
        history.include(self.parts.recent_runs.get(name_of(&held.hold)).until(now_ms));
        let other = history.runs.first().filter(|it| Some(it.due_ms) > own_last_ms);
        let (overrides, name) =
            (self.parts.overrides.snapshot(), held.hold.name().unwrap_or_default());
        let pause = overrides.series_pause(&held.hold.lane.topic, name, due_ms);
        let (outcome, covers_until_ms) = if let Some(run) = other.filter(|it| it.due_ms >= due_ms) {
            (None, if run.outcome == RunOutcome::Delivered { run.ended_ms() } else { run.due_ms })
        } else if let Some(pause) = pause.filter(|_| history.manual_ms != due_ms) {
            (Some(RunOutcome::Skipped), pause.until_ms)
        } else if let Some(deadline_ms) = deadline_ms.filter(|it| *it < now_ms) {
            (Some(RunOutcome::Expired), now_ms - (deadline_ms - due_ms))
        } else {
            (Some(RunOutcome::Delivered), EpochMs::MAX)
        };
        Ok(Occurrence { held: held.clone(), rule, memory, history, outcome, covers_until_ms })
    }

    fn report_expiry(&self, series: &Hold) {
        let (name, due) = (series.name().unwrap_or_default(), stamp(series.due_ms));
        let topic = &series.lane.topic;
        if let Some(unlogged) = self.log.may_log("expired", since_boot()) {
            tracing::warn!(topic = %topic.escape_ascii(), name, due, unlogged, "an occurrence has expired");
        }
        let detail = format_args!("most recently {name}, which was due at {due}");
        self.parts.problems.report(ConditionCode::SeriesExpired, topic, "", &detail);
    }

    /// Records the run, and moves the series to its next occurrence. Returns false if there is
    /// none; the caller then completes it.
    pub(super) fn advance(
        &self,
        occurrence: Occurrence,
        due: Due,
        now_ms: EpochMs,
        permit: &mut Option<PermitGuard>,
    ) -> bool {
        let Occurrence { mut held, rule, memory, mut history, outcome, covers_until_ms } =
            occurrence;
        let after_ms = covers_until_ms.min(now_ms);
        let following_ms = rule.next_after(due.due_ms);
        let merged = following_ms.is_some_and(|it| it <= after_ms);
        if let Some(outcome) = outcome {
            let lateness_ms = (now_ms - due.due_ms).max(0);
            history.add(Run { due_ms: due.due_ms, lateness_ms, outcome, merged, count: 1 });
        }
        if outcome == Some(RunOutcome::Expired) {
            self.report_expiry(&held.hold);
        }
        held.hold.set_run_history(&history);
        self.parts.recent_runs.record(name_of(&held.hold), history);
        let next_ms = if merged { rule.next_after(after_ms) } else { following_ms };
        let Some(next_ms) = next_ms else { return false };
        self.parts.write_queues.remap(&mut held.hold);
        let needs_check = next_ms / NAME_CHECK_INTERVAL_MS != due.due_ms / NAME_CHECK_INTERVAL_MS;
        let name = held.hold.name().filter(|_| needs_check).map(|name| TopicAndName {
            topic: String::from_utf8_lossy(&held.hold.lane.topic).into_owned(),
            name: name.to_owned(),
        });
        let names_to_check = self.parts.names_to_check.clone();
        // The journal is not released while the permit is in use, so it gets the advance first.
        let reserved = (permit.take(), memory);
        let done = move |_| {
            drop(reserved);
            if let Some(name) = name {
                // If the queue is full, a later advance tries again.
                drop(names_to_check.try_send(name));
            }
        };
        self.parts.store.advance(due, held, next_ms, Box::new(done));
        true
    }
}
