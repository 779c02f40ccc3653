//! Counts pending messages and enforces the `--near-memory` budget.

pub(super) mod by_topic;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use prometheus_client::metrics::gauge::Gauge;

use self::by_topic::TopicCounter;
use super::error::HoldError;
use crate::metrics::Metrics;

/// Pending messages in memory, which count against the budget, and those only in slot files.
#[derive(Default)]
pub(super) struct PendingCounts {
    pending: AtomicU64,
    pub(super) limit: u64,
    far: AtomicU64,
    /// The sum of `pending` and `far`. Reading both could miss a message that moves between them.
    total: AtomicI64,
    /// Messages in memory that have been handed to the dispatcher or withdrawn.
    overdue: AtomicU64,
    /// How many withdrawn records have become pending again, after a failed reschedule.
    undone_withdrawals: AtomicU64,
    /// Whether holds are being rejected for lack of disk space.
    disk_full: AtomicBool,
    /// All pending messages.
    gauge: Gauge,
    /// Pending messages in memory.
    near_gauge: Gauge,
    /// Pending messages by topic and due time.
    pub(super) by_topic: TopicCounter,
}

impl PendingCounts {
    /// `limit` is the maximum number of messages in memory.
    pub(super) fn new(limit: u64, metrics: &Metrics) -> Self {
        Self {
            limit,
            gauge: metrics.store_pending.clone(),
            near_gauge: metrics.store_near.clone(),
            ..Self::default()
        }
    }

    pub(super) fn pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    pub(super) fn undone_withdrawals(&self) -> u64 {
        self.undone_withdrawals.load(Ordering::SeqCst)
    }

    /// Call this after queuing the record's return, and before it stops counting as withdrawn.
    pub(super) fn record_undone_withdrawal(&self) {
        self.undone_withdrawals.fetch_add(1, Ordering::SeqCst);
    }

    /// Reserves memory for `count` new messages, all or nothing.
    pub(super) fn reserve(&self, count: u64) -> Result<(), HoldError> {
        let pending = self.pending.fetch_add(count, Ordering::Relaxed);
        if pending + count > self.limit {
            self.pending.fetch_sub(count, Ordering::Relaxed);
            return Err(HoldError::Full { pending, limit: self.limit });
        }
        self.add_to_total(signed(count));
        self.near_gauge.inc_by(signed(count));
        Ok(())
    }

    /// Whether memory and disk appear to have space for another message.
    pub(super) fn has_capacity(&self) -> bool {
        self.pending() < self.limit && !self.disk_full.load(Ordering::Relaxed)
    }

    /// Returns the rejection for a new hold if the memory budget is exhausted.
    pub(super) fn rejection(&self) -> Option<HoldError> {
        let (pending, limit) = (self.pending(), self.limit);
        (pending >= limit).then_some(HoldError::Full { pending, limit })
    }

    pub(super) fn set_disk_full(&self, full: bool) {
        self.disk_full.store(full, Ordering::Relaxed);
    }

    /// Adds the messages found by recovery, even if they exceed the budget.
    pub(super) fn add_recovered(&self, count: u64) {
        self.pending.fetch_add(count, Ordering::Relaxed);
        self.add_to_total(signed(count));
        self.near_gauge.inc_by(signed(count));
    }

    pub(super) fn total(&self) -> u64 {
        u64::try_from(self.total.load(Ordering::Relaxed)).unwrap_or(0)
    }

    fn add_to_total(&self, change: i64) {
        self.total.fetch_add(change, Ordering::Relaxed);
        self.gauge.inc_by(change);
    }

    /// Sets the number of messages that are only in slot files. Between calls, loads, unloads and
    /// withdrawals keep it current.
    pub(super) fn set_far(&self, count: u64) {
        let before = self.far.swap(count, Ordering::Relaxed);
        self.add_to_total(signed(count) - signed(before));
    }

    /// Accounts for messages that left memory because they are now in slot files.
    pub(super) fn record_unloaded(&self, count: u64) {
        self.far.fetch_add(count, Ordering::Relaxed);
        self.pending.fetch_sub(count, Ordering::Relaxed);
        self.near_gauge.dec_by(signed(count));
    }

    /// Accounts for messages loaded from slot files into memory.
    pub(super) fn record_loaded(&self, count: u64) {
        self.pending.fetch_add(count, Ordering::Relaxed);
        let subtract = |far: u64| Some(far.saturating_sub(count));
        let (Ok(far) | Err(far)) =
            self.far.try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        // The total stays the sum of both counts, even if a recount has left these messages out.
        self.add_to_total(signed(count.saturating_sub(far)));
        self.near_gauge.inc_by(signed(count));
    }

    /// How many messages may be loaded before they are due. Half of the budget is reserved for new
    /// and overdue messages.
    pub(super) fn load_capacity(&self) -> u64 {
        (self.limit / 2).saturating_sub(self.pending())
    }

    /// Whether usage has reached the last quarter of the budget, which is reserved for new holds.
    pub(super) fn is_memory_low(&self) -> bool {
        self.pending() >= self.limit - self.limit / 4
    }

    /// Whether memory is low because brokers are not accepting due messages.
    pub(super) fn is_backlogged(&self) -> bool {
        self.is_memory_low() && self.overdue.load(Ordering::Relaxed) >= self.limit / 4
    }

    /// Accounts for messages that became due or were withdrawn.
    pub(super) fn add_overdue(&self, count: u64) {
        self.overdue.fetch_add(count, Ordering::Relaxed);
    }

    /// Accounts for handed-over messages that were returned to the store.
    pub(super) fn sub_overdue(&self, count: u64) {
        self.overdue.fetch_sub(count, Ordering::Relaxed);
    }

    /// Accounts for the completion of a handed-over message.
    pub(super) fn record_completion(&self) {
        self.sub_overdue(1);
        self.release(1);
    }

    pub(super) fn release(&self, count: u64) {
        self.pending.fetch_sub(count, Ordering::Relaxed);
        self.add_to_total(-signed(count));
        self.near_gauge.dec_by(signed(count));
    }
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_includes_a_message_that_is_being_loaded() {
        let counts = PendingCounts::new(10, &Metrics::new());
        counts.set_far(1);
        std::thread::scope(|scope| {
            let loader = scope.spawn(|| {
                for _ in 0..100_000 {
                    counts.record_loaded(1);
                    counts.record_unloaded(1);
                }
            });
            while !loader.is_finished() {
                assert_eq!(counts.total(), 1);
            }
        });
    }

    #[test]
    fn a_load_beyond_the_far_count_leaves_no_negative_gauge() {
        let metrics = Metrics::new();
        let counts = PendingCounts::new(10, &metrics);
        counts.set_far(1);
        counts.record_loaded(3);
        counts.release(3);
        assert_eq!(metrics.store_pending.get(), 0);
    }
}
