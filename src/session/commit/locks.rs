//! Serializes the requests of one transaction, so that each sees what the previous one held.

use std::sync::Arc;

use dashmap::DashMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::TransactionKey;

#[derive(Default)]
pub(super) struct TransactionLocks(DashMap<TransactionKey, Arc<Semaphore>>);

pub(super) struct TransactionGuard<'a> {
    locks: &'a TransactionLocks,
    key: TransactionKey,
    permit: Option<OwnedSemaphorePermit>,
}

impl TransactionLocks {
    pub(super) async fn acquire(&self, key: TransactionKey) -> TransactionGuard<'_> {
        let semaphore =
            Arc::clone(&self.0.entry(key.clone()).or_insert_with(|| Arc::new(Semaphore::new(1))));
        // The semaphore is never closed.
        TransactionGuard { locks: self, key, permit: semaphore.acquire_owned().await.ok() }
    }
}

impl Drop for TransactionGuard<'_> {
    fn drop(&mut self) {
        drop(self.permit.take());
        self.locks.0.remove_if(&self.key, |_, semaphore| Arc::strong_count(semaphore) == 1);
    }
}
