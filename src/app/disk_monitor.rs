//! Updates `/ready` from the free space in the data directory.

use std::time::Duration;

use super::AppContext;
use crate::admin::readiness::Latch;
use crate::task::spawn_blocking;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl AppContext {
    /// Updates readiness and logs any change. Returns whether the free space is too low for holds.
    pub(super) async fn check_disk(&self, was_low: bool) -> bool {
        let (store, now) = (self.store.clone(), self.clock.monotonic());
        // The check can block on the disk. It is skipped if the runtime is shutting down.
        let low = spawn_blocking(move || store.check_free_space(now)).await.ok().flatten();
        match &low {
            Some(reason) if !was_low => tracing::error!(%reason, "rejecting delayed sends"),
            None if was_low => tracing::info!("disk space recovered; accepting delayed sends"),
            _ => {}
        }
        match low {
            Some(_) => self.readiness.clear(Latch::StoreHealthy),
            None => self.readiness.set(Latch::StoreHealthy),
        }
        low.is_some()
    }

    pub(super) async fn watch_disk(&self, mut is_low: bool) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            is_low = self.check_disk(is_low).await;
        }
    }
}
