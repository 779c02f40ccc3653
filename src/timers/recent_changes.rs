//! Records the time of the last cancel or reschedule for each key, even if it found no message. A
//! send that was in flight at that time has missed the change, and is rejected.

use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;

/// About 6 MiB.
const MAX_KEYS: usize = 100_000;

/// Times are on the [`crate::clock::since_boot`] clock. A restart closes the connections in which
/// sends could be waiting, so nothing is saved.
pub(crate) struct RecentChanges(Mutex<State>);

struct State {
    by_key_hash: LruCache<u64, Duration>,
    /// The latest time among the evicted entries. Any key may have had a change until then.
    forgotten_until: Option<Duration>,
}

impl Default for RecentChanges {
    fn default() -> Self {
        Self(Mutex::new(State { by_key_hash: LruCache::unbounded(), forgotten_until: None }))
    }
}

impl RecentChanges {
    pub(crate) fn record(&self, key_hashes: impl IntoIterator<Item = u64>, now: Duration) {
        for hash in key_hashes {
            let mut state = self.0.lock();
            let latest = state.by_key_hash.get_or_insert_mut(hash, || now);
            *latest = now.max(*latest);
            if state.by_key_hash.len() > MAX_KEYS {
                let oldest = state.by_key_hash.pop_lru().map(|(_, time)| time);
                state.forgotten_until = state.forgotten_until.max(oldest);
            }
        }
    }

    /// Whether a request may have named one of these keys at `since` or later.
    pub(crate) fn may_include(&self, key_hashes: &[u64], since: Duration) -> bool {
        let state = self.0.lock();
        let times = key_hashes.iter().filter_map(|hash| state.by_key_hash.peek(hash));
        times.chain(&state.forgotten_until).any(|time| *time >= since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_forgotten_change_counts_for_every_key() {
        let changes = RecentChanges::default();
        changes.record([1], 5 * SECOND);
        assert!(changes.may_include(&[0, 1], 5 * SECOND));
        assert!(!changes.may_include(&[0, 1], 6 * SECOND));
        assert!(!changes.may_include(&[0], Duration::ZERO));

        let others: Vec<_> = (2..).take(MAX_KEYS).collect();
        changes.record(others, 9 * SECOND);
        assert!(changes.may_include(&[0], 5 * SECOND));
        assert!(!changes.may_include(&[0, 1], 6 * SECOND));
    }
}
