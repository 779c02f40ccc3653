//! Keeps `/ready` true to the free space of the data directory.

use std::sync::Arc;
use std::time::Duration;

use crate::admin::readiness::{Latch, Readiness};
use crate::clock::Clock;
use crate::store::Store;

/// Pause between two looks.
const LOOK_FOR_ROOM: Duration = Duration::from_secs(5);

/// Whether the disk has room for holds.
pub(super) struct Room {
    store: Store,
    clock: Arc<dyn Clock>,
    low: bool,
}

impl Room {
    pub(super) fn new(store: Store, clock: Arc<dyn Clock>) -> Self {
        Self { store, clock, low: false }
    }

    /// Looks now, and says what has changed.
    pub(super) async fn look(&mut self, readiness: &Readiness) {
        let (store, now) = (self.store.clone(), self.clock.monotonic());
        // The disk may keep one waiting. A runtime that is stopping asks nobody.
        let low = tokio::task::spawn_blocking(move || store.no_space(now)).await.ok().flatten();
        match &low {
            Some(why) if !self.low => tracing::error!(%why, "holds are refused"),
            None if self.low => tracing::info!("the disk has room for holds again"),
            _ => {}
        }
        self.low = low.is_some();
        match self.low {
            true => readiness.clear(Latch::StoreHealthy),
            false => readiness.set(Latch::StoreHealthy),
        }
    }

    pub(super) async fn watch(&mut self, readiness: &Readiness) {
        loop {
            tokio::time::sleep(LOOK_FOR_ROOM).await;
            self.look(readiness).await;
        }
    }
}
