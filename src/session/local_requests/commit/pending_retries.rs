//! The commits that are being retried. Once any request completes a transaction, its other retries
//! stop: a broker delivers a message once for every commit that it gets.

use std::collections::HashMap;
use std::sync::Arc;

use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{TransactionKey, is_check_back};
use crate::remoting::command::Command;
use crate::session::local_requests::ext_number;
use crate::sync::{Mutex, MutexGuard};
use crate::timers::PendingCommit;

const MAX_OPEN_COMMITS: usize = 100_000;

/// The half message's offset; `None` for a check-back response, which may mean any earlier offset.
/// Each retry is identified by its own allocation.
type RetryToken = Arc<Option<u64>>;

/// Cancels of the message wait until it is held.
type Retry = (RetryToken, Option<PendingCommit>);

pub(super) struct OpenCommits {
    entries: Mutex<HashMap<TransactionKey, Vec<Retry>>>,
    capacity: Arc<Semaphore>,
    gauge: Gauge,
}

/// One retry's registration, removed on drop.
pub(super) struct OpenCommit {
    registry: Arc<OpenCommits>,
    key: TransactionKey,
    entry: RetryToken,
    _permit: OwnedSemaphorePermit,
}

impl OpenCommits {
    pub(super) fn new(gauge: Gauge) -> Self {
        Self {
            entries: Mutex::default(),
            capacity: Arc::new(Semaphore::new(MAX_OPEN_COMMITS)),
            gauge,
        }
    }

    /// `None` if too many are open.
    pub(super) fn insert(
        self: &Arc<Self>,
        key: &TransactionKey,
        request: &Command,
        pending: Option<PendingCommit>,
    ) -> Option<OpenCommit> {
        let _permit = Arc::clone(&self.capacity).try_acquire_owned().ok()?;
        let entry = Arc::new(offset_of(request));
        self.push(key, (Arc::clone(&entry), pending));
        Some(OpenCommit { registry: Arc::clone(self), key: key.clone(), entry, _permit })
    }

    fn push(&self, key: &TransactionKey, retry: Retry) {
        let first = || {
            self.gauge.inc();
            Vec::new()
        };
        self.lock().entry(key.clone()).or_insert_with(first).push(retry);
    }

    pub(super) fn contains(&self, key: &TransactionKey) -> bool {
        self.lock().contains_key(key)
    }

    /// Stops the retries of the transaction that `request` has completed. A message object that is
    /// sent twice makes two transactions with one key and different offsets.
    pub(super) fn resolve(&self, key: &TransactionKey, request: &Command) {
        self.retain(key, |entry| entry.zip(offset_of(request)).is_some_and(|(a, b)| a != b));
    }

    /// Returns the retries that it has removed.
    fn retain(&self, key: &TransactionKey, keep: impl Fn(&RetryToken) -> bool) -> Vec<Retry> {
        let mut all = self.lock();
        let Some(entries) = all.get_mut(key) else { return Vec::new() };
        let removed = entries.extract_if(.., |(entry, _)| !keep(entry)).collect();
        if entries.is_empty() {
            all.remove(key);
            self.gauge.dec();
        }
        removed
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TransactionKey, Vec<Retry>>> {
        self.entries.lock()
    }
}

impl OpenCommit {
    /// Only the rollback at the broker remains.
    pub(super) fn mark_held(&self) {
        for (entry, pending) in self.registry.lock().get_mut(&self.key).into_iter().flatten() {
            pending.take_if(|_| Arc::ptr_eq(entry, &self.entry));
        }
    }

    /// Registers the retry under its broker's new name, unless it is resolved.
    pub(super) fn move_to(&mut self, key: &TransactionKey) {
        for retry in self.registry.retain(&self.key, |entry| !Arc::ptr_eq(entry, &self.entry)) {
            self.registry.push(key, retry);
        }
        self.key = key.clone();
    }

    /// Whether another request has completed the transaction.
    pub(super) fn is_resolved(&self) -> bool {
        Arc::strong_count(&self.entry) == 1
    }
}

impl Drop for OpenCommit {
    fn drop(&mut self) {
        self.registry.retain(&self.key, |entry| !Arc::ptr_eq(entry, &self.entry));
    }
}

fn offset_of(request: &Command) -> Option<u64> {
    ext_number(request, "commitLogOffset").filter(|_| !is_check_back(request))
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
        let (all, key) = (Arc::new(OpenCommits::new(Gauge::default())), ("a".into(), "A1".into()));
        let open = [("1", "false"), ("2", "false"), ("3", "true")].map(|(offset, check_back)| {
            all.insert(&key, &request(offset, check_back), None).unwrap()
        });
        all.resolve(&key, &request("1", "false"));
        assert_eq!(open.each_ref().map(OpenCommit::is_resolved), [true, false, true]);
        assert_eq!(all.gauge.get(), 1);
        drop(open);
        assert_eq!((all.gauge.get(), all.contains(&key)), (0, false));
    }
}
