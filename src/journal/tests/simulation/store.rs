//! A store in memory. Like the real one, it writes in the order of the requests, and a crash loses
//! those that it has not synced. It reports a hold to the journal before the sync.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::files::{Directory, MemoryDisk};
use super::ledger::index_of;
use super::world::Defect;
use crate::clock::EpochMs;
use crate::journal::copies::MAX_PAGE_MESSAGES;
use crate::journal::host::{CancelFilter, JournalStore, LookupFuture, MessageFilter, StoreFuture};
use crate::store::{
    BrokerTotals, CancelCause, CancelFallback, CancelRecord, Changed, Completion, Found, Held,
    HistoryRecord, Hold, HoldCallback, HoldError, Identity, LookupError, LookupHashes, Lsn,
    MessageKey, MessagePage, Outcome, PageOrder, Replicated, Replicator, Scan, StoredRecord,
    TimerId,
};

pub(super) const RECORD_BYTES: u64 = 256;
/// Small, so that most listings have several pages.
const PAGE_MESSAGES: usize = 5;

enum Write {
    Hold(Box<Hold>, HoldCallback),
    Other(Box<dyn FnOnce() + Send>),
}

/// Writes the requests, syncs, and only then changes the directory.
async fn commit(requests: Vec<Write>, disk: &MemoryDisk, replicator: &dyn Replicator) {
    let mut log_end = disk.directory.lock().log_end;
    let mut holds = Vec::new();
    let mut others = Vec::new();
    for request in requests {
        match request {
            Write::Hold(hold, callback) => {
                let (lsn, id) = (Lsn(log_end), TimerId(log_end));
                log_end += RECORD_BYTES;
                replicator.on_stored(&[StoredRecord::new(lsn, id, &hold)]);
                holds.push((Found { lsn, held: Held { id, hold: *hold } }, callback));
            }
            Write::Other(write) => others.push(write),
        }
    }
    disk.sync().await;
    disk.directory.lock().log_end = log_end;
    for (found, callback) in holds {
        let id = found.held.id;
        disk.directory.lock().messages.insert(id, found);
        callback(Outcome::Held(id));
    }
    others.into_iter().for_each(|write| write());
}

/// Clones share the store.
#[derive(Clone)]
pub(super) struct MemoryStore {
    pub(super) disk: MemoryDisk,
    pub(super) replicator: Arc<dyn Replicator>,
    recovered_end: Lsn,
    writes: mpsc::UnboundedSender<Write>,
    /// The messages that are being delivered or changed.
    withdrawn: Arc<Mutex<BTreeSet<TimerId>>>,
}

impl MemoryStore {
    pub(super) fn open(disk: MemoryDisk, replicator: Arc<dyn Replicator>) -> Self {
        let (writes, mut queued) = mpsc::unbounded_channel::<Write>();
        let writer_disk = disk.clone();
        let writer_replicator = Arc::clone(&replicator);
        tokio::spawn(async move {
            let mut requests = Vec::new();
            while queued.recv_many(&mut requests, usize::MAX).await > 0 {
                commit(std::mem::take(&mut requests), &writer_disk, &*writer_replicator).await;
            }
        });
        let recovered_end = Lsn(disk.directory.lock().log_end);
        Self { disk, replicator, recovered_end, writes, withdrawn: Arc::default() }
    }

    /// Queues a write at once. The future has its result.
    fn write<T, F>(&self, write: F) -> BoxFuture<'static, T>
    where
        T: Send + 'static,
        F: FnOnce(&Self) -> T + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let store = self.clone();
        // The writer is gone while the process ends.
        drop(self.writes.send(Write::Other(Box::new(move || drop(sender.send(write(&store)))))));
        Box::pin(async { receiver.await.unwrap() })
    }

    fn read<T>(&self, read: impl FnOnce(&Directory) -> T) -> T {
        read(&self.disk.directory.lock())
    }

    /// The messages that are neither being delivered nor changed.
    pub(super) fn waiting(&self, select: impl Fn(&Hold) -> bool) -> Vec<Found> {
        let withdrawn = self.withdrawn.lock();
        let is_selected = |it: &&Found| select(&it.held.hold) && !withdrawn.contains(&it.held.id);
        self.read(|it| it.messages.values().filter(is_selected).cloned().collect())
    }

    /// Returns false unless the record is waiting.
    pub(super) fn withdraw(&self, found: &Found) -> bool {
        let id = found.held.id;
        let is_current = self.read(|it| it.messages.get(&id).map(|it| it.lsn) == Some(found.lsn));
        is_current && self.withdrawn.lock().insert(id)
    }

    pub(super) fn hold(&self, hold: Hold, callback: HoldCallback) {
        match self.rejection() {
            Some(cause) => callback(Outcome::Refused(cause)),
            None => drop(self.writes.send(Write::Hold(Box::new(hold), callback))),
        }
    }

    /// The message must be withdrawn.
    pub(super) fn reschedule(&self, held: Held) -> BoxFuture<'static, ()> {
        self.rewrite(held, false)
    }

    pub(super) fn advance(&self, held: Held) -> BoxFuture<'static, ()> {
        self.rewrite(held, true)
    }

    fn rewrite(&self, held: Held, is_advance: bool) -> BoxFuture<'static, ()> {
        self.write(move |store| {
            let mut directory = store.disk.directory.lock();
            let lsn = Lsn(directory.log_end);
            directory.log_end += RECORD_BYTES;
            directory.messages.insert(held.id, Found { lsn, held: held.clone() });
            drop(directory);
            store.replicator.on_stored(&[StoredRecord {
                lsn,
                id: held.id,
                hold: &held.hold,
                is_advance,
            }]);
            store.withdrawn.lock().remove(&held.id);
        })
    }

    /// The message must be withdrawn.
    pub(super) fn complete(&self, held: &Held, completion: Completion) -> BoxFuture<'static, ()> {
        let Held { id, hold } = held;
        let key = MessageKey::of(*id, hold);
        let record = CancelRecord::from_journal(key, hold.due_ms, &hold.lane.broker, completion);
        let id = *id;
        self.write(move |store| {
            let mut directory = store.disk.directory.lock();
            directory.log_end += RECORD_BYTES;
            directory.complete(id);
            directory.unconfirmed.remove(&id);
            directory.cancels.extend(completion.is_cancel().then_some(record));
            store.withdrawn.lock().remove(&id);
        })
    }

    /// The message must be withdrawn. Tells the ledger when the cancel is confirmed.
    pub(super) fn cancel(&self, held: Held, completion: Completion) {
        let tombstone = Identity::of(&held).completion(completion, self.disk.shared.wall_ms());
        let lane = held.hold.lane.clone();
        let store = self.clone();
        let delayed = held.clone();
        let names = Some(LookupHashes::of_message(&held).collect());
        let on_delay = move || store.complete_unconfirmed(delayed, completion);
        let store = self.clone();
        let then = move |replicated: Replicated| {
            let ends_series = held.hold.is_series() && replicated == Replicated::Done;
            let completion = match replicated {
                Replicated::Done => completion,
                Replicated::Bypassed => Completion::MaybeDelivered,
                Replicated::OwnerChanged(_) => Completion::Transferred,
            };
            drop(store.complete(&held, completion));
            if completion == Completion::Cancelled || ends_series {
                let index = index_of(&held.hold);
                drop(store.write(move |it| it.disk.shared.ledger.lock().confirm_cancel(index)));
            }
        };
        let fallback = CancelFallback { on_delay: Box::new(on_delay), names };
        self.replicator.on_cancel(&lane, tombstone, &[], fallback, Box::new(then));
    }

    fn complete_unconfirmed(&self, held: Held, completion: Completion) {
        let Held { id, hold } = &held;
        let key = MessageKey::of(*id, hold);
        let mut record =
            CancelRecord::from_journal(key, hold.due_ms, &hold.lane.broker, completion);
        record.cause = CancelCause::Unconfirmed { maybe_sent: completion != Completion::Cancelled };
        drop(self.write(move |store| {
            let mut directory = store.disk.directory.lock();
            if directory.complete(held.id) {
                directory.log_end += RECORD_BYTES;
                directory.cancels.push(record);
                directory.unconfirmed.insert(held.id, (held, completion));
            }
        }));
    }

    fn page(&self, lane_broker: &str, order: &PageOrder) -> MessagePage {
        let place = |it: &Found| (it.held.hold.due_ms, it.lsn);
        let is_selected = |it: &&Found| {
            it.held.hold.lane.broker == lane_broker
                && match order {
                    PageOrder::Due(after) => Some(place(it)) > *after,
                    PageOrder::Lsn(range) => range.contains(&it.lsn.0),
                }
        };
        let mut found: Vec<_> =
            self.read(|it| it.messages.values().filter(is_selected).cloned().collect());
        match order {
            PageOrder::Due(_) => found.sort_by_key(place),
            PageOrder::Lsn(_) => found.sort_by_key(|it| it.lsn),
        }
        found.truncate(PAGE_MESSAGES);
        let next = found.get(PAGE_MESSAGES - 1).map(place);
        let messages = found.into_iter().map(|it| (it.lsn, it.held)).collect();
        MessagePage { messages, next, ..MessagePage::default() }
    }
}

impl JournalStore for MemoryStore {
    fn has_failed(&self) -> bool {
        false
    }

    fn rejection(&self) -> Option<HoldError> {
        self.disk.is_full().then_some(HoldError::LowSpace { free: 0, min_free: 1 })
    }

    fn can_advance(&self) -> bool {
        !self.disk.is_full()
    }

    fn has_room_for(&self, _: u64) -> bool {
        !self.disk.is_full()
    }

    fn pending(&self) -> u64 {
        self.read(|it| it.messages.len() as u64)
    }

    fn recovered_end(&self) -> Option<Lsn> {
        Some(self.recovered_end)
    }

    fn wait_ready(&self, _: Instant) -> LookupFuture<'_, ()> {
        let is_ready = self.disk.shared.state.lock().has_key_index;
        Box::pin(ready(if is_ready { Ok(()) } else { Err(LookupError::NotReady) }))
    }

    fn sync(&self) -> StoreFuture<'_, ()> {
        self.write(|_| Ok(()))
    }

    fn submit(&self, hold: Hold) -> BoxFuture<'_, Option<Outcome>> {
        let (sender, receiver) = oneshot::channel();
        self.hold(hold, Box::new(|outcome| drop(sender.send(outcome))));
        Box::pin(async { receiver.await.ok() })
    }

    fn scan(&self, Scan { filter, broker, order, .. }: Scan) -> LookupFuture<'_, MessagePage> {
        let lane_broker = broker.unwrap();
        Box::pin(async move {
            let mut page = self.write(move |store| store.page(&lane_broker, &order)).await;
            // The messages may change while they are read.
            self.disk.sync().await;
            page.messages.retain(|(_, held)| held.hold.due_ms < filter.due_ms.end);
            page.next.take_if(|(due_ms, _)| *due_ms >= filter.due_ms.end);
            Ok(page)
        })
    }

    fn check_none_set_aside(&self) -> Result<(), LookupError> {
        Ok(())
    }

    fn find_with_body(&self, id: TimerId) -> LookupFuture<'_, Option<Held>> {
        Box::pin(ready(Ok(self.read(|it| it.record(id).map(|it| it.held.clone())))))
    }

    fn find_by_ids<'a>(&'a self, ids: &'a [TimerId]) -> LookupFuture<'a, Vec<Found>> {
        let is_wanted = |it: &&Found| ids.iter().any(|id| it.held.has_id(*id));
        let found = self.read(|it| {
            it.messages.values().chain(&it.completed).filter(is_wanted).cloned().collect()
        });
        Box::pin(async move {
            // The messages may change while they are read.
            self.disk.sync().await;
            Ok(found)
        })
    }

    fn has_completed<'a>(&'a self, record: &'a Found) -> BoxFuture<'a, bool> {
        let Held { id, hold } = &record.held;
        let current = self.read(|it| it.messages.get(id).map(|it| it.lsn));
        // An advance completes the record, although the series stays pending.
        let has_advanced =
            hold.is_series() && current != Some(record.lsn) && !self.withdrawn.lock().contains(id);
        Box::pin(ready(current.is_none() || has_advanced))
    }

    fn totals_by_broker(
        &self,
        select: MessageFilter,
    ) -> LookupFuture<'_, BTreeMap<String, BrokerTotals>> {
        let mut all = BTreeMap::<String, BrokerTotals>::new();
        for Found { lsn, held } in self.disk.directory.lock().messages.values() {
            let totals = all.entry(held.hold.lane.broker.clone()).or_default();
            totals.messages += 1;
            totals.bytes += held.hold.body.len() as u64;
            totals.selected += u64::from(select(&held.hold.lane.broker, *lsn));
        }
        Box::pin(ready(Ok(all)))
    }

    fn discard(&self, found: &Found, record: HistoryRecord) -> StoreFuture<'_, Changed> {
        let is_ignored =
            self.disk.shared.defect == Some(Defect::NoReplay) && record.completion().is_cancel();
        if is_ignored || !self.withdraw(found) {
            return Box::pin(ready(Ok(Changed::TooLate)));
        }
        let completed = self.complete(&found.held, record.completion());
        Box::pin(async {
            completed.await;
            Ok(Changed::Done { maybe_sent: false })
        })
    }

    fn discard_all<'a>(
        &'a self,
        completions: &'a [(MessageKey, HistoryRecord)],
    ) -> LookupFuture<'a, Vec<TimerId>> {
        let mut completions: Vec<_> = completions.iter().collect();
        completions.sort_by_key(|(key, _)| *key);
        let mut withdrawn = Vec::new();
        for (key, record) in completions {
            let found = self.read(|it| it.messages.get(&record.ending.id).cloned());
            match found.filter(|it| MessageKey::of(it.held.id, &it.held.hold) == *key) {
                Some(found) if self.withdraw(&found) => {
                    drop(self.complete(&found.held, record.completion()));
                }
                Some(found) => withdrawn.push(found.held.id),
                None => {}
            }
        }
        self.write(|_| Ok(withdrawn))
    }

    fn reschedule_unjournaled(
        &self,
        id: TimerId,
        due_ms: EpochMs,
    ) -> BoxFuture<'_, anyhow::Result<()>> {
        let found = self.read(|it| it.messages.get(&id).cloned()).filter(|it| self.withdraw(it));
        Box::pin(async move {
            if let Some(Found { mut held, .. }) = found {
                held.hold.due_ms = due_ms;
                self.reschedule(held).await;
            }
            Ok(())
        })
    }

    fn insert_history(&self, _: &HistoryRecord) {}

    fn flush_history(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.disk.wait_for_history().then(|()| self.disk.sync()))
    }

    fn add_cancels(&self, records: Vec<CancelRecord>) -> StoreFuture<'_, ()> {
        self.write(|store| {
            let cancels = &mut store.disk.directory.lock().cancels;
            for record in records {
                if !cancels.contains(&record) {
                    cancels.push(record);
                }
            }
            Ok(())
        })
    }

    fn select_cancels(
        &self,
        keys: Option<Vec<MessageKey>>,
        select: CancelFilter,
    ) -> LookupFuture<'_, Vec<CancelRecord>> {
        Box::pin(async move {
            if keys.as_ref().is_none_or(|keys| keys.len() > MAX_PAGE_MESSAGES) {
                self.disk.wait_for_history().await;
            }
            let mut cancels = self.read(|it| it.cancels.clone());
            cancels
                .retain(|it| keys.as_ref().is_none_or(|keys| keys.contains(&it.key)) && select(it));
            Ok(cancels)
        })
    }

    fn list_cancels<'a>(
        &'a self,
        lane_broker: &'a str,
        from_ms: EpochMs,
    ) -> LookupFuture<'a, (Vec<CancelRecord>, Option<EpochMs>)> {
        let mut cancels = self.read(|it| it.cancels.clone());
        cancels.retain(CancelRecord::has_broker(lane_broker));
        cancels.retain(|record| !matches!(record.cause, CancelCause::Unconfirmed { .. }));
        cancels.retain(|record| record.latest_due_ms >= from_ms);
        Box::pin(ready(Ok((cancels, None))))
    }

    fn cancel_bytes(&self) -> u64 {
        self.read(|it| size_of_val(it.cancels.as_slice()) as u64)
    }

    fn resume_cancels<'a>(&'a self, lane_broker: &'a str, _: EpochMs) -> LookupFuture<'a, usize> {
        let mut count = 0;
        for (id, (held, completion)) in self.read(|it| it.unconfirmed.clone()) {
            if held.hold.lane.broker == lane_broker && self.withdrawn.lock().insert(id) {
                self.cancel(held, completion);
                count += 1;
            }
        }
        Box::pin(ready(Ok(count)))
    }
}
