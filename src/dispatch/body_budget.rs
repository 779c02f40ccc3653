//! Limits the memory used by the bodies of in-flight messages.
//!
//! An unresponsive broker keeps its share until its attempts time out, so each share is capped to
//! avoid starving other brokers. Workers reserve memory before they read from disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Each broker may use this much even beyond the budget, to keep its connection busy.
const MIN_SHARE_BYTES: usize = 1 << 20;

/// The budget of all brokers.
#[derive(Debug)]
pub(super) struct BodyBudget {
    limit: usize,
    used: AtomicUsize,
    /// Number of brokers with a reservation.
    active: AtomicUsize,
}

impl BodyBudget {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicUsize::new(0), active: AtomicUsize::new(0) })
    }

    /// Creates an empty share for a broker.
    pub(super) fn share(self: &Arc<Self>) -> BudgetShare {
        BudgetShare { budget: Arc::clone(self), used: 0 }
    }
}

/// One broker's part of the budget.
#[derive(Debug)]
pub(super) struct BudgetShare {
    budget: Arc<BodyBudget>,
    used: usize,
}

impl BudgetShare {
    /// Reserves `bytes` if they fit. A broker without a reservation always gets one message, so
    /// after a failure its own responses free the capacity and it cannot wait forever.
    pub(super) fn try_reserve(&mut self, bytes: usize) -> bool {
        let new_used = self.used.saturating_add(bytes);
        // Leave one share free for the next broker.
        let fair_share = self.budget.limit / (self.budget.active.load(Ordering::Relaxed) + 1);
        let total = self.budget.used.load(Ordering::Relaxed).saturating_add(bytes);
        let fits = self.used == 0
            || new_used <= MIN_SHARE_BYTES
            || (new_used <= fair_share && total <= self.budget.limit);
        if fits {
            if self.used == 0 && bytes > 0 {
                self.budget.active.fetch_add(1, Ordering::Relaxed);
            }
            self.budget.used.fetch_add(bytes, Ordering::Relaxed);
            self.used = new_used;
        }
        fits
    }

    pub(super) fn release(&mut self, bytes: usize) {
        let bytes = bytes.min(self.used);
        self.budget.used.fetch_sub(bytes, Ordering::Relaxed);
        self.used -= bytes;
        if self.used == 0 && bytes > 0 {
            self.budget.active.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.release(self.used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_share_leaves_capacity_for_next_broker() {
        const MIB: usize = 1 << 20;
        let budget = BodyBudget::new(12 * MIB);
        let (mut a, mut b, mut c) = (budget.share(), budget.share(), budget.share());
        let reserved =
            |share: &mut BudgetShare| (0..100).take_while(|_| share.try_reserve(MIB)).count();
        assert_eq!(reserved(&mut a), 6);
        assert_eq!(reserved(&mut b), 4);
        // The budget is nearly exhausted, but the third broker can still make progress.
        assert_eq!(reserved(&mut c), 2);
        let mut d = budget.share();
        assert_eq!(reserved(&mut d), 1);
        a.release(6 * MIB);
        assert!(c.try_reserve(MIB));
        drop((a, b, c, d));
        assert_eq!(budget.used.load(Ordering::Relaxed), 0);
        assert_eq!(budget.active.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn oversized_message_is_admitted_alone() {
        let mut share = BodyBudget::new(1_000).share();
        assert!(share.try_reserve(MIN_SHARE_BYTES * 4));
        assert!(!share.try_reserve(1));
        share.release(MIN_SHARE_BYTES * 4);
        assert!(share.try_reserve(1));
    }
}
