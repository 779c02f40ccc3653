//! Tracks the queues that a peer has taken over while this proxy cannot read them.
//!
//! This proxy learns of a takeover from the queue itself, so a proxy that is cut off from one
//! broker keeps that queue's messages. They are stale: the new owner delivers and changes them. So
//! lookups skip them, and a request needs the new owner's response instead.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the changes of a queue's state. The count is odd while the queue is superseded.
#[derive(Default)]
pub(super) struct Superseded(AtomicU64);

impl Superseded {
    pub(super) fn changes(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    pub(super) fn is_set(&self) -> bool {
        self.changes() % 2 == 1
    }

    /// Only the supervisor calls it.
    pub(super) fn set(&self, is_superseded: bool) {
        self.0.fetch_add((is_superseded != self.is_set()).into(), Ordering::SeqCst);
    }
}
