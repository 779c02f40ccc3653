//! The leases of the tests.

use std::time::Duration;

/// It does not run out on a busy machine. A graceful stop still hands over at once.
pub(super) const LONG_LEASE: Duration = Duration::from_secs(60);
/// The product's default. It outlasts a send's wait for the journal.
pub(super) const DEFAULT_LEASE: Duration = Duration::from_secs(5);
/// For a test that waits for a takeover, or for something that only a heartbeat detects.
pub(super) const SHORT_LEASE: Duration = Duration::from_secs(2);
