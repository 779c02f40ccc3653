//! A cache of relayed half messages, whose commits can be relayed without fetching them first.
//!
//! A replaced broker reuses offsets. So an entry includes the message's unique key, and is valid
//! only while the connection on which the broker acknowledged it is open. A miss costs one fetch.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::sync::{Arc, Weak};

use crate::sync::{Mutex, MutexGuard};

/// Entries in each of the two generations. Most commits follow within milliseconds.
const GENERATION_SIZE: usize = 100_000;

/// Lives as long as one connection to a broker.
#[derive(Debug, Default)]
pub(crate) struct ConnectionToken(Arc<()>);

/// The hash of a unique key.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct KeyHash(u64);

#[derive(Default)]
pub(crate) struct RelayedHalfCache {
    /// The current generation, then the previous one.
    generations: Mutex<[HashMap<u64, Weak<()>>; 2]>,
    hasher: RandomState,
}

impl RelayedHalfCache {
    pub(crate) fn hash(&self, unique_key: &[u8]) -> KeyHash {
        KeyHash(self.hasher.hash_one(unique_key))
    }

    pub(crate) fn insert(&self, broker: &str, offset: u64, key: KeyHash, token: &ConnectionToken) {
        let id = self.hasher.hash_one((broker, offset, key));
        let [current, previous] = &mut *self.lock();
        if current.len() >= GENERATION_SIZE {
            *previous = mem::take(current);
        }
        current.insert(id, Arc::downgrade(&token.0));
    }

    /// Removes an entry, and returns whether it was valid.
    pub(super) fn take(&self, broker: &str, offset: u64, unique_key: &[u8]) -> bool {
        let id = self.hasher.hash_one((broker, offset, self.hash(unique_key)));
        let token = self.lock().iter_mut().find_map(|generation| generation.remove(&id));
        token.is_some_and(|token| token.strong_count() > 0)
    }

    fn lock(&self) -> MutexGuard<'_, [HashMap<u64, Weak<()>>; 2]> {
        self.generations.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hit_needs_the_same_broker_offset_key_and_an_open_connection() {
        let (cache, token) = (RelayedHalfCache::default(), ConnectionToken::default());
        let last = 2 * GENERATION_SIZE as u64;
        (0..=last).for_each(|offset| cache.insert("a", offset, cache.hash(b"K"), &token));
        assert!(!cache.take("a", 0, b"K"), "evicted");
        assert!(!cache.take("b", last, b"K") && !cache.take("a", last, b"other"));
        assert!(cache.take("a", last, b"K") && cache.take("a", last - 1, b"K"));
        drop(token);
        assert!(!cache.take("a", last - 2, b"K"));
    }
}
