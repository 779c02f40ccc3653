//! The right to deliver a lane's messages, which a journal grants for the length of its lease.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};
use std::time::Duration;

use crate::clock::{EpochMs, since_boot};
use crate::store::LaneKey;

/// Returns the permit that covers a lane.
pub(crate) type PermitSource = Arc<dyn Fn(&LaneKey) -> Arc<DeliveryPermit> + Send + Sync>;

/// Allows nothing by default.
#[derive(Debug, Default)]
pub(crate) struct DeliveryPermit {
    /// Milliseconds on the [`since_boot`] clock.
    expires_ms: AtomicU64,
    blocked_from_ms: AtomicI64,
    attempts: AtomicUsize,
}

/// Counts as an attempt in flight until it is dropped.
#[derive(Debug)]
pub(super) struct PermitGuard(Arc<DeliveryPermit>);

impl DeliveryPermit {
    /// Allows deliveries until [`since_boot`] reaches `expires` or the wall clock `blocked_from_ms`.
    pub(crate) fn set(&self, expires: Duration, blocked_from_ms: EpochMs) {
        self.blocked_from_ms.store(blocked_from_ms, SeqCst);
        self.expires_ms.store(expires.as_millis().try_into().unwrap_or(u64::MAX), SeqCst);
    }

    pub(crate) fn allows(&self, wall_ms: EpochMs) -> bool {
        since_boot() < Duration::from_millis(self.expires_ms.load(SeqCst))
            && wall_ms < self.blocked_from_ms.load(SeqCst)
    }

    /// Once this is false for a revoked permit, no further message is sent.
    pub(crate) fn has_attempts(&self) -> bool {
        self.attempts.load(SeqCst) > 0
    }

    pub(super) fn start_attempt(self: &Arc<Self>) -> PermitGuard {
        self.attempts.fetch_add(1, SeqCst);
        PermitGuard(Arc::clone(self))
    }
}

impl PermitGuard {
    pub(super) fn permit(&self) -> Arc<DeliveryPermit> {
        Arc::clone(&self.0)
    }

    pub(super) fn allows(&self, wall_ms: EpochMs) -> bool {
        self.0.allows(wall_ms)
    }
}

impl Drop for PermitGuard {
    fn drop(&mut self) {
        self.0.attempts.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
impl DeliveryPermit {
    /// Counts as an attempt in flight until the result is dropped.
    pub(crate) fn simulate_attempt(self: &Arc<Self>) -> Box<dyn Send> {
        Box::new(self.start_attempt())
    }
}
