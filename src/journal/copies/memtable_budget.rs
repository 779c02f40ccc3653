//! Limits the memory that the databases of all followed queues use for their unflushed writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

/// RocksDB flushes one database at this size by itself.
pub(crate) const MEMTABLE_BYTES: usize = 16 << 20;
const TOTAL_BYTES: usize = 40 << 20;

#[derive(Default)]
pub(crate) struct MemtableBudget {
    bytes: AtomicUsize,
    databases: AtomicUsize,
}

/// One database's part of the budget, returned on drop.
pub(crate) struct MemtableUsage {
    budget: Arc<MemtableBudget>,
    /// An upper bound, because RocksDB does not report its own flushes.
    bytes: Mutex<usize>,
}

impl MemtableUsage {
    pub(crate) fn new(budget: Arc<MemtableBudget>) -> Self {
        budget.databases.fetch_add(1, Ordering::Relaxed);
        Self { budget, bytes: Mutex::default() }
    }

    /// Returns whether the database must flush: the budget is exceeded, and it has at least its share.
    /// An idle queue's database gets here with each heartbeat.
    pub(crate) fn add(&self, written: usize) -> bool {
        let mut bytes = self.bytes.lock();
        let added = written.min(MEMTABLE_BYTES - *bytes);
        *bytes += added;
        let total = self.budget.bytes.fetch_add(added, Ordering::Relaxed) + added;
        total > TOTAL_BYTES && *bytes * self.budget.databases.load(Ordering::Relaxed) >= TOTAL_BYTES
    }

    pub(crate) fn clear(&self) {
        self.budget.bytes.fetch_sub(std::mem::take(&mut *self.bytes.lock()), Ordering::Relaxed);
    }
}

impl Drop for MemtableUsage {
    fn drop(&mut self) {
        self.clear();
        self.budget.databases.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_databases_stay_near_the_budget_and_two_never_flush_early() {
        for (count, flushes_early) in [(2, false), (32, true)] {
            let budget = Arc::<MemtableBudget>::default();
            let all = Vec::from_iter((0..count).map(|_| MemtableUsage::new(Arc::clone(&budget))));
            let mut flushes = 0;
            for usage in all.iter().cycle().take(10_000) {
                if usage.add(64 << 10) {
                    usage.clear();
                    flushes += 1;
                }
                assert!(budget.bytes.load(Ordering::Relaxed) <= TOTAL_BYTES * 11 / 10);
            }
            assert_eq!(flushes > 0, flushes_early);
            drop(all);
            assert_eq!(budget.bytes.load(Ordering::Relaxed), 0);
        }
    }
}
