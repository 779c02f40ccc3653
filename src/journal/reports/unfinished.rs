//! Reports the work that the journal has not finished.

use std::time::Duration;

use super::status::NOT_READ;
use crate::clock::since_boot;
use crate::domain::unfinished::{Unfinished, Work};
use crate::journal::queue::Queue;
use crate::journal::queue::state::QueueState;
use crate::journal::service::Journal;

/// Under load an outbox is rarely empty, so only changes that outlast this wait are reported.
const APPEND_WAIT: Duration = Duration::from_millis(50);

impl Journal {
    /// At most one entry for each queue.
    pub(crate) async fn unfinished(&self) -> Vec<Unfinished> {
        let mut all = self.unfinished_setup();
        let version = self.context.parts.overrides.version();
        self.roster.add_former_queues();
        let queues = self.relevant_queues();
        let has_masters = !self.context.parts.cluster.masters().is_empty();
        if has_masters && self.roster.awaits_search() {
            all.push(Unfinished::new(Work::Read));
        } else if self.is_unread(&queues) {
            all.push(Unfinished::new(Work::Read).blocked_by(Some(NOT_READ.to_owned())));
        }
        let mut owned = Vec::new();
        for queue in &queues {
            match self.report(queue).work() {
                Some((work, cause)) => all.push(of_queue(work, queue).blocked_by(cause)),
                None if queue.role().is_owner() => owned.push(PendingAppends::of(queue, version)),
                None => {}
            }
        }
        let deadline = since_boot() + APPEND_WAIT;
        for appends in &owned {
            let is_running = |_: &QueueState| appends.remain() && appends.obstacle().is_none();
            appends.queue.wait_while(deadline, is_running).await;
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
        let state = self.queue.state();
        let outbox = self.queue.outbox.lock();
        state.tenure().is_some_and(|it| it.overrides_version < self.overrides_version)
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
