//! Keeps cancels in effect that were made while the queue was not writable, or had another owner.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{POLL_INTERVAL, Worker};
use crate::clock::{EpochMs, since_boot};
use crate::journal::outbox::Mode;
use crate::journal::unchecked_sends::UncheckedSends;
use crate::store::LookupError;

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

    /// Whether unjournaled messages are being checked for cancelled retries.
    pub(super) fn is_checking_retries(&self) -> bool {
        self.queue.outbox.lock().unchecked().search().is_some()
    }

    /// Reports whether the queue has neither messages nor an owner. Nobody can have responded in
    /// place of this proxy then.
    pub(super) fn report_unused(&self, is_unused: bool, caught_up_at: Duration) {
        self.report(|it| {
            it.is_unused = is_unused;
            it.caught_up_at = Some(caught_up_at);
        });
        if is_unused {
            self.queue.outbox.lock().update_unchecked(UncheckedSends::clear);
        }
    }

    /// Stops journaling, because `owner` has taken the queue over. It gets the cancels that have
    /// not reached the queue.
    pub(super) fn begin_removal(&self, owner: &Arc<str>) {
        let last_entry_ms = self.view.header().map_or(EpochMs::MIN, |header| header.wall_ms);
        let now_ms = self.context.wall_ms();
        let undone = {
            let mut outbox = self.queue.outbox.lock();
            outbox.update_unchecked(|it| it.record_silence(last_entry_ms, now_ms, since_boot()));
            let undone = outbox.cancels.ids();
            outbox.set_mode(Mode::Removing(Arc::clone(owner)));
            undone
        };
        if let Some(peers) = self.context.host.peer_cancels.as_ref().filter(|_| !undone.is_empty())
        {
            tokio::spawn(peers.pass_on_cancels(undone));
        }
    }
}
