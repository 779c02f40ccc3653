//! The completed messages whose records a compaction has recently removed.
//!
//! An unsealed file is assumed to contain every message that is not listed as completed. A request
//! that found a record just before its removal must therefore still see the completion, or it
//! would cancel or reschedule the message a second time. Requests time out within minutes.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::RwLock;

use crate::clock::EpochMs;
use crate::store::message::{Lsn, Place};

/// Time is counted in ticks, so that a suspended process or a clock step counts only once.
const TICK_MS: u64 = 15_000;
/// How long after a lookup a withdrawal still recognizes a record that has been removed since.
pub(crate) const PURGED_RETENTION: Duration = Duration::from_secs(600);
const RETAINED_TICKS: u64 = PURGED_RETENTION.as_secs() * 1_000 / TICK_MS;

#[derive(Debug, Default)]
pub(super) struct Purged(RwLock<State>);

#[derive(Debug, Default)]
struct State {
    /// Oldest first.
    batches: VecDeque<PurgedBatch>,
    tick: u64,
    last_tick_ms: EpochMs,
}

#[derive(Debug)]
struct PurgedBatch {
    tick: u64,
    due_ms: RangeInclusive<EpochMs>,
    /// Sorted.
    lsns: Vec<Lsn>,
}

impl Purged {
    /// `keys` must be sorted.
    pub(super) fn add(&self, keys: &[Place]) {
        let Some((first, last)) = keys.first().zip(keys.last()) else { return };
        let mut lsns: Vec<_> = keys.iter().map(|(_, lsn)| *lsn).collect();
        lsns.sort_unstable();
        let state = &mut *self.0.write();
        state.batches.push_back(PurgedBatch { tick: state.tick, due_ms: first.0..=last.0, lsns });
    }

    pub(super) fn contains(&self, (due_ms, lsn): Place) -> bool {
        let state = self.0.read();
        let mut batches = state.batches.iter().filter(|batch| batch.due_ms.contains(&due_ms));
        batches.any(|batch| batch.lsns.binary_search(&lsn).is_ok())
    }

    pub(super) fn expire(&self, now_ms: EpochMs) {
        let state = &mut *self.0.write();
        if now_ms.abs_diff(state.last_tick_ms) >= TICK_MS {
            (state.tick, state.last_tick_ms) = (state.tick + 1, now_ms);
            state.batches.retain(|batch| state.tick <= batch.tick + RETAINED_TICKS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_outlast_a_suspension_and_expire_after_ten_minutes() {
        let (purged, key) = (Purged::default(), (5, Lsn(64)));
        purged.add(&[(4, Lsn(128)), key]);
        assert!(!purged.contains((5, Lsn(8))));
        let day_ms = 86_400_000;
        (0..600).for_each(|second| purged.expire(day_ms + 1_000 * second));
        assert!(purged.contains(key));
        purged.expire(day_ms + 600_000);
        assert!(!purged.contains(key));
    }
}
