//! How long the writer waits for further requests before a sync.

use std::time::Duration;

use crate::util::slowdown::RequestTimeout;

/// An announced cancel may never be queued, because its message has completed.
const ANNOUNCED_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(2);

/// How long the first hold or cancel waits for others to share its sync. Clients that got their
/// responses together send again in quick succession; the first would always be synced alone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Linger {
    /// Stop waiting once this many are queued.
    pub(crate) requests: usize,
    pub(crate) timeout: Duration,
}

impl Linger {
    pub(super) fn for_announced(requests: usize) -> Option<Self> {
        (requests > 0).then(|| Self { requests, timeout: ANNOUNCED_TIMEOUT.get() })
    }
}
