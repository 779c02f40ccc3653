//! Tracks whether a port pair is still in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio_util::sync::CancellationToken;

/// The usage of one port pair. Sessions update it, and the endpoint table frees pairs that stay
/// unused. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Lease(Arc<LeaseState>);

#[derive(Debug, Default)]
struct LeaseState {
    connections: AtomicUsize,
    /// Whether a route listed the pair, or a connection opened or closed, since the last sweep.
    touched: AtomicBool,
    freed: CancellationToken,
}

/// A guard that counts one connection to the pair until it is dropped.
#[derive(Debug)]
pub struct InUse(Lease);

impl Lease {
    /// Records a new client connection.
    pub fn connected(&self) -> InUse {
        self.0.connections.fetch_add(1, Ordering::Relaxed);
        self.touch();
        InUse(self.clone())
    }

    /// Waits until the pair is freed. The caller must then close its listeners.
    pub async fn freed(&self) {
        self.0.freed.cancelled().await;
    }

    /// Marks the pair as recently used.
    pub(crate) fn touch(&self) {
        self.0.touched.store(true, Ordering::Relaxed);
    }

    /// Whether the pair is in use, or was used since the previous call.
    pub(crate) fn take_used(&self) -> bool {
        let touched = self.0.touched.swap(false, Ordering::Relaxed);
        touched || self.0.connections.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn free(&self) {
        self.0.freed.cancel();
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.touch();
        self.0.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}
