//! Reports the work that the journal has not finished.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::conditions::{explain_missing, explain_readiness_wait};
use super::status::NOT_READ;
use crate::api::journal::Role;
use crate::api::status::{Unfinished, Work};
use crate::journal::queue::Queue;
use crate::journal::service::Journal;

/// Under load an outbox is rarely empty, so only changes that outlast this wait are reported.
const APPEND_WAIT: Duration = Duration::from_millis(50);
const APPEND_POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Journal {
    /// At most one entry for each queue.
    pub(crate) async fn unfinished(&self) -> Vec<Unfinished> {
        let mut all = self.unfinished_setup();
        let version = self.context.parts.overrides.version();
        self.roster.add_former_queues();
        let queues = self.relevant_queues();
        if !queues.iter().any(|queue| queue.is_own()) {
            all.push(Unfinished::new(Work::Read).blocked_by(Some(NOT_READ.to_owned())));
        }
        let mut owned = Vec::new();
        for queue in &queues {
            match self.work_of(queue) {
                Some((work, cause)) => all.push(of_queue(work, queue).blocked_by(cause)),
                None if queue.role().is_owner() => owned.push(PendingAppends::of(queue, version)),
                None => {}
            }
        }
        let deadline = Instant::now() + APPEND_WAIT;
        for appends in &owned {
            while appends.remain() && appends.obstacle().is_none() && Instant::now() < deadline {
                sleep(APPEND_POLL_INTERVAL).await;
            }
        }
        for appends in owned.iter().filter(|it| it.remain()) {
            all.push(of_queue(Work::Append, appends.queue).blocked_by(appends.obstacle()));
        }
        all
    }

    fn unfinished_setup(&self) -> Vec<Unfinished> {
        let mut all = Vec::new();
        if self.readiness.awaits_survey() || self.readiness.awaits_group() {
            all.push(Unfinished::new(Work::PeerSync));
        }
        if !self.roster.is_current() {
            all.push(Unfinished::new(Work::Roster));
        }
        // Both change the overrides.
        let save_error = self.context.parts.overrides.save_error().map(|it| it.to_string());
        all.iter_mut().for_each(|it| it.blocked_by.clone_from(&save_error));
        all
    }

    /// What the worker does before the queue has an owner or a current standby here, and the fault
    /// that it waits for.
    fn work_of(&self, queue: &Queue) -> Option<(Work, Option<String>)> {
        if self.context.is_of_future_standby(queue) {
            return None;
        }
        let state = queue.state.read().clone();
        let mut cause = state.problem.as_ref().map(|it| it.cause.clone());
        if cause.is_none() && self.context.is_missing(queue) {
            cause = Some(explain_missing(queue));
        }
        let standby = state.standby().unwrap_or_default();
        let is_claiming = queue.is_own() || state.tenure().is_some() || standby.is_abandoned;
        match state.role {
            Role::Retired => None,
            Role::Removing => Some((Work::Removal, cause)),
            Role::Loading if !self.queues.loads.is_deferred(&queue.lane_broker) => {
                Some((Work::Load, queue.load_problem.lock().clone().or(cause)))
            }
            Role::Owner if state.last_entry.lacks_backfill => {
                Some((Work::Backfill, queue.diagnostics.lock().rewrite_problem.clone().or(cause)))
            }
            Role::Owner | Role::Loading => self.readiness_work(queue),
            Role::Standby if standby.caught_up_at.is_none() => Some((Work::Read, cause)),
            Role::Standby if state.is_unused && !queue.is_own() && cause.is_none() => {
                self.readiness_work(queue)
            }
            Role::Standby | Role::Waiting | Role::Forced if is_claiming => {
                Some((Work::Claim, cause))
            }
            Role::Standby if cause.is_none() => self.readiness_work(queue),
            Role::Standby | Role::Waiting | Role::Forced => Some((Work::Read, cause)),
        }
    }

    /// A new directory may lack messages that only a peer can still write to the queue.
    fn readiness_work(&self, queue: &Queue) -> Option<(Work, Option<String>)> {
        let wait = self.readiness.copies_wait(queue)?;
        Some((Work::Read, explain_readiness_wait(queue, wait)))
    }
}

/// The changes that an owned queue had to append when the report was requested.
struct PendingAppends<'a> {
    queue: &'a Queue,
    last_change: u64,
    overrides_version: u64,
}

impl<'a> PendingAppends<'a> {
    fn of(queue: &'a Queue, overrides_version: u64) -> Self {
        Self { queue, last_change: queue.outbox.lock().last_number(), overrides_version }
    }

    fn remain(&self) -> bool {
        let tenure = self.queue.state.read().tenure();
        let outbox = self.queue.outbox.lock();
        tenure.is_some_and(|it| it.overrides_version < self.overrides_version)
            || outbox.has_changes_up_to(self.last_change)
            || !outbox.is_writable()
    }

    fn obstacle(&self) -> Option<String> {
        let has_lapsed = self.queue.outbox.lock().has_lapsed();
        if has_lapsed { Some(self.queue.unavailable()) } else { None }
    }
}

fn of_queue(work: Work, queue: &Queue) -> Unfinished {
    Unfinished::new(work).about(format!("{}/{}", queue.journal, queue.broker))
}
