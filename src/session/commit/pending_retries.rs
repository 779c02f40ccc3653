//! The commits that are being retried. Once any request completes a transaction, its other retries
//! stop: a broker delivers a message once for every commit that it gets.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::saved_commit::{Progress, SavedCommit};
use super::{Commit, TransactionKey, is_check_back};
use crate::domain::unfinished::{Unfinished, Work};
use crate::remoting::command::Command;
use crate::session::request_parts::ext_number;
use crate::timers::{PendingCommit, PendingCommits};

const MAX_OPEN_COMMITS: usize = 100_000;
/// Keeps the file below the size limit of state files.
const MAX_SAVED_BYTES: usize = 128 << 20;
/// The minimum size charged per commit, so that the byte limit also bounds the number of commits.
const MIN_COST_BYTES: usize = MAX_SAVED_BYTES / MAX_OPEN_COMMITS;

/// The half message's offset; `None` for a check-back response, which may mean any earlier offset.
/// Each retry is identified by its own allocation.
type RetryToken = Arc<Option<u64>>;

struct Retry {
    token: RetryToken,
    saved: Arc<SavedCommit>,
    /// Cancels of the message wait until it is held.
    pending: Option<PendingCommit>,
    /// Tells transactions with one key apart. Unknown until the half message has been fetched.
    identity: Option<u64>,
    /// Why the last retry of this process has failed.
    failure: Option<String>,
}

type Entries = HashMap<TransactionKey, Vec<Retry>>;

pub(super) struct OpenCommits {
    entries: Mutex<Entries>,
    /// Incremented on each change to `entries`, while that is locked.
    version: AtomicU64,
    changed: Notify,
    is_expected: AtomicBool,
    /// One permit per byte of `MAX_SAVED_BYTES`.
    capacity: Arc<Semaphore>,
    pending: Arc<PendingCommits>,
    gauge: Gauge,
}

/// One retry's registration, removed on drop.
pub(super) struct OpenCommit {
    registry: Arc<OpenCommits>,
    key: TransactionKey,
    entry: RetryToken,
    is_suspended: bool,
    _permit: OwnedSemaphorePermit,
}

impl OpenCommits {
    pub(super) fn new(pending: Arc<PendingCommits>, gauge: Gauge) -> Self {
        Self {
            entries: Mutex::default(),
            version: AtomicU64::new(0),
            changed: Notify::new(),
            is_expected: AtomicBool::new(false),
            capacity: Arc::new(Semaphore::new(MAX_SAVED_BYTES)),
            pending,
            gauge,
        }
    }

    /// Whether this transaction has an open retry that has reached at least `progress`.
    pub(super) fn has_retry(
        &self,
        key: &TransactionKey,
        identity: u64,
        progress: Progress,
    ) -> bool {
        let is_same = |it: &Retry| it.identity == Some(identity) && it.saved.progress >= progress;
        self.entries.lock().get(key).is_some_and(|retries| retries.iter().any(is_same))
    }

    /// `None` if too many are open.
    pub(super) fn insert(
        self: &Arc<Self>,
        key: &TransactionKey,
        request: &Command,
        saved: SavedCommit,
        pending: Option<PendingCommit>,
        identity: Option<u64>,
    ) -> Option<OpenCommit> {
        let cost = u32::try_from(saved.saved_len().max(MIN_COST_BYTES)).ok()?;
        let _permit = Arc::clone(&self.capacity).try_acquire_many_owned(cost).ok()?;
        let entry = Arc::new(offset_of(request));
        let token = Arc::clone(&entry);
        let retry = Retry { token, saved: Arc::new(saved), pending, identity, failure: None };
        self.push(&mut self.entries.lock(), key, retry);
        let registry = Arc::clone(self);
        Some(OpenCommit { registry, key: key.clone(), entry, is_suspended: false, _permit })
    }

    fn push(&self, all: &mut Entries, key: &TransactionKey, retry: Retry) {
        all.entry(key.clone()).or_default().push(retry);
        self.record_change(all);
    }

    /// Reports that this proxy handles delayed transactions. The first call counts as a change.
    pub(super) fn expect_commits(&self) {
        if !self.is_expected.swap(true, Ordering::Relaxed) {
            self.changed.notify_one();
        }
    }

    /// Waits for a change since the last call. Only one task may wait.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    /// The version and its commits.
    pub(super) fn snapshot(&self) -> (u64, Vec<Arc<SavedCommit>>) {
        let all = self.entries.lock();
        (self.version(), all.values().flatten().map(|retry| Arc::clone(&retry.saved)).collect())
    }

    /// The commits are blocked once a retry of each has failed.
    pub(super) fn unfinished(&self) -> Option<Unfinished> {
        let all = self.entries.lock();
        let mut retries = all.values().flatten();
        let first = retries.next()?;
        let has_untried = retries.any(|it| it.failure.is_none());
        let cause = if has_untried { None } else { first.failure.clone() };
        Some(Unfinished::new(Work::Commits).blocked_by(cause))
    }

    pub(super) fn keys(&self) -> Vec<TransactionKey> {
        self.entries.lock().keys().cloned().collect()
    }

    fn record_change(&self, all: &Entries) {
        self.pending.set_open_count(all.len());
        self.gauge.set(all.len().try_into().unwrap_or(i64::MAX));
        self.version.fetch_add(1, Ordering::Relaxed);
        self.changed.notify_one();
    }

    /// Stops the retries of the transaction that `request` has completed. A message object that is
    /// sent twice makes two transactions with one key and different offsets.
    pub(super) fn resolve(&self, key: &TransactionKey, request: &Command, identity: Option<u64>) {
        let differ = |a: Option<u64>, b| a.zip(b).is_some_and(|(a, b)| a != b);
        let is_other =
            |it: &Retry| differ(*it.token, offset_of(request)) || differ(it.identity, identity);
        self.retain(&mut self.entries.lock(), key, is_other);
    }

    /// Returns the retries that it has removed.
    fn retain(
        &self,
        all: &mut Entries,
        key: &TransactionKey,
        keep: impl Fn(&Retry) -> bool,
    ) -> Vec<Retry> {
        let Some(entries) = all.get_mut(key) else { return Vec::new() };
        let removed: Vec<_> = entries.extract_if(.., |retry| !keep(retry)).collect();
        if entries.is_empty() {
            all.remove(key);
        }
        if !removed.is_empty() {
            self.record_change(all);
        }
        removed
    }
}

impl OpenCommit {
    /// Records the progress of a failed attempt. Once the message is held, cancels no longer wait.
    pub(super) fn record_progress(&self, commit: &mut Commit, failure: &str) {
        let progress = commit.progress();
        let mut all = self.registry.entries.lock();
        let mut retries = all.get_mut(&self.key).into_iter().flatten();
        let Some(retry) = retries.find(|it| Arc::ptr_eq(&it.token, &self.entry)) else { return };
        retry.identity = commit.identity;
        retry.failure = Some(failure.to_owned());
        let pending = retry.pending.take().map(|it| it.with_keys_of(commit.all_keys.take()));
        let pending = pending.or(commit.all_keys.take());
        retry.pending = if commit.needs_rollback { None } else { pending };
        if retry.saved.progress != progress {
            Arc::make_mut(&mut retry.saved).progress = progress;
            self.registry.record_change(&all);
        }
    }

    /// Ends the retries of this run, but leaves the commit open for the next.
    pub(super) fn suspend(mut self) {
        self.is_suspended = true;
    }

    /// Registers the retry under its broker's new name, unless it is resolved.
    pub(super) fn move_to(&mut self, key: &TransactionKey) {
        // One lock throughout, so that no snapshot misses the commit.
        let mut all = self.registry.entries.lock();
        for retry in self.remove_from(&mut all) {
            self.registry.push(&mut all, key, retry);
        }
        self.key = key.clone();
    }

    fn remove_from(&self, all: &mut Entries) -> Vec<Retry> {
        self.registry.retain(all, &self.key, |retry| !Arc::ptr_eq(&retry.token, &self.entry))
    }

    /// Whether another request has completed the transaction.
    pub(super) fn is_resolved(&self) -> bool {
        Arc::strong_count(&self.entry) == 1
    }
}

impl Drop for OpenCommit {
    fn drop(&mut self) {
        if !self.is_suspended {
            self.remove_from(&mut self.registry.entries.lock());
        }
    }
}

fn offset_of(request: &Command) -> Option<u64> {
    if is_check_back(request) {
        return None;
    }
    ext_number(request, "commitLogOffset")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completing_a_transaction_stops_its_retries_and_no_others() {
        let request = |offset, check_back| {
            let ext = [("commitLogOffset", offset), ("fromTransactionCheck", check_back)];
            Command::request(37, &ext, Default::default())
        };
        let pending = Arc::new(PendingCommits::new(None));
        let all = Arc::new(OpenCommits::new(Arc::clone(&pending), Gauge::default()));
        let key = ("a".into(), "A1".into());
        let open = [("1", "false"), ("2", "false"), ("3", "true")].map(|(offset, check_back)| {
            all.insert(&key, &request(offset, check_back), SavedCommit::default(), None, None)
                .unwrap()
        });
        all.resolve(&key, &request("1", "false"), None);
        assert_eq!(open.each_ref().map(OpenCommit::is_resolved), [true, false, true]);
        assert_eq!((pending.open_count(), all.gauge.get()), (1, 1));
        drop(open);
        assert_eq!((pending.open_count(), all.gauge.get(), all.keys()), (0, 0, Vec::new()));
    }
}
