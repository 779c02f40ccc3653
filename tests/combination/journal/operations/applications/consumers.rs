//! What the applications have printed about the messages that they have consumed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::requests::{longest_gap_ms, output_of};
use crate::child_guard::ChildGuard;

/// The times at which one consumer has received each message, by its key and store time.
pub(super) struct Receipts(BTreeMap<(String, i64), Vec<i64>>);

impl Receipts {
    pub(super) fn read(application: &ChildGuard) -> Self {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for line in output_of(application).lines() {
            if let ["consumed", key, stored, now] = line.split(' ').collect::<Vec<_>>()[..]
                && let (Ok(stored_ms), Ok(now_ms)) = (stored.parse(), now.parse())
            {
                all.entry((key.to_owned(), stored_ms)).or_default().push(now_ms);
            }
        }
        Self(all)
    }

    pub(super) fn first_missing<'a>(&self, keys: &[&'a str]) -> Option<&'a str> {
        let received: BTreeSet<_> = self.0.keys().map(|(key, _)| key.as_str()).collect();
        keys.iter().copied().find(|key| !received.contains(key))
    }

    /// How long a message that was stored in `period` has waited in its queue.
    pub(super) fn longest_wait_ms(&self, period: &Range<i64>) -> i64 {
        let stored = self.0.iter().filter(|((_, stored_ms), _)| period.contains(stored_ms));
        stored.map(|((_, stored_ms), times)| times[0] - stored_ms).max().unwrap_or(0)
    }

    /// The longest part of `period` without a new message from any queue.
    pub(super) fn longest_gap_ms(&self, period: &Range<i64>) -> i64 {
        longest_gap_ms(self.0.values().map(|times| times[0]), period)
    }

    pub(super) fn duplicates_since(&self, start_ms: i64) -> usize {
        self.0.values().flat_map(|times| &times[1..]).filter(|at_ms| **at_ms >= start_ms).count()
    }
}
