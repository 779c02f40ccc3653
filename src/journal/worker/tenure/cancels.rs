//! Preserves cancels that were made while the queue was not writable or had another owner.

use tokio::time::sleep;

use super::Tenure;
use crate::journal::queue::Queue;
use crate::journal::worker::{POLL_INTERVAL, QueueContext};
use crate::store::LookupError;

impl Tenure {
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
