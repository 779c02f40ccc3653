//! Implements [`JournalStore`] with the real store.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{CancelFilter, JournalStore, LookupFuture, MessageFilter, StoreFuture};
use crate::clock::EpochMs;
use crate::domain::actor::{Actor, Means};
use crate::store::{
    BrokerTotals, BulkQuery, CancelRecord, Changed, Found, Held, HistoryRecord, Hold, HoldError,
    LookupError, Lsn, MessageKey, MessagePage, OnCorrupt, Outcome, Scan, Store, TimerId,
};

const ALL_TIMES: std::ops::Range<EpochMs> = EpochMs::MIN..EpochMs::MAX;

pub(crate) struct StoreAdapter(pub(crate) Store);

impl JournalStore for StoreAdapter {
    fn has_failed(&self) -> bool {
        self.0.poisoned().is_some()
    }

    fn rejection(&self) -> Option<HoldError> {
        self.0.rejection()
    }

    fn can_advance(&self) -> bool {
        self.0.can_advance()
    }

    fn has_room_for(&self, bytes: u64) -> bool {
        self.0.has_room_for(bytes)
    }

    fn recovered_end(&self) -> Option<Lsn> {
        self.0.recovered_end()
    }

    fn wait_ready(&self, deadline: Instant) -> LookupFuture<'_, ()> {
        self.0.wait_ready(deadline).boxed()
    }

    fn sync(&self) -> StoreFuture<'_, ()> {
        self.0.sync().boxed()
    }

    fn submit(&self, hold: Hold) -> BoxFuture<'_, Option<Outcome>> {
        self.0.submit_async(hold).boxed()
    }

    fn scan(&self, scan: Scan) -> LookupFuture<'_, MessagePage> {
        Box::pin(async move { self.0.raw().scan(scan).await?.check_completions() })
    }

    fn check_none_set_aside(&self) -> Result<(), LookupError> {
        self.0.check_none_set_aside(&ALL_TIMES)
    }

    fn find_with_body(&self, id: TimerId) -> LookupFuture<'_, Option<Held>> {
        self.0.raw().find_with_body(id).boxed()
    }

    fn find_by_ids<'a>(&'a self, ids: &'a [TimerId]) -> LookupFuture<'a, Vec<Found>> {
        Box::pin(async move {
            let ids = BulkQuery::ids(ids.iter().copied());
            let records = self.0.raw().find_all(ids, usize::MAX / 2, OnCorrupt::Skip).await?;
            Ok(records.into_iter().map(|(_, found)| found).collect())
        })
    }

    fn has_completed<'a>(&'a self, record: &'a Found) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.0.is_pending(record).await == Ok(false) && !self.0.is_withdrawn(record.held.id)
        })
    }

    fn totals_by_broker(
        &self,
        select: MessageFilter,
    ) -> LookupFuture<'_, BTreeMap<String, BrokerTotals>> {
        self.0.raw().totals_by_broker(select).boxed()
    }

    fn discard(&self, found: &Found, record: HistoryRecord) -> StoreFuture<'_, Changed> {
        self.0.discard(found, record)
    }

    fn discard_all<'a>(
        &'a self,
        completions: &'a [(MessageKey, HistoryRecord)],
    ) -> LookupFuture<'a, Vec<TimerId>> {
        self.0.discard_all(completions).boxed()
    }

    fn reschedule_unjournaled(
        &self,
        id: TimerId,
        due_ms: EpochMs,
    ) -> BoxFuture<'_, anyhow::Result<()>> {
        let actor = Actor::only_means(Means::Takeover);
        Box::pin(async move {
            Ok(self.0.reschedule_with(id, due_ms, false, false, actor).await.map(drop)?)
        })
    }

    fn insert_history(&self, record: &HistoryRecord) {
        self.0.insert_history(record);
    }

    fn flush_history(&self) -> BoxFuture<'_, ()> {
        self.0.flush_history().boxed()
    }

    fn add_cancels(&self, records: Vec<CancelRecord>) -> StoreFuture<'_, ()> {
        self.0.add_cancels(records).boxed()
    }

    fn select_cancels(
        &self,
        keys: Option<Vec<MessageKey>>,
        select: CancelFilter,
    ) -> LookupFuture<'_, Vec<CancelRecord>> {
        self.0.select_cancels(keys, select).boxed()
    }

    fn list_cancels<'a>(
        &'a self,
        lane_broker: &'a str,
        from_ms: EpochMs,
    ) -> LookupFuture<'a, (Vec<CancelRecord>, Option<EpochMs>)> {
        self.0.list_cancels(Some(lane_broker), from_ms).boxed()
    }

    fn pending(&self) -> u64 {
        self.0.pending()
    }

    fn cancel_bytes(&self) -> u64 {
        self.0.cancel_bytes()
    }

    fn resume_cancels<'a>(
        &'a self,
        lane_broker: &'a str,
        last_entry_ms: EpochMs,
    ) -> LookupFuture<'a, usize> {
        self.0.resume_cancels(lane_broker, last_entry_ms).boxed()
    }
}
