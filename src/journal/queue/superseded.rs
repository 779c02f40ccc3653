//! Tracks the queues that a peer has taken over while this proxy cannot read them.
//!
//! This proxy learns of a takeover from the queue itself, so a proxy that is cut off from one
//! broker keeps that queue's messages. They are stale: the new owner delivers and changes them. So
//! lookups skip them, and a request needs the new owner's response instead.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::clock::since_boot;
use crate::store::KeyChange;

/// Counts the changes of a queue's state. The count is odd while the queue is superseded.
#[derive(Default)]
pub(crate) struct Superseded(AtomicU64);

impl Superseded {
    pub(crate) fn changes(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    pub(crate) fn is_set(&self) -> bool {
        self.changes() % 2 == 1
    }

    /// Only the supervisor calls it.
    pub(crate) fn set(&self, is_superseded: bool) {
        self.0.fetch_add((is_superseded != self.is_set()).into(), Ordering::SeqCst);
    }
}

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
