//! Limits the memory used by the bodies of in-flight messages.
//!
//! An unresponsive broker keeps its share until its attempts time out, so each share is capped to
//! avoid starving other brokers. Workers reserve memory before they read from disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Each broker may use this much even beyond the budget, to keep its connection busy.
const FLOOR: usize = 1 << 20;

/// The budget of all brokers; clones share it.
#[derive(Debug, Clone)]
pub(super) struct Bodies(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    limit: usize,
    used: AtomicUsize,
    /// Number of brokers with a reservation.
    active: AtomicUsize,
}

impl Bodies {
    pub(super) fn new(limit: usize) -> Self {
        Self(Arc::new(Inner { limit, used: AtomicUsize::new(0), active: AtomicUsize::new(0) }))
    }

    /// Creates an empty share for a broker.
    pub(super) fn share(&self) -> Share {
        Share { bodies: self.clone(), used: 0 }
    }
}

/// One broker's part of the budget.
#[derive(Debug)]
pub(super) struct Share {
    bodies: Bodies,
    used: usize,
}

impl Share {
    /// Reserves `bytes` if they fit. A broker without a reservation always gets one message, so
    /// after a failure its own responses free the capacity and it cannot wait forever.
    pub(super) fn take(&mut self, bytes: usize) -> bool {
        let shared = &self.bodies.0;
        let mine = self.used.saturating_add(bytes);
        // Leave one share free for the next broker.
        let fair = shared.limit / (shared.active.load(Ordering::Relaxed) + 1);
        let all = shared.used.load(Ordering::Relaxed).saturating_add(bytes);
        let fits = self.used == 0 || mine <= FLOOR || (mine <= fair && all <= shared.limit);
        if fits {
            if self.used == 0 && bytes > 0 {
                shared.active.fetch_add(1, Ordering::Relaxed);
            }
            shared.used.fetch_add(bytes, Ordering::Relaxed);
            self.used = mine;
        }
        fits
    }

    pub(super) fn give_back(&mut self, bytes: usize) {
        let bytes = bytes.min(self.used);
        let shared = &self.bodies.0;
        shared.used.fetch_sub(bytes, Ordering::Relaxed);
        self.used -= bytes;
        if self.used == 0 && bytes > 0 {
            shared.active.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.give_back(self.used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_that_holds_all_it_may_leaves_enough_for_the_next() {
        const MIB: usize = 1 << 20;
        let bodies = Bodies::new(12 * MIB);
        let (mut a, mut b, mut c) = (bodies.share(), bodies.share(), bodies.share());
        let taken = |share: &mut Share| (0..100).take_while(|_| share.take(MIB)).count();
        assert_eq!(taken(&mut a), 6);
        assert_eq!(taken(&mut b), 4);
        // The budget is nearly exhausted, but the third broker can still make progress.
        assert_eq!(taken(&mut c), 2);
        let mut d = bodies.share();
        assert_eq!(taken(&mut d), 1);
        a.give_back(6 * MIB);
        assert!(c.take(MIB));
        drop((a, b, c, d));
        assert_eq!(bodies.0.used.load(Ordering::Relaxed), 0);
        assert_eq!(bodies.0.active.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_message_over_the_budget_goes_alone() {
        let mut share = Bodies::new(1_000).share();
        assert!(share.take(FLOOR * 4));
        assert!(!share.take(1));
        share.give_back(FLOOR * 4);
        assert!(share.take(1));
    }
}
