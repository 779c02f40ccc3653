//! [`Store`], the handle through which other modules hold, look up and complete messages.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, WeakUnboundedSender};
use tokio::sync::{SetOnce, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::cancel_record::migration_end::MigrationEnd;
use super::completion::Completion;
use super::counts::PendingCounts;
use super::counts::by_topic::DueHistogram;
use super::directory::free_space::FreeSpace;
use super::error::{HoldError, OpenError, ReadError};
use super::far::FarOwnership;
use super::hold_outcome::{HoldCallback, Outcome};
use super::keys::lookup_hashes::LookupHashes;
use super::log::record;
use super::loss::Loss;
use super::message::{Due, Held, Hold, LaneId, LaneKey, Lsn, Place, TimerId};
use super::near::lane_ids::LaneIds;
use super::near::order_gate::Notice;
use super::query::bulk_lookup::BulkQuery;
use super::query::history::{History, HistoryMatches, HistoryQuery, HistoryRecord, Identity};
use super::query::scan::search::{Search, SearchPosition, SearchStep};
use super::query::scan::{Filter, MessagePage, Scan};
use super::query::{Finder, Found, KeyQuery, LookupError, OnCorrupt};
use super::queues::to_wheel::WheelHandle;
use super::queues::to_writer::CommitQueue;
use super::reader::Reader;
use super::recovery::Recovery;
use super::replication::Replicator;
use super::tracking::completion_waiters::{DeliverySubscription, DeliveryWaiters};
use super::tracking::export_tracker::{ExportId, ExportTracker};
use super::tracking::withdrawn::WithdrawnSet;
use crate::clock::EpochMs;
use crate::disk::Disk;
use crate::domain::ending::Fate;
use crate::task::spawn_blocking;

/// Limits the memory and scan size of a listing that encounters many unreadable records.
const MAX_LISTED_LOSSES: usize = 10_000;

/// A store that is being opened.
pub struct Opening {
    /// The store. Until recovery finishes, holds wait for up to [`super::Options::stall`].
    pub store: Store,
    /// Receives due messages and other notices for the dispatcher.
    pub due: UnboundedReceiver<Notice>,
    /// Receives the result of recovery.
    pub recovered: oneshot::Receiver<Result<Recovery, OpenError>>,
}

/// Handle to the store; clones share it.
#[derive(Clone)]
pub struct Store {
    pub(super) shared: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) queue: Arc<CommitQueue>,
    pub(super) timer: Arc<WheelHandle>,
    /// Weak, so that queued requests are dropped when the store's threads exit.
    pub(super) far: Weak<FarOwnership>,
    pub(super) lanes: Arc<LaneIds>,
    pub(super) counts: Arc<PendingCounts>,
    pub(super) reader: Reader,
    pub(super) finder: Finder,
    pub(super) history: Arc<History>,
    pub(super) max_record_bytes: u64,
    pub(super) space: Arc<FreeSpace>,
    pub(super) closed: watch::Receiver<bool>,
    /// Weak, so that the dispatcher notices when the store's threads exit.
    pub(super) notices: WeakUnboundedSender<Notice>,
    pub(super) delivery_waiters: Arc<DeliveryWaiters>,
    pub(super) withdrawn: Arc<WithdrawnSet>,
    pub(super) replicator: Option<Arc<dyn Replicator>>,
    pub(super) at_start: Arc<StateAtStart>,
    pub(super) migration_end: MigrationEnd,
}

/// The state left by earlier processes, and how far this one has processed it.
#[derive(Default)]
pub(super) struct StateAtStart {
    pub(super) log_end: SetOnce<Lsn>,
    pub(super) near_ms: SetOnce<EpochMs>,
    /// Set when the far thread's first job has ended, even with an error.
    pub(super) first_far_job: SetOnce<()>,
    /// Why the last attempt to count the messages could not read them.
    pub(super) count_error: Mutex<Option<String>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.finder.key_index.stop();
    }
}

impl Store {
    /// Queues a message for the next commit. Calls `callback` with the outcome after the sync.
    pub fn submit(&self, hold: Hold, callback: HoldCallback) {
        match record::hold_len(&hold).and_then(|len| self.check_size(len)) {
            Ok(len) => self.shared.queue.push(std::iter::once((hold, len, callback))),
            Err(rejection) => callback(Outcome::Refused(rejection)),
        }
    }

    /// Like [`Store::submit`], and the message is queued when this returns. `None`: the store has
    /// closed without an outcome.
    pub(crate) fn submit_async(&self, hold: Hold) -> impl Future<Output = Option<Outcome>> + use<> {
        let (sender, outcome) = oneshot::channel();
        self.submit(hold, Box::new(|outcome| drop(sender.send(outcome))));
        async { outcome.await.ok() }
    }

    /// Like [`Store::submit`] for a group of messages: all are committed together, or none.
    pub(crate) fn submit_all(&self, holds: Vec<(Hold, HoldCallback)>) {
        let lens: Result<Vec<_>, _> =
            holds.iter().map(|(hold, _)| record::hold_len(hold)).collect();
        let holds = holds.into_iter();
        match lens.and_then(|lens| self.check_size(lens.iter().sum()).map(|_| lens)) {
            Ok(lens) => {
                let entries = holds.zip(lens).map(|((hold, callback), len)| (hold, len, callback));
                self.shared.queue.push(entries);
            }
            Err(why) => holds.for_each(|(_, callback)| callback(Outcome::Refused(why.clone()))),
        }
    }

    /// Returns `len` if records of that total size fit one segment.
    pub(super) fn check_size(&self, len: u64) -> Result<u64, HoldError> {
        let limit = self.shared.max_record_bytes;
        if len <= limit { Ok(len) } else { Err(HoldError::TooLarge { len, limit }) }
    }

    /// Reads records in file order on the reader threads. Results are in the order of `due`.
    pub async fn read(&self, due: Vec<Due>) -> Vec<(Due, Result<Held, ReadError>)> {
        // The reader threads live as long as this handle.
        self.shared.reader.read(due).await.unwrap_or_default()
    }

    /// Returns up to `limit` messages that have `key` as their unique key or as one of their keys,
    /// in order of acceptance. Like [`Store::find_with_body`], it may return recently completed ones.
    pub async fn lookup_key(
        &self,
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
        &self,
        query: BulkQuery,
        limit: usize,
    ) -> Result<Vec<(BTreeSet<usize>, Found)>, LookupError> {
        self.load_matches(|| query.lookup_hashes()).await;
        let found = self.shared.finder.find_all(query.into(), limit, OnCorrupt::Fail).await?;
        Ok(found.into_iter().filter(|(_, it)| self.is_current(&it.held)).collect())
    }

    /// Like [`Store::find_all`], but a copy does not match the id of its original.
    pub(crate) async fn find_local_ids(
        &self,
        ids: BTreeSet<TimerId>,
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        let found = self.find_all(BulkQuery::ids(ids.iter().copied()), limit).await?;
        Ok(found.into_iter().map(|(_, it)| it).filter(|it| ids.contains(&it.held.id)).collect())
    }

    /// Like [`Store::find_all`], but skips corrupt records, which are never delivered.
    pub(crate) async fn find_all_intact(
        &self,
        query: BulkQuery,
        limit: usize,
    ) -> Result<Vec<(BTreeSet<usize>, Found)>, LookupError> {
        self.shared.finder.find_all(query.into(), limit, OnCorrupt::Skip).await
    }

    /// Looks up a message by id. It may return a recently completed message, because only the
    /// current owner knows whether it is still pending. Requires a runtime with timers enabled.
    pub async fn find_with_body(&self, id: TimerId) -> Result<Option<Held>, LookupError> {
        Ok(self.find_record(id).await?.map(|(_, held)| held))
    }

    /// Like [`Store::find_with_body`], with the position of the message's latest record.
    pub(crate) async fn find_record(
        &self,
        id: TimerId,
    ) -> Result<Option<(Lsn, Held)>, LookupError> {
        self.shared.finder.find_with_body(id).await
    }

    /// Every later record has at least this position. Valid after recovery.
    pub(crate) fn log_end(&self) -> Lsn {
        self.shared.finder.log_end()
    }

    /// The file operations of the data directory, with the store's fault injection hook.
    pub(crate) fn disk(&self) -> &Disk {
        &self.shared.finder.files.dir.disk
    }

    /// Writes the history that is still in memory, so that it survives a crash of the process.
    pub(crate) async fn flush_history(&self) {
        let history = Arc::clone(&self.shared.history);
        drop(spawn_blocking(move || history.flush()).await);
    }

    /// The random id that identifies this data directory.
    pub(crate) fn store_id(&self) -> u64 {
        self.shared.finder.files.dir.format.store_id
    }

    /// Whether this store's timer ids are unique across stores. False if its log starts at 0.
    pub(crate) fn has_unique_ids(&self) -> bool {
        self.shared.finder.files.dir.format.first.0 > 0
    }

    /// Returns the reason why holds are currently rejected, if any.
    pub(crate) fn rejection(&self) -> Option<HoldError> {
        let Inner { space, counts, .. } = &*self.shared;
        self.poisoned()
            .map(HoldError::Poisoned)
            .or_else(|| space.rejection())
            .or_else(|| counts.rejection())
    }

    /// Lists up to `limit` pending messages in (due, LSN) order, starting after the cursor `after`.
    /// A shorter page is the last one. Also returns what it has left out.
    ///
    /// A message that stays pending throughout is listed exactly once, and one that completed
    /// earlier is never listed. Corrupt records are omitted, and a concurrently rescheduled message
    /// may be. After a disk failure, this lists what a restart would deliver.
    ///
    /// Scans the indexes of all pending messages: up to 0.4 s per million. Requires a runtime.
    ///
    /// # Errors
    ///
    /// Recovery is in progress, a file cannot be read, or the disk does not respond within 2 s.
    pub(crate) async fn list_page(
        &self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
    ) -> Result<(Vec<Found>, Vec<Loss>), LookupError> {
        let mut found = Vec::new();
        let mut losses = Vec::new();
        let mut cursor = after;
        let page_check = self.load_page(filter, after, limit).await;
        // Corrupt records are omitted, so repeat until the page is full.
        while found.len() < limit {
            let wanted = limit - found.len();
            let page = self.scan(Scan::new(filter, cursor, wanted.max(losses.len()))).await?;
            let messages = page.messages.into_iter().filter(|(_, held)| self.is_current(held));
            found.extend(messages.take(wanted).map(|(lsn, held)| Found { lsn, held }));
            losses.extend(page.losses);
            losses.truncate(MAX_LISTED_LOSSES);
            let Some(next) = page.next else { break };
            cursor = Some(next);
        }
        if let Some(check) = page_check {
            let last = if found.len() == limit { found.last() } else { None };
            check(last.map(|it| it.held.hold.due_ms));
        }
        Ok((found, losses))
    }

    /// The first page of [`Store::list_page`], but it omits no message that is rescheduled
    /// meanwhile.
    pub(crate) async fn list_with_rescheduled(
        &self,
        filter: &Filter,
        limit: usize,
    ) -> Result<(Vec<Found>, Vec<Loss>), LookupError> {
        let wanted = filter.clone();
        let is_wanted = move |hold: &Hold| wanted.matches(hold.due_ms, &hold.lane);
        let rescheduled = self.shared.queue.reschedules.watch(is_wanted.clone());
        let (mut found, losses) = self.list_page(filter, None, limit).await?;
        let mut unlisted = std::mem::take(&mut *rescheduled.lock());
        for listed in &found {
            unlisted.remove(&listed.held.id);
        }
        while found.len() < limit
            && let Some(id) = unlisted.pop_first()
        {
            let latest = self.shared.finder.find(id).await?;
            found.extend(latest.filter(|it| is_wanted(&it.held.hold) && self.is_current(&it.held)));
        }
        found.sort_by_key(|it| (it.held.hold.due_ms, it.lsn));
        Ok((found, losses))
    }

    /// Reads a page of pending messages. Consistency and cost are as for [`Store::list_page`].
    pub(crate) async fn scan(&self, scan: Scan) -> Result<MessagePage, LookupError> {
        self.shared.finder.scan_page(scan, self.set_aside_losses()?).await
    }

    /// Runs one step of a search. A message that is rescheduled meanwhile may be omitted.
    pub(crate) async fn search(
        &self,
        search: Search,
        position: SearchPosition,
    ) -> Result<SearchStep, LookupError> {
        let mut set_aside = self.set_aside_losses()?;
        set_aside.retain(|loss| loss.overlaps(&search.filter.due_ms));
        let replicator = self.shared.replicator.clone();
        let is_superseded =
            move |broker: &str| replicator.as_ref().is_some_and(|it| it.is_superseded(broker));
        let mut step = self.shared.finder.search(search, position, is_superseded).await?;
        step.losses.extend(set_aside);
        Ok(step)
    }

    /// Calls `read` with the pending counts by topic and due time, including the messages that a
    /// takeover has not loaded yet. Blocks the writer meanwhile.
    pub(crate) fn due_histogram<T>(
        &self,
        read: impl FnOnce(&DueHistogram) -> T,
    ) -> Result<T, LookupError> {
        let by_topic = &self.shared.counts.by_topic;
        let Some(mut all) = self.unloaded_counts() else {
            return by_topic.read(read).ok_or(LookupError::NotReady);
        };
        by_topic.read(|stored| all.merge(stored)).ok_or(LookupError::NotReady)?;
        Ok(read(&all))
    }

    /// Marks a message as delivered; call it only once. A COMPLETE record is written within 5 ms.
    pub fn complete(&self, due: Due) {
        self.shared.queue.complete(due);
        self.shared.delivery_waiters.notify(due.lsn);
    }

    /// [`Store::delivered`] and [`Store::complete`]. With a journal, the COMPLETE record waits for it.
    pub(crate) fn complete_delivery(&self, due: Due, identity: &Identity) {
        self.delivered(identity);
        let Inner { replicator, queue, history, delivery_waiters, .. } = &*self.shared;
        let floor = identity.floor.as_deref();
        let floor = floor.map(|it| it.with_fate(Fate::Delivered, history.now_ms()));
        if let Some(floor) = floor {
            queue.add_cancel_record(floor);
        }
        let journaled = replicator.as_ref().and_then(|it| Some((it, self.lane(due.lane)?)));
        let Some((replicator, lane)) = journaled else { return self.complete(due) };
        let (completion, queue) =
            (identity.completion(Completion::Delivered, history.now_ms()), Arc::clone(queue));
        let then = Box::new(move |_| queue.complete(due));
        replicator.on_completion(&lane, completion, floor.as_slice(), then);
        delivery_waiters.notify(due.lsn);
    }

    /// Returns a function that subscribes to the delivery of a new message. Call it from the
    /// message's [`HoldCallback`], which runs before the message can be delivered.
    pub(crate) fn delivery_subscriber(
        &self,
    ) -> impl FnOnce(TimerId) -> DeliverySubscription + use<> {
        let waiters = Arc::clone(&self.shared.delivery_waiters);
        move |id| waiters.subscribe(Lsn(id.0))
    }

    /// Whether recovery is complete and no message is pending or set aside.
    pub(crate) fn is_known_empty(&self) -> bool {
        let checkpoint = self.shared.finder.key_index.latest();
        checkpoint.is_ok_and(|it| it.set_aside.is_empty())
            && !self.shared.replicator.as_ref().is_some_and(|it| it.has_unloaded())
            && self.pending() == 0
    }

    /// Whether lookups by key fail until the index is rebuilt.
    pub(crate) fn key_index_failed(&self) -> bool {
        self.shared.finder.key_index.has_failed()
    }

    /// Whether lookups by key still wait for the index after the start.
    pub(crate) fn is_key_index_starting(&self) -> bool {
        self.shared.finder.key_index.is_starting()
    }

    /// Records a delivery in the history.
    pub fn delivered(&self, identity: &Identity) {
        self.shared.history.record(identity, Completion::Delivered);
    }

    /// Returns up to `limit` matching history records, most recently completed first.
    pub async fn query_history(
        &self,
        query: HistoryQuery,
        limit: usize,
    ) -> Result<Vec<HistoryRecord>, LookupError> {
        let found = self.search_history(query, limit).await?;
        match found.gap.filter(|gap| gap.read_error.is_some()) {
            Some(gap) => Err(LookupError::Io(gap.to_string())),
            None => Ok(found.records),
        }
    }

    /// Like [`Store::query_history`], but also reports gaps. Use it when the absence of an entry
    /// matters.
    pub(crate) async fn search_history(
        &self,
        mut query: HistoryQuery,
        limit: usize,
    ) -> Result<HistoryMatches, LookupError> {
        if let Some(loader) = self.history_loader() {
            query.unloaded = loader.find_history(&query).await;
        }
        self.shared.finder.query_history(query, limit).await
    }

    /// Resolves the lane id of a pending message.
    pub fn lane(&self, id: LaneId) -> Option<Arc<LaneKey>> {
        self.shared.lanes.get(id)
    }

    /// Number of messages accepted and not yet completed.
    pub fn pending(&self) -> u64 {
        self.shared.counts.total()
    }

    /// Whether [`Opening::due`] is dropped, so that due messages cannot be examined or changed. It is
    /// true before a request fails for that reason.
    pub(crate) fn has_lost_dispatcher(&self) -> bool {
        self.shared.notices.upgrade().is_none_or(|it| it.is_closed())
    }

    /// Whether the lane may have messages due by `by_ms` that have not reached the broker yet.
    /// Always false while the store cannot accept another message.
    pub(crate) fn is_delivering(&self, lane: &LaneKey, by_ms: EpochMs) -> bool {
        let Inner { timer, lanes, counts, .. } = &*self.shared;
        // Check the stages in the order a message passes through them, so none is missed.
        let may_have_due = timer.expects(by_ms)
            || (timer.may_have_unseen(by_ms) && lanes.is_delivering(lane).is_some())
            || lanes.is_delivering(lane) == Some(true);
        may_have_due && counts.has_capacity() && self.poisoned().is_none()
    }

    /// Records whether the dispatcher is currently delivering messages of this lane.
    pub(crate) fn set_delivering(&self, lane: LaneId, delivering: bool) {
        self.shared.lanes.set_delivering(lane, delivering);
    }

    /// Acknowledges that the dispatcher has processed a [`Notice::Due`].
    pub(crate) fn ack_due_notice(&self) {
        self.shared.timer.ack_due();
    }

    /// The earliest due time not yet handed to the dispatcher. Long past if the wheel is stuck.
    pub fn next_due(&self) -> Option<EpochMs> {
        self.shared.timer.next_due()
    }

    /// Returns the write or sync failure that made the store stop accepting holds, if any.
    pub fn poisoned(&self) -> Option<String> {
        self.shared.queue.poisoned()
    }

    /// Returns the rejection for a new hold if free space is low. May block on the disk.
    pub(crate) fn check_free_space(&self, now: Duration) -> Option<HoldError> {
        self.shared.space.check(now);
        self.shared.space.rejection()
    }

    /// Waits until a write or sync fails, after which holds are rejected until a restart.
    pub async fn failed(&self) {
        self.shared.queue.failure.wait().await;
    }

    /// Number of lanes with pending messages.
    pub fn lanes(&self) -> usize {
        self.shared.lanes.len()
    }

    /// Rejects new holds, commits queued work and syncs. Undelivered messages stay on disk.
    pub async fn close(&self) {
        self.shared.queue.close();
        self.shared.timer.stop();
        let mut closed = self.shared.closed.clone();
        // An error means that the threads have already exited.
        drop(closed.wait_for(|closed| *closed).await);
    }

    /// Every record from this position on was written by this process. `None` during recovery.
    pub(crate) fn recovered_end(&self) -> Option<Lsn> {
        self.shared.at_start.log_end.get().copied()
    }

    /// The latest due time of a message that earlier processes had made near, whatever their clocks
    /// showed. It is known before [`Self::recovered_end`].
    pub(crate) fn recovered_near_ms(&self) -> Option<EpochMs> {
        self.shared.at_start.near_ms.get().copied()
    }

    /// Returns when recovery has ended, or the store has closed.
    pub(crate) async fn wait_recovered(&self) {
        let mut closed = self.shared.closed.clone();
        tokio::select! {
            _ = self.shared.at_start.log_end.wait() => {}
            _ = closed.wait_for(|closed| *closed) => {}
        }
    }

    /// Waits until lookups can succeed. Fails at once if the key index has failed.
    pub(crate) async fn wait_ready(&self, deadline: Instant) -> Result<(), LookupError> {
        let ready = async {
            self.wait_recovered().await;
            self.shared.finder.key_index.caught_up().await
        };
        Ok(timeout_at(deadline, ready).await.map_err(|_| LookupError::NotReady)??)
    }

    pub(crate) fn exports(&self) -> &ExportTracker {
        &self.shared.queue.exports
    }

    pub(crate) fn begin_export(
        &self,
        due_ms: Range<EpochMs>,
        after: Option<Place>,
    ) -> Result<RunningExport, LookupError> {
        self.shared.at_start.log_end.get().ok_or(LookupError::NotReady)?;
        let (id, start) = self.exports().begin(due_ms, after, || self.log_end());
        Ok(RunningExport { id, start })
    }

    /// Prepares for the page after a cursor. An export that is no longer tracked is checked for
    /// reschedules and gets a new id. The returned losses are the data that this check could not
    /// read. Returns `None` if resuming could miss a message.
    pub(crate) async fn resume_export(
        &self,
        export: RunningExport,
        filter: &Filter,
        after: Place,
    ) -> Result<Option<(RunningExport, Vec<Loss>)>, LookupError> {
        if self.exports().advance(export.id, after) {
            return Ok(Some((export, Vec::new())));
        }
        let recovered_end = *self.shared.at_start.log_end.get().ok_or(LookupError::NotReady)?;
        // Reject a cursor from another directory, or from a part of the log that was lost in a
        // crash.
        let recovered = self.shared.finder.files.dir.format.ids_before(recovered_end);
        let is_in_log = (recovered.start..=recovered.end).contains(&TimerId(export.start.0));
        if !is_in_log && !self.exports().has_issued(export.id) {
            return Ok(None);
        }
        let (id, start) = self.exports().begin(filter.due_ms.clone(), Some(after), || export.start);
        let checked = self.check_none_rescheduled(filter, start).await;
        if !matches!(checked, Ok(Some(_))) {
            self.exports().end(id);
        }
        Ok(checked?.map(|losses| (RunningExport { id, start }, losses)))
    }

    /// `None` if a pending message from before `start` may have a later record.
    async fn check_none_rescheduled(
        &self,
        filter: &Filter,
        start: Lsn,
    ) -> Result<Option<Vec<Loss>>, LookupError> {
        let at_any_time = Filter { topic: filter.topic.clone(), ..Filter::default() };
        let mut losses = Vec::new();
        let mut from = Some(start);
        while let Some(lsn) = from {
            let page = self.scan(Scan::since(&at_any_time, lsn)).await?;
            let has_moved = |held: &Held| held.id.0 < start.0 || held.hold.reassignments() > 0;
            if page.messages.iter().any(|(_, held)| has_moved(held)) {
                return Ok(None);
            }
            losses.extend(page.losses);
            from = page.next.map(|(_, last)| Lsn(last.0 + 1));
        }
        Ok(Some(losses))
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("pending", &self.pending()).finish_non_exhaustive()
    }
}

/// An export lists the messages that were pending at the log position `start`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunningExport {
    pub(crate) id: ExportId,
    pub(crate) start: Lsn,
}
