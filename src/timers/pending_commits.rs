//! Tracks the keys of transactions that are committed but not held yet. Commits are one-way, so a
//! cancel can overtake one; the cancel must then wait instead of reporting "not found". The same
//! applies to a late send that waits for its check.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use crate::clock::EpochMs;

/// No broker checks back earlier by default.
const EARLIEST_CHECK_BACK: Duration = Duration::from_secs(3);
/// A half message is evicted once the newer ones have this many keys in total.
const MAX_KEYS: usize = 200_000;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(crate) struct PendingCommits {
    state: Mutex<State>,
    /// A commit within this time of its half message needs no search for an earlier commit.
    no_search_period: Duration,
    open_count: AtomicUsize,
}

/// All keys are hashed. The hashes are saved with open commits, so the function must not change.
struct State {
    /// Recent half messages, by unique key.
    half_messages: LruCache<u64, HalfMessage>,
    /// The total number of keys in `half_messages`.
    key_count: usize,
    /// Each key or transaction mark of a pending commit, with that commit's number.
    pending: BTreeSet<(u64, u64)>,
    next_number: u64,
}

struct HalfMessage {
    keys: Arc<[u64]>,
    /// Distinguishes this send from an earlier send of the same message object.
    born_ms: Option<EpochMs>,
    /// Until this time, the commit needs no search for an earlier one. A check-back clears the
    /// field, even at a peer, because the peer must ask this proxy.
    skip_search_until: Option<Instant>,
}

impl State {
    fn has_pending_before(&self, key: u64, number: u64) -> bool {
        self.pending.range((key, 0)..(key, number)).next().is_some()
    }
}

/// Keeps a commit pending until it is dropped.
pub(crate) struct PendingCommit {
    all: Arc<PendingCommits>,
    keys: Arc<[u64]>,
    number: u64,
}

impl PendingCommits {
    /// `lease` is the journal's lease period. After a lease expires, peers stop asking this proxy
    /// about check-backs.
    pub(crate) fn new(lease: Option<Duration>) -> Self {
        let no_search_period = lease.map_or(EARLIEST_CHECK_BACK, |it| it.min(EARLIEST_CHECK_BACK));
        let half_messages = LruCache::unbounded();
        let state = State { half_messages, key_count: 0, pending: BTreeSet::new(), next_number: 0 };
        Self { state: Mutex::new(state), no_search_period, open_count: AtomicUsize::new(0) }
    }

    /// How many transactions have a commit that has failed and is being retried.
    pub(crate) fn open_count(&self) -> usize {
        self.open_count.load(Ordering::Acquire)
    }

    pub(crate) fn set_open_count(&self, count: usize) {
        self.open_count.store(count, Ordering::Release);
    }

    /// Remembers the keys of a delayed half message, because its commit names only the unique key.
    pub(crate) fn record_half_message(
        &self,
        unique_key: &[u8],
        keys: &[u8],
        born_ms: Option<EpochMs>,
    ) {
        let keys = key_hashes(unique_key, keys);
        let mut state = self.state.lock();
        state.key_count += keys.len();
        let skip_search_until = Some(Instant::now() + self.no_search_period);
        let half = HalfMessage { keys, born_ms, skip_search_until };
        let replaced = state.half_messages.put(xxh3_64(unique_key), half);
        state.key_count -= replaced.map_or(0, |half| half.keys.len());
        while let Some(oldest) = state.half_messages.peek_lru().map(|(_, half)| half.keys.len())
            && state.key_count - oldest >= MAX_KEYS
        {
            state.half_messages.pop_lru();
            state.key_count -= oldest;
        }
    }

    pub(crate) fn begin(self: &Arc<Self>, unique_key: &[u8]) -> PendingCommit {
        let hash = xxh3_64(unique_key);
        let keys = self.state.lock().half_messages.peek(&hash).map(|half| Arc::clone(&half.keys));
        self.register(keys.unwrap_or_else(|| [hash].into()))
    }

    /// Like [`Self::begin`], for a message whose keys are known.
    pub(crate) fn begin_with_keys(
        self: &Arc<Self>,
        unique_key: &[u8],
        keys: &[u8],
    ) -> PendingCommit {
        self.register(key_hashes(unique_key, keys))
    }

    /// The hash that identifies a half message in the next two methods, also between proxies.
    pub(crate) fn hash_of(unique_key: &[u8]) -> u64 {
        xxh3_64(unique_key)
    }

    /// Notes that a check-back has reached this proxy or a peer.
    pub(crate) fn record_check_back(&self, key_hash: u64) {
        if let Some(half) = self.state.lock().half_messages.peek_mut(&key_hash) {
            half.skip_search_until = None;
        }
    }

    /// Whether this proxy has just relayed the half message, and no check-back has come.
    pub(crate) fn is_before_check_back(&self, key_hash: u64, born_ms: EpochMs) -> bool {
        let state = self.state.lock();
        let half = state.half_messages.peek(&key_hash).filter(|it| it.born_ms == Some(born_ms));
        let until = half.and_then(|half| half.skip_search_until);
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Makes [`Self::is_being_held`] true for these transaction marks.
    pub(crate) fn begin_hold(self: &Arc<Self>, marks: &[String]) -> PendingCommit {
        self.register(marks.iter().map(|mark| xxh3_64(mark.as_bytes())).collect())
    }

    pub(crate) fn is_being_held(&self, marks: &[String]) -> bool {
        let state = self.state.lock();
        marks.iter().any(|mark| state.has_pending_before(xxh3_64(mark.as_bytes()), u64::MAX))
    }

    /// Like [`Self::begin`], with the hashes of the keys, such as those saved by an earlier run.
    pub(crate) fn register(self: &Arc<Self>, keys: Arc<[u64]>) -> PendingCommit {
        let mut state = self.state.lock();
        let number = state.next_number;
        state.next_number += 1;
        state.pending.extend(keys.iter().map(|key| (*key, number)));
        PendingCommit { all: Arc::clone(self), keys, number }
    }

    /// Waits for commits with these key hashes, and returns the hashes still pending.
    /// Ignores commits that begin after the call, which could block a busy key indefinitely.
    pub(crate) async fn wait(&self, hashes: &[u64], max_wait: Duration) -> Vec<u64> {
        if self.state.lock().pending.is_empty() {
            return Vec::new();
        }
        let end = self.state.lock().next_number;
        let deadline = Instant::now() + max_wait;
        let mut open = hashes.to_vec();
        loop {
            open.retain(|hash| self.state.lock().has_pending_before(*hash, end));
            if open.is_empty() || Instant::now() >= deadline {
                return open;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn key_hashes(unique_key: &[u8], keys: &[u8]) -> Arc<[u64]> {
    keys.split(|byte| *byte == b' ').chain([unique_key]).map(xxh3_64).collect()
}

impl PendingCommit {
    /// Replaces the keys with those of a later guard for the same commit. A cancel that already
    /// waits for the commit keeps waiting.
    pub(crate) fn with_keys_of(mut self, later: Option<Self>) -> Self {
        if let Some(later) = &later {
            let pending = &mut self.all.state.lock().pending;
            for key in std::mem::replace(&mut self.keys, Arc::clone(&later.keys)).iter() {
                pending.remove(&(*key, self.number));
            }
            pending.extend(self.keys.iter().map(|key| (*key, self.number)));
        }
        self
    }

    /// The hash of the unique key is the last.
    pub(crate) fn key_hashes(&self) -> &[u64] {
        &self.keys
    }
}

impl Drop for PendingCommit {
    fn drop(&mut self) {
        let pending = &mut self.all.state.lock().pending;
        for key in self.keys.iter() {
            pending.remove(&(*key, self.number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cancel_waits_only_for_earlier_commits() {
        let commits = Arc::new(PendingCommits::new(None));
        let earlier = commits.begin_with_keys(b"A1", b"shared");
        let keys = [PendingCommits::hash_of(b"shared")];
        let replace = async {
            let later = commits.begin_with_keys(b"A2", b"shared");
            drop(earlier);
            later
        };
        let (open, _later) =
            tokio::join!(biased; commits.wait(&keys, Duration::from_millis(600)), replace);
        assert!(open.is_empty());
        assert_eq!(commits.wait(&keys, Duration::from_millis(600)).await, keys);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancel_keeps_waiting_for_a_commit_whose_keys_become_known() {
        let commits = Arc::new(PendingCommits::new(None));
        let first = commits.begin(b"A1");
        let keys = [PendingCommits::hash_of(b"A1")];
        let fetch = async { first.with_keys_of(Some(commits.begin_with_keys(b"A1", b"order"))) };
        let (open, guard) =
            tokio::join!(biased; commits.wait(&keys, Duration::from_secs(1)), fetch);
        assert_eq!(open, keys);
        drop(guard);
        assert!(commits.state.lock().pending.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_recent_half_message_of_this_proxy_precedes_every_check_back() {
        let commits = PendingCommits::new(None);
        let hashes = [b"A1", b"A2", b"A3"].map(|key| PendingCommits::hash_of(key));
        commits.record_half_message(b"A1", b"", Some(5));
        commits.record_half_message(b"A2", b"", Some(5));
        commits.record_check_back(hashes[1]);
        assert_eq!(hashes.map(|it| commits.is_before_check_back(it, 5)), [true, false, false]);
        assert!(!commits.is_before_check_back(hashes[0], 4));
        tokio::time::advance(EARLIEST_CHECK_BACK).await;
        assert!(!commits.is_before_check_back(hashes[0], 5));
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_searched_for_once_a_standby_may_have_taken_over() {
        let lease = Duration::from_secs(1);
        let commits = PendingCommits::new(Some(lease));
        commits.record_half_message(b"A1", b"", Some(5));
        assert!(commits.is_before_check_back(PendingCommits::hash_of(b"A1"), 5));
        tokio::time::advance(lease).await;
        assert!(!commits.is_before_check_back(PendingCommits::hash_of(b"A1"), 5));
    }

    #[tokio::test(start_paused = true)]
    async fn the_keys_of_a_half_message_are_known_until_enough_others_follow() {
        let commits = Arc::new(PendingCommits::new(None));
        let record =
            |number: usize| commits.record_half_message(&number.to_le_bytes(), b"other", None);
        commits.record_half_message(b"A1", b"order-1", None);
        (1..MAX_KEYS / 2).for_each(record);
        let commit = commits.begin(b"A1");
        record(0);
        let [order, a1, a2] = ["order-1", "A1", "A2"].map(|key| xxh3_64(key.as_bytes()));
        assert_eq!(commits.wait(&[order, a1, a2], Duration::from_millis(600)).await, [order, a1]);
        drop(commit);
        let _commit = commits.begin(b"A1");
        assert_eq!(commits.wait(&[order, a1], Duration::from_millis(600)).await, [a1]);
    }
}
