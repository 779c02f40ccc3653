//! Serializes the requests of one transaction, so that each sees what the previous one held.

use std::sync::Arc;

use dashmap::DashMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::TransactionKey;

#[derive(Default)]
pub(super) struct Locks(DashMap<TransactionKey, Arc<Semaphore>>);

pub(super) struct Guard<'a> {
    locks: &'a Locks,
    key: TransactionKey,
    permit: Option<OwnedSemaphorePermit>,
}

impl Locks {
    pub(super) async fn acquire(&self, key: TransactionKey) -> Guard<'_> {
        let semaphore =
            Arc::clone(&self.0.entry(key.clone()).or_insert_with(|| Arc::new(Semaphore::new(1))));
        // The semaphore is never closed.
        Guard { locks: self, key, permit: semaphore.acquire_owned().await.ok() }
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        drop(self.permit.take());
        self.locks.0.remove_if(&self.key, |_, semaphore| Arc::strong_count(semaphore) == 1);
    }
}
