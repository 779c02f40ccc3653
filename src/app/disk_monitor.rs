//! Updates `/ready` from the free space in the data directory.

use std::sync::Arc;
use std::time::Duration;

use super::AppContext;
use crate::admin::readiness::Latch;
use crate::task::spawn_blocking;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Tracks whether the disk has enough free space to hold new messages.
pub(super) struct DiskMonitor {
    context: Arc<AppContext>,
    is_low: bool,
}

impl DiskMonitor {
    pub(super) fn new(context: Arc<AppContext>) -> Self {
        Self { context, is_low: false }
    }

    /// Checks the free space, updates readiness and logs any change.
    pub(super) async fn check(&mut self) {
        let AppContext { store, clock, readiness, .. } = &*self.context;
        let (store, now) = (store.clone(), clock.monotonic());
        // The check can block on the disk. It is skipped if the runtime is shutting down.
        let low = spawn_blocking(move || store.check_free_space(now)).await.ok().flatten();
        match &low {
            Some(reason) if !self.is_low => tracing::error!(%reason, "rejecting delayed sends"),
            None if self.is_low => tracing::info!("disk space recovered; accepting delayed sends"),
            _ => {}
        }
        self.is_low = low.is_some();
        match self.is_low {
            true => readiness.clear(Latch::StoreHealthy),
            false => readiness.set(Latch::StoreHealthy),
        }
    }

    pub(super) async fn watch(&mut self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.check().await;
        }
    }
}
