//! The view of the store that serves every request of a user.

use std::collections::{BTreeSet, HashSet};

use crate::store::handle::Store;
use crate::store::query::history::HistoryMatches;
use crate::store::{
    BulkQuery, DueHistogram, Found, Held, HistoryQuery, HistoryRecord, KeyQuery, LookupError,
    LookupHashes, Lsn, OnCorrupt, TimerId,
};

/// Reads the messages that this proxy responds for, which differ from its records during a takeover.
///
/// Each read first loads its matches from the queues that this proxy has taken over. It then drops
/// the records of superseded queues, which another proxy has taken over. If a load fails or is
/// unfinished, the read goes on, and the journal's scope marks the response as incomplete.
#[derive(Debug, Clone, Copy)]
pub struct CurrentView<'a> {
    pub(in crate::store) store: &'a Store,
}

impl Store {
    /// The view for a user's request.
    pub fn current(&self) -> CurrentView<'_> {
        CurrentView { store: self }
    }
}

impl CurrentView<'_> {
    /// Returns up to `limit` messages that have `key` as their unique key or as one of their keys,
    /// in order of acceptance. Like [`Self::find_with_body`], it may return recently completed ones.
    pub async fn lookup_key(
        self,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        if !self.find_unreachable(|| LookupHashes::new([], [key])).await.is_empty() {
            return Err(LookupError::Unreachable);
        }
        self.lookup(&KeyQuery::any_key(topic, key), limit).await
    }

    /// Looks up many keys or ids. Returns each message with the positions of those it matches.
    /// Fails if there are more than `limit` matches, including completed ones.
    pub(crate) async fn find_all(
        self,
        query: BulkQuery,
        limit: usize,
        on_corrupt: OnCorrupt,
    ) -> Result<Vec<(BTreeSet<usize>, Found)>, LookupError> {
        self.load_matches(|| query.lookup_hashes()).await;
        let mut found = self.store.raw().find_all(query, limit, on_corrupt).await?;
        found.retain(|(_, it)| self.includes(&it.held));
        Ok(found)
    }

    /// Like [`Self::find_all`], but a copy does not match the id of its original.
    pub(crate) async fn find_local_ids(
        self,
        ids: BTreeSet<TimerId>,
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        let query = BulkQuery::ids(ids.iter().copied());
        let found = self.find_all(query, limit, OnCorrupt::Fail).await?;
        Ok(found.into_iter().map(|(_, it)| it).filter(|it| ids.contains(&it.held.id)).collect())
    }

    /// Looks up a message by its id in this store. It may return a recently completed message,
    /// because only the current owner knows whether it is still pending. Requires a runtime with
    /// timers enabled.
    pub async fn find_with_body(self, id: TimerId) -> Result<Option<Held>, LookupError> {
        Ok(self.find_record(id).await?.map(|(_, held)| held))
    }

    /// Like [`Self::find_with_body`], with the position of the message's latest record.
    pub(crate) async fn find_record(self, id: TimerId) -> Result<Option<(Lsn, Held)>, LookupError> {
        // There is nothing to load, because a message gets this id when it is stored.
        let found = self.store.raw().find_record(id).await?;
        Ok(found.filter(|(_, held)| self.includes(held)))
    }

    /// Returns up to `limit` matching history records, most recently completed first.
    pub async fn query_history(
        self,
        query: HistoryQuery,
        limit: usize,
    ) -> Result<Vec<HistoryRecord>, LookupError> {
        let found = self.search_history(query, limit).await?;
        match found.gap.filter(|gap| gap.read_error.is_some()) {
            Some(gap) => Err(LookupError::Io(gap.to_string())),
            None => Ok(found.records),
        }
    }

    /// Like [`Self::query_history`], but also reports gaps. Use it when the absence of an entry
    /// matters.
    pub(crate) async fn search_history(
        self,
        mut query: HistoryQuery,
        limit: usize,
    ) -> Result<HistoryMatches, LookupError> {
        if let Some(loader) = self.store.history_loader() {
            query.unloaded = loader.find_history(&query).await;
        }
        self.store.shared.finder.query_history(query, limit).await
    }

    /// Calls `read` with the pending counts by topic and due time, and blocks the writer meanwhile.
    /// A superseded queue is left out from the journal's next count of the store.
    pub(crate) fn due_histogram<T>(
        self,
        read: impl FnOnce(&DueHistogram) -> T,
    ) -> Result<T, LookupError> {
        let mut correction = self.store.unloaded_counts();
        for (lane_broker, counts) in &*self.store.shared.superseded_counts.lock() {
            if self.store.is_superseded(lane_broker) {
                correction.get_or_insert_default().subtract(counts);
            }
        }
        let by_topic = &self.store.shared.counts.by_topic;
        let Some(mut all) = correction else {
            return by_topic.read(read).ok_or(LookupError::NotReady);
        };
        by_topic.read(|stored| all.merge(stored)).ok_or(LookupError::NotReady)?;
        Ok(read(&all))
    }

    /// See [`crate::store::Replicator::find_unreachable`].
    pub(crate) async fn find_unreachable(self, names: impl Fn() -> LookupHashes) -> HashSet<u64> {
        match self.store.shared.replicator.as_ref().and_then(|it| it.find_unreachable(&names)) {
            Some(find) => find.await,
            None => HashSet::new(),
        }
    }

    /// Whether an unconfirmed cancel matches. Its message is neither pending nor in the history.
    pub(crate) fn has_unconfirmed_cancel(self, query: impl FnOnce() -> HistoryQuery) -> bool {
        let store = self.store;
        let has_hash = |hash| {
            let brokers = store.shared.withdrawn.brokers_with_unconfirmed(hash);
            brokers.iter().any(|broker| !store.is_superseded(broker))
        };
        store.unconfirmed_cancels() > 0 && query().hashes().into_iter().any(has_hash)
    }

    /// See [`crate::store::Replicator::load_matches`].
    pub(super) async fn load_matches(self, names: impl Fn() -> LookupHashes) {
        let replicator = self.store.shared.replicator.as_ref();
        if let Some(load) = replicator.and_then(|it| it.load_matches(&names)) {
            load.await;
        }
    }

    /// False for a record of a superseded queue.
    pub(super) fn includes(self, held: &Held) -> bool {
        !self.store.is_superseded(&held.hold.lane.broker)
    }

    pub(super) fn without_superseded(self, mut records: Vec<Found>) -> Vec<Found> {
        records.retain(|it| self.includes(&it.held));
        records
    }
}
