//! Tracks the keys of transactions that are committed but not held yet. Commits are one-way, so a
//! cancel can overtake one; the cancel must then wait instead of reporting "not found".

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::sync::{Mutex, MutexGuard};

/// The capacity, in keys, of each of the two generations of half messages.
const GENERATION_KEYS: usize = 100_000;
const COMMIT_TIMEOUT: Duration = Duration::from_millis(600);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(crate) struct PendingCommits {
    state: Mutex<State>,
    hasher: RandomState,
}

/// All keys are hashed.
#[derive(Default)]
struct State {
    /// The keys of recent half messages by unique key: the current generation, then the previous.
    half_messages: [HashMap<u64, Arc<[u64]>>; 2],
    current_keys: usize,
    /// The number of pending commits with each key.
    pending: HashMap<u64, usize>,
}

/// Keeps a commit pending until it is dropped.
pub(crate) struct PendingCommit(Arc<PendingCommits>, Arc<[u64]>);

impl PendingCommits {
    /// Remembers the keys of a delayed half message, because its commit names only the unique key.
    pub(crate) fn record_half_message(&self, unique_key: &[u8], keys: &[u8]) {
        let all_keys = keys.split(|byte| *byte == b' ').chain([unique_key]);
        let (keys, mut state): (Arc<[_]>, _) =
            (all_keys.map(|it| self.hasher.hash_one(it)).collect(), self.lock());
        if state.current_keys >= GENERATION_KEYS {
            (state.half_messages[1], state.current_keys) =
                (std::mem::take(&mut state.half_messages[0]), 0);
        }
        state.current_keys += keys.len();
        state.half_messages[0].insert(self.hasher.hash_one(unique_key), keys);
    }

    pub(crate) fn begin(self: &Arc<Self>, unique_key: &[u8]) -> PendingCommit {
        let (hash, mut state) = (self.hasher.hash_one(unique_key), self.lock());
        let keys = state
            .half_messages
            .iter()
            .find_map(|it| it.get(&hash).cloned())
            .unwrap_or_else(|| [hash].into());
        keys.iter().for_each(|key| *state.pending.entry(*key).or_default() += 1);
        PendingCommit(Arc::clone(self), keys)
    }

    /// Waits briefly. Returns the positions of the keys that still have a pending commit.
    pub(super) async fn wait(&self, keys: &[&[u8]]) -> Vec<usize> {
        if self.lock().pending.is_empty() {
            return Vec::new();
        }
        let (deadline, mut open): (_, Vec<_>) =
            (Instant::now() + COMMIT_TIMEOUT, (0..keys.len()).collect());
        loop {
            open.retain(|at| self.lock().pending.contains_key(&self.hasher.hash_one(keys[*at])));
            if open.is_empty() || Instant::now() >= deadline {
                return open;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Drop for PendingCommit {
    fn drop(&mut self) {
        let pending = &mut self.0.lock().pending;
        for key in self.1.iter() {
            if let Some(count @ 2..) = pending.remove(key) {
                pending.insert(*key, count - 1);
            }
        }
    }
}
