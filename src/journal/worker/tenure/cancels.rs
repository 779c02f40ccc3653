//! Preserves cancels that were made while the queue was not writable or had another owner.

use tokio::time::sleep;

use super::Tenure;
use crate::clock::EpochMs;
use crate::journal::broker::view::LastEntry;
use crate::journal::format::owner_state::Urgency;
use crate::journal::queue::Queue;
use crate::journal::worker::{POLL_INTERVAL, QueueContext};
use crate::store::LookupError;

impl Tenure {
    /// Records that cancels are unreplicated, before they complete. `position` must precede their
    /// entry, because a restart reads only the tombstones after it.
    pub(super) async fn save_unreplicated(
        &mut self,
        ctx: &QueueContext,
        from_ms: EpochMs,
        position: Option<&LastEntry>,
    ) -> anyhow::Result<()> {
        if self.state.unreplicated_from_ms.is_some_and(|saved_ms| saved_ms <= from_ms) {
            return Ok(());
        }
        self.finish_saving().await;
        self.state.unreplicated_from_ms = Some(from_ms);
        let saved = self.save_task(ctx, position, Urgency::Required).await;
        // Nothing is appended until a save has succeeded.
        self.is_process_saved &= saved.is_ok();
        saved
    }

    /// Treats the cancels in an earlier process's last entry as unreplicated, because its response
    /// code is unknown. Call it before they complete. `position` precedes that entry.
    pub(super) async fn assume_unreplicated(
        &mut self,
        ctx: &QueueContext,
        first_ms: EpochMs,
        position: Option<&LastEntry>,
    ) {
        let known_ms = ctx.queue.outbox.lock().unreplicated_from_ms();
        let from_ms = known_ms.map_or(first_ms, |ms| ms.min(first_ms));
        ctx.queue.outbox.lock().set_unreplicated_from(Some(from_ms));
        // A failed save is retried before the next append.
        drop(self.save_unreplicated(ctx, from_ms, position).await);
    }

    /// Puts the unconfirmed cancels of earlier processes into the outbox. Call it before the first
    /// connection, so that no release or removal misses them.
    pub(super) async fn resume_cancels(&self, ctx: &QueueContext) {
        let last_entry_ms = self.state.last.header.wall_ms;
        while !ctx.is_done() {
            let store = ctx.journal.store();
            match store.resume_cancels(&ctx.queue.lane_broker, last_entry_ms).await {
                Ok(0) => return,
                Ok(cancels) => {
                    let Queue { journal, broker, .. } = &*ctx.queue;
                    tracing::info!(journal, broker, cancels, "resuming unconfirmed cancels");
                    return;
                }
                Err(LookupError::NotReady) => {}
                Err(err) => ctx.set_problem(Some(format!("cannot search for cancels: {err}"))),
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
