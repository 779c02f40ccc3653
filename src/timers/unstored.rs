//! Prevents a cancel or reschedule from missing a message that is not stored yet.

use std::collections::HashSet;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;

use super::Operation;
use super::{TimerError, TimerService};
use crate::clock::since_boot;
use crate::store::{KeyChange, KeyRequest};
use crate::store::{TimerId, unique_key_hash};
use crate::util::slowdown::RequestTimeout;

/// How long a request waits for a slow disk.
const WRITE_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(600);

/// The ids and key hashes of messages that are still being committed, checked or written.
pub(super) struct Unstored(HashSet<u64>);

impl Unstored {
    pub(super) fn contains(&self, key: &[u8], id: Option<TimerId>) -> bool {
        self.0.contains(&unique_key_hash(key)) || id.is_some_and(|id| self.0.contains(&id.0))
    }

    pub(super) fn extend(&mut self, ids_and_hashes: HashSet<u64>) {
        self.0.extend(ids_and_hashes);
    }

    pub(super) fn check_empty(&self) -> Result<(), TimerError> {
        if self.0.is_empty() { Ok(()) } else { Err(TimerError::CommitPending) }
    }
}

impl TimerService {
    /// Records the change for the proxies that this standby responds for, because they may have
    /// unjournaled messages. The records are queued at once; the future waits briefly for the
    /// brokers.
    pub(crate) fn record_for_replaced_proxies<F: Fn() -> Vec<KeyRequest>>(
        &self,
        operation: Operation,
        requests: F,
    ) -> impl Future<Output = ()> + use<F> {
        let change = |request| KeyChange { request, new_due_ms: operation.new_due_ms() };
        let recorded = self.store.record_changes(&|| requests().into_iter().map(change).collect());
        OptionFuture::from(recorded).map(drop)
    }

    /// Records a change of these keys, so that sends now in flight are rejected on arrival.
    pub(crate) fn record_changes(&self, key_hashes: &[u64]) {
        self.recent_changes.record(key_hashes, since_boot());
    }

    /// Call this before the lookup of every change. It checks the stages of a send in order, so it
    /// cannot miss a message that advances meanwhile.
    pub(super) async fn prepare_change(
        &self,
        key_hashes: Vec<u64>,
        ids: &[Option<TimerId>],
    ) -> Unstored {
        self.record_changes(&key_hashes);
        let committing = self.commits.wait(&key_hashes).await;
        let mut ids_and_hashes = key_hashes;
        ids_and_hashes.extend(ids.iter().flatten().map(|id| id.0));
        let mut unstored = self.store.wait_for_holds(ids_and_hashes, WRITE_TIMEOUT.get()).await;
        unstored.extend(committing);
        Unstored(unstored)
    }

    /// Like [`Self::prepare_change`], for one key or id. Fails if a message is not stored yet.
    pub(super) async fn prepare_change_of(
        &self,
        key: &[u8],
        id: Option<TimerId>,
    ) -> Result<(), TimerError> {
        self.prepare_change(vec![unique_key_hash(key)], &[id]).await.check_empty()
    }

    /// Like [`Self::prepare_change_of`], for a lookup. Waits only for holds that are being written,
    /// because sends at earlier stages have not been acknowledged.
    pub(super) async fn prepare_lookup(
        &self,
        key: &[u8],
        id: Option<TimerId>,
    ) -> Result<(), TimerError> {
        let mut ids_and_hashes = vec![unique_key_hash(key)];
        ids_and_hashes.extend(id.map(|id| id.0));
        Unstored(self.store.wait_for_holds(ids_and_hashes, WRITE_TIMEOUT.get()).await).check_empty()
    }
}
