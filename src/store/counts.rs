//! How many messages there are, where, and how many more memory takes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use prometheus_client::metrics::gauge::Gauge;

use super::error::HoldError;
use super::topic_counts::Tally;
use crate::metrics::Metrics;

/// Messages in memory, against the budget of the near level, and messages that only files have.
pub(super) struct Counts {
    pending: AtomicU64,
    pub(super) limit: u64,
    far: AtomicU64,
    /// Of those in memory, how many have been handed over.
    overdue: AtomicU64,
    /// Whether the disk has no room for another one.
    disk_full: AtomicBool,
    /// All of them.
    gauge: Gauge,
    /// Those in memory.
    near_gauge: Gauge,
    /// By topic and due time.
    pub(super) tally: Tally,
}

impl Counts {
    /// With room for `limit` messages in memory.
    pub(super) fn new(limit: u64, metrics: &Metrics) -> Self {
        Self {
            pending: AtomicU64::new(0),
            limit,
            far: AtomicU64::new(0),
            overdue: AtomicU64::new(0),
            disk_full: AtomicBool::new(false),
            gauge: metrics.store_pending.clone(),
            near_gauge: metrics.store_near.clone(),
            tally: Tally::default(),
        }
    }

    pub(super) fn pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// So many more messages, if all of them fit.
    pub(super) fn reserve(&self, count: u64) -> Result<(), HoldError> {
        let pending = self.pending.fetch_add(count, Ordering::Relaxed);
        if pending + count > self.limit {
            self.pending.fetch_sub(count, Ordering::Relaxed);
            return Err(HoldError::Full { pending, limit: self.limit });
        }
        self.gauge.inc_by(signed(count));
        self.near_gauge.inc_by(signed(count));
        Ok(())
    }

    /// Whether one more would be accepted, as far as is known.
    pub(super) fn has_room(&self) -> bool {
        self.pending() < self.limit && !self.disk_full.load(Ordering::Relaxed)
    }

    /// What one more would be told, if there is no room for it in memory.
    pub(super) fn full(&self) -> Option<HoldError> {
        let (pending, limit) = (self.pending(), self.limit);
        (pending >= limit).then_some(HoldError::Full { pending, limit })
    }

    pub(super) fn note_disk(&self, full: bool) {
        self.disk_full.store(full, Ordering::Relaxed);
    }

    /// What recovery found, whether it fits or not.
    pub(super) fn found(&self, count: u64) {
        self.pending.fetch_add(count, Ordering::Relaxed);
        self.gauge.inc_by(signed(count));
        self.near_gauge.inc_by(signed(count));
    }

    pub(super) fn far(&self) -> u64 {
        self.far.load(Ordering::Relaxed)
    }

    /// So many messages are in files alone. Between two counts these are kept up to date by what memory
    /// takes and gives, by the same thread.
    pub(super) fn files_have(&self, count: u64) {
        let before = self.far.swap(count, Ordering::Relaxed);
        self.gauge.inc_by(signed(count) - signed(before));
    }

    /// Messages that files have now.
    pub(super) fn written_out(&self, count: u64) {
        self.far.fetch_add(count, Ordering::Relaxed);
        self.pending.fetch_sub(count, Ordering::Relaxed);
        self.near_gauge.dec_by(signed(count));
    }

    /// Messages that came back from files.
    pub(super) fn taken_in(&self, count: u64) {
        self.pending.fetch_add(count, Ordering::Relaxed);
        let less = |far: u64| Some(far.saturating_sub(count));
        let _always = self.far.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        self.near_gauge.inc_by(signed(count));
    }

    /// How many may come back now ahead of their time: half of the budget is left to new ones and to
    /// those that are overdue.
    pub(super) fn room_to_feed(&self) -> u64 {
        (self.limit / 2).saturating_sub(self.pending())
    }

    /// Whether the last quarter of the budget is in use, which is for new ones.
    pub(super) fn is_tight(&self) -> bool {
        self.pending() >= self.limit - self.limit / 4
    }

    /// Whether memory is short since brokers do not take what is due.
    pub(super) fn is_jammed(&self) -> bool {
        self.is_tight() && self.overdue.load(Ordering::Relaxed) >= self.limit / 4
    }

    /// Messages fell due.
    pub(super) fn handed_over(&self, count: u64) {
        self.overdue.fetch_add(count, Ordering::Relaxed);
    }

    /// Messages that were handed over have come back.
    pub(super) fn taken_back(&self, count: u64) {
        self.overdue.fetch_sub(count, Ordering::Relaxed);
    }

    /// A message that was handed over has ended.
    pub(super) fn ended(&self) {
        self.taken_back(1);
        self.release(1);
    }

    pub(super) fn release(&self, count: u64) {
        self.pending.fetch_sub(count, Ordering::Relaxed);
        self.gauge.dec_by(signed(count));
        self.near_gauge.dec_by(signed(count));
    }
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
