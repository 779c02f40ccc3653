//! The services of one queue's worker, and how it reports its state.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use rand::rngs::StdRng;

use crate::clock::since_boot;
use crate::journal::broker::view::QueueView;
use crate::journal::context::JournalContext;
use crate::journal::queue::state::{Mode, Problem, ProblemKind};
use crate::journal::queue::{Queue, Queues};
use crate::metrics::journal::QueueMetrics;

/// What every phase may use, with or without a connection.
/// The state that it reaches is shared with requests, and has its own locks.
pub(super) struct QueueContext {
    pub(super) journal: Arc<JournalContext>,
    pub(super) queue: Arc<Queue>,
    pub(super) queues: Arc<Queues>,
    pub(super) metrics: QueueMetrics,
    pub(super) full_disk_releases: Mutex<FullDiskReleases>,
    pub(super) rng: Mutex<StdRng>,
}

/// The releases of the queue for lack of space; see `full_disk.rs`.
#[derive(Default)]
pub(super) struct FullDiskReleases {
    pub(super) count: u64,
    pub(super) next_at: Duration,
}

impl QueueContext {
    /// Lets unjournaled messages be delivered while the queue cannot be read, unless another proxy
    /// is known to own it.
    pub(super) fn deliver_unless_replaced(&self) {
        if !self.queue.state().has_other_owner() {
            self.queue.outbox.lock().deliver_unjournaled_until(Duration::MAX);
        }
    }

    /// Extends the fence after a read of the queue that began at `started`.
    pub(super) fn extend_fence_after_read(&self, started: Duration) {
        if let Some(deadline) = self.fence_deadline(started) {
            self.journal.fence.extend_contact(deadline);
        }
    }

    /// Extends the fence after a valid entry that was sent at `sent`.
    pub(super) fn extend_fence_after_append(&self, sent: Duration) {
        if let Some(deadline) = self.fence_deadline(sent) {
            self.journal.fence.extend_ownership(deadline);
        }
    }

    /// Halfway between the end of a lease and the takeover timeout of 1.6 leases.
    fn fence_deadline(&self, contact: Duration) -> Option<Duration> {
        let has_fence = self.queue.is_own() && self.journal.host.has_peers;
        has_fence.then(|| contact + self.journal.settings.lease * 13 / 10)
    }

    pub(super) fn is_done(&self) -> bool {
        self.journal.is_finished() || self.queue.mode() == Mode::Retired
    }

    pub(super) fn forget_queue(&self, view: &mut QueueView, mode: Mode) {
        *view = QueueView::at(0, None, since_boot());
        if mode == Mode::Retired && self.queue.is_own() {
            self.journal.fence.end_contact();
        }
        self.queue.stop_journaling(mode);
        self.queue.saved_copies.lock().take();
    }

    /// Reports that messages may be missing, until an operator acknowledges it.
    pub(super) async fn record_loss(&self) -> anyhow::Result<()> {
        let overrides = &self.journal.parts.overrides;
        let queue = Arc::clone(&self.queue);
        let now_ms = overrides.now_ms();
        let saved =
            overrides.change(move |all| all.record_loss(&queue.journal, &queue.broker, now_ms));
        saved.await.context("cannot write steering.json")
    }

    pub(super) fn set_problem(&self, cause: Option<String>) {
        self.report_problem(cause.map(|cause| Problem { cause, kind: ProblemKind::Fault }));
    }

    pub(super) fn set_obstacle(&self, cause: String) {
        self.report_problem(Some(Problem { cause, kind: ProblemKind::Obstacle }));
    }

    /// Logs the problem when it changes.
    pub(super) fn report_problem(&self, problem: Option<Problem>) {
        let cause = problem.as_ref().map(|it| it.cause.clone());
        let previous = self.queue.replace_problem(problem);
        if cause == previous.map(|it| it.cause) {
            return;
        }
        let Queue { journal, broker, .. } = &*self.queue;
        match cause {
            Some(cause) => tracing::warn!(journal, broker, cause, "the journal is not available"),
            None => tracing::info!(journal, broker, "the journal is available again"),
        }
    }

    /// An owner calls it before it confirms the entry's changes, and a standby after it has
    /// reported the entry's effects. A standby at its owner's offset is then known to be current.
    pub(super) fn report_applied(&self, view: &QueueView) {
        self.queue.diagnostics.lock().applied_offset = view.last.as_ref().map(|it| it.offset);
    }
}
