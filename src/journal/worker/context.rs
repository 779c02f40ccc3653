//! The services of one queue's worker, and how it reports its state.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rand::rngs::StdRng;

use super::state::Problem;
use crate::api::journal::Role;
use crate::clock::since_boot;
use crate::journal::broker::view::QueueView;
use crate::journal::context::JournalContext;
use crate::journal::queue::outbox::Mode;
use crate::journal::queue::{Queue, Queues};
use crate::metrics::journal::QueueMetrics;
use crate::sync::Mutex;

/// What every phase may use, with or without a connection.
/// The state that it reaches is shared with requests, and has its own locks.
pub(super) struct QueueContext {
    pub(super) journal: Arc<JournalContext>,
    pub(super) queue: Arc<Queue>,
    pub(super) queues: Arc<Queues>,
    pub(super) metrics: QueueMetrics,
    pub(super) rng: Mutex<StdRng>,
}

impl QueueContext {
    /// Lets unjournaled messages be delivered while the queue cannot be read, unless another proxy
    /// is known to own it.
    pub(super) fn deliver_unless_replaced(&self) {
        if !self.queue.has_other_owner() {
            self.queue.outbox.lock().deliver_unjournaled_until(Duration::MAX);
        }
    }

    /// Extends the fence deadline after a request to the queue that began at `contact`. The
    /// deadline is halfway between the end of a lease and the takeover timeout of 1.6 leases.
    pub(super) fn extend_fence(&self, contact: Duration) {
        if self.queue.is_own() && self.journal.host.has_peers {
            self.journal.fence.extend(contact + self.journal.settings.lease * 13 / 10);
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.journal.is_finished() || self.queue.mode() == Mode::Retired
    }

    pub(super) fn forget_queue(&self, view: &mut QueueView, mode: Mode) {
        *view = QueueView::at(0, None, since_boot());
        if mode == Mode::Retired && self.queue.is_own() {
            self.journal.fence.clear_deadline();
        }
        self.queue.outbox.lock().set_mode(mode);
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

    pub(super) fn set_role(&self, role: Role) {
        self.queue.state.update(|it| it.role = role);
    }

    pub(super) fn set_problem(&self, problem: Option<String>) {
        self.report_problem(problem, false);
    }

    pub(super) fn set_obstacle(&self, cause: String) {
        self.report_problem(Some(cause), true);
    }

    /// Logs the problem when it changes.
    pub(super) fn report_problem(&self, problem: Option<String>, is_obstacle: bool) {
        let latest = problem.clone().map(|cause| Problem { cause, is_obstacle });
        let previous = self.queue.state.update(|it| std::mem::replace(&mut it.problem, latest));
        let Queue { journal, broker, .. } = &*self.queue;
        match problem {
            _ if problem == previous.map(|it| it.cause) => {}
            Some(cause) => tracing::warn!(journal, broker, cause, "the journal is not available"),
            None => tracing::info!(journal, broker, "the journal is available again"),
        }
    }

    /// Reports whether the queue has neither messages nor an owner.
    pub(super) fn report_unused(&self, is_unused: bool, caught_up_at: Duration) {
        self.queue.state.update(|it| it.is_unused = is_unused);
        self.queue.state.update_standby(|it| it.caught_up_at = Some(caught_up_at));
    }

    /// An owner calls it before it confirms the entry's changes, and a standby after it has
    /// reported the entry's effects. A standby at its owner's offset is then known to be current.
    pub(super) fn report_applied(&self, view: &QueueView) {
        self.queue.diagnostics.lock().applied_offset = view.last.as_ref().map(|it| it.offset);
    }

    /// Stops requests from searching the copies.
    pub(super) fn release_copies(&self) {
        self.queue.state.update_standby(|it| it.caught_up_at = None);
        self.queue.copies.store(None);
    }
}
