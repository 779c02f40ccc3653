//! The time at which the last migration marker expires. From then on, requests search for none.

use std::sync::atomic::{AtomicI64, Ordering};

use tokio::sync::OnceCell;

use super::CancelRecord;
use crate::clock::EpochMs;

#[derive(Default)]
pub(in crate::store) struct MigrationEnd {
    at_ms: AtomicI64,
    /// Set once it includes the markers of earlier processes.
    pub(in crate::store) is_loaded: OnceCell<()>,
}

impl MigrationEnd {
    /// Call it before the records are written.
    pub(in crate::store) fn include(&self, records: &[CancelRecord]) {
        for marker in records.iter().filter(|it| it.migrated_id().is_some()) {
            self.at_ms.fetch_max(marker.latest_due_ms, Ordering::AcqRel);
        }
    }

    pub(in crate::store) fn has_passed(&self, now_ms: EpochMs) -> bool {
        self.is_loaded.initialized() && self.at_ms.load(Ordering::Acquire) < now_ms
    }
}
