//! Remembers the changes that skip a superseded queue.

use std::time::Duration;

use crate::clock::since_boot;
use crate::store::KeyChange;

/// The changes that have skipped a superseded queue soon after a send without a lease.
///
/// The new owner records them too, but on its own clock. Within a lease or two, only this proxy can
/// tell that the send came first. They are applied after each attempt to connect, and at a stop.
/// Times are on the [`since_boot`] clock.
#[derive(Default, Clone)]
pub(crate) struct SkippedChanges {
    needed_until: Duration,
    /// The log position of the first such send.
    pub(crate) first_lsn: u64,
    /// Oldest first, each with its time and the end of the log then. A change covers the
    /// messages before that position.
    pub(crate) changes: Vec<(KeyChange, Duration, u64)>,
}

impl SkippedChanges {
    pub(crate) fn on_send_without_lease(&mut self, stored_end: u64, lease: Duration) {
        if since_boot() >= self.needed_until && self.changes.is_empty() {
            self.first_lsn = stored_end;
        }
        self.needed_until = since_boot() + 2 * lease;
    }

    pub(crate) fn record(&mut self, changes: &dyn Fn() -> Vec<KeyChange>, stored_end: u64) {
        let now = since_boot();
        if now < self.needed_until {
            self.changes.extend(changes().into_iter().map(|change| (change, now, stored_end)));
        }
    }
}
