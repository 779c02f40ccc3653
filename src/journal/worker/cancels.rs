//! Keeps cancels in effect that were made while the queue was not writable, or had another owner.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::{POLL_INTERVAL, Worker};
use crate::journal::outbox::Mode;
use crate::journal::twins;
use crate::store::{Found, LookupError};

impl Worker {
    /// Puts the unconfirmed cancels of earlier processes into the outbox. Call it before the first
    /// connection, so that no release or removal misses them.
    pub(super) async fn resume_cancels(&self) {
        let Some(state) = &self.state else { return };
        let last_entry_ms = state.last.header.wall_ms;
        while !self.is_done() {
            let store = self.context.store();
            match store.resume_cancels(&self.queue.lane_broker, last_entry_ms).await {
                Ok(0) => return,
                Ok(cancels) => {
                    let journal = &self.queue.journal;
                    let broker = &self.queue.broker;
                    return tracing::info!(
                        journal,
                        broker,
                        cancels,
                        "resuming unconfirmed cancels"
                    );
                }
                Err(LookupError::NotReady) => {}
                Err(err) => self.set_problem(Some(format!("cannot search for cancels: {err}"))),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a release must wait beyond its deadline. Later cancels do not delay it further.
    pub(super) fn owes_cancels(&self, deadline: Duration) -> bool {
        let outbox = self.queue.outbox.lock();
        let is_caught_up =
            self.view.header().is_some_and(|it| it.coverage.end >= outbox.buffered_from());
        // Tombstones follow the catch-up, which a failed store may never complete.
        let can_append = is_caught_up || !self.context.store().has_failed();
        can_append && outbox.cancels.has_any_before(deadline)
    }

    /// Stops journaling, because `owner` has taken the queue over. It gets the cancels that have
    /// not reached the queue.
    pub(super) fn begin_removal(&self, owner: &Arc<str>) {
        twins::watch(&self.context, &self.queue);
        let undone = {
            let mut outbox = self.queue.outbox.lock();
            let undone = outbox.cancels.ids();
            outbox.set_mode(Mode::Removing(Arc::clone(owner)));
            undone
        };
        if let Some(peers) = self.context.host.peer_cancels.as_ref().filter(|_| !undone.is_empty())
        {
            tokio::spawn(peers.pass_on_cancels(undone));
        }
    }

    /// Adds the messages that this directory has accepted after the end of its `coverage`.
    pub(super) fn suspect_twins(&self, kept: &[Found], coverage_end: u64) {
        let mut outbox = self.queue.outbox.lock();
        for found in kept.iter().filter(|it| it.held.id.0 >= coverage_end) {
            outbox.suspects.add(found.held.id, &found.held.hold);
        }
    }

    /// The removal must not end before the check: only it makes a restart repeat that.
    pub(super) async fn await_twin_check(&self) -> anyhow::Result<()> {
        while self.queue.outbox.lock().suspects.count() > 0 {
            ensure!(!self.is_done(), "the proxy is stopping");
            sleep(POLL_INTERVAL / 10).await;
        }
        Ok(())
    }
}
