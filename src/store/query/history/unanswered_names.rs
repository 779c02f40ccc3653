//! The names of the messages that were withdrawn after an unanswered delivery attempt. The broker
//! may still store such a message, although its name has no pending record any more.

use std::num::NonZeroUsize;

use lru::LruCache;

use crate::clock::EpochMs;
use crate::sync::Mutex;

/// How long a broker is assumed to be able to store an attempt that it has not answered.
const RETENTION_MS: i64 = 600_000;
/// About 12 MiB. A message has two hashes for each of its keys.
const MAX_HASHES: NonZeroUsize = NonZeroUsize::new(1 << 18).unwrap();

#[derive(Default)]
pub(super) struct UnansweredNames(Mutex<Option<Entries>>);

struct Entries {
    /// The completion time by key hash.
    completed_ms: LruCache<u64, EpochMs>,
    /// The latest completion time of the entries that have been evicted.
    evicted_ms: EpochMs,
}

impl UnansweredNames {
    pub(super) fn insert(&self, key_hashes: &[u64], at_ms: EpochMs) {
        let mut entries = self.0.lock();
        let entries = entries.get_or_insert_with(|| Entries {
            completed_ms: LruCache::new(MAX_HASHES),
            evicted_ms: EpochMs::MIN,
        });
        for hash in key_hashes {
            let latest_ms = entries.completed_ms.pop(hash).map_or(at_ms, |ms| ms.max(at_ms));
            if let Some((_, evicted_ms)) = entries.completed_ms.push(*hash, latest_ms) {
                entries.evicted_ms = entries.evicted_ms.max(evicted_ms);
            }
        }
    }

    pub(super) fn may_contain(&self, key_hash: u64, now_ms: EpochMs) -> bool {
        self.0.lock().as_ref().is_some_and(|entries| {
            let at_ms = entries.completed_ms.peek(&key_hash).unwrap_or(&entries.evicted_ms);
            at_ms.saturating_add(RETENTION_MS) > now_ms
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_kept_for_the_retention_even_if_it_is_evicted() {
        let names = UnansweredNames::default();
        names.insert(&[0], 5);
        assert_eq!([0, 1].map(|hash| names.may_contain(hash, 6)), [true, false]);
        names.insert(&Vec::from_iter(1..=MAX_HASHES.get() as u64), 9);
        assert!(names.may_contain(0, 4 + RETENTION_MS));
        assert_eq!([0, 1].map(|hash| names.may_contain(hash, 5 + RETENTION_MS)), [false, true]);
    }
}
