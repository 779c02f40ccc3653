//! A cache of relayed half messages, whose commits can be relayed without fetching them first.
//!
//! A replaced broker reuses offsets. So an entry includes the message's unique key, and is valid
//! only while the connection on which the broker acknowledged it is open. A miss costs one fetch.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Weak};

use lru::LruCache;
use parking_lot::Mutex;

/// Most commits follow within milliseconds.
const MAX_ENTRIES: usize = 100_000;

/// Lives as long as one connection to a broker.
#[derive(Debug, Default)]
pub(crate) struct ConnectionToken(Arc<()>);

/// The hash of a unique key.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct KeyHash(u64);

pub(crate) struct RelayedHalfCache {
    entries: Mutex<LruCache<u64, Weak<()>>>,
    hasher: RandomState,
}

impl Default for RelayedHalfCache {
    fn default() -> Self {
        // A bounded cache would allocate its whole table now.
        Self { entries: Mutex::new(LruCache::unbounded()), hasher: RandomState::new() }
    }
}

impl RelayedHalfCache {
    pub(crate) fn hash(&self, unique_key: &[u8]) -> KeyHash {
        KeyHash(self.hasher.hash_one(unique_key))
    }

    pub(crate) fn insert(&self, broker: &str, offset: u64, key: KeyHash, token: &ConnectionToken) {
        let id = self.hasher.hash_one((broker, offset, key));
        let mut entries = self.entries.lock();
        entries.put(id, Arc::downgrade(&token.0));
        if entries.len() > MAX_ENTRIES {
            entries.pop_lru();
        }
    }

    /// Removes an entry, and returns whether it was valid.
    pub(super) fn take(&self, broker: &str, offset: u64, unique_key: &[u8]) -> bool {
        let id = self.hasher.hash_one((broker, offset, self.hash(unique_key)));
        self.entries.lock().pop(&id).is_some_and(|token| token.strong_count() > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hit_needs_the_same_broker_offset_key_and_an_open_connection() {
        let (cache, token) = (RelayedHalfCache::default(), ConnectionToken::default());
        let last = MAX_ENTRIES as u64;
        (0..=last).for_each(|offset| cache.insert("a", offset, cache.hash(b"K"), &token));
        assert!(!cache.take("a", 0, b"K"), "evicted");
        assert!(!cache.take("b", last, b"K") && !cache.take("a", last, b"other"));
        assert!(cache.take("a", last, b"K") && cache.take("a", last - 1, b"K"));
        drop(token);
        assert!(!cache.take("a", last - 2, b"K"));
    }
}
