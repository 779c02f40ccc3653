//! [`Store`], the handle through which other modules hold, look up and complete messages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{oneshot, watch};

use super::completion_waiters::{Completion, Completions};
use super::counts::Counts;
use super::error::{HoldError, OpenError, ReadError};
use super::free_space::Space;
use super::hold_outcome::{self, Outcome, Tell};
use super::log::record;
use super::message::{Due, Held, Hold, LaneId, LaneKey, Lsn, Pending, Place, Receipt, TimerId};
use super::near::lane_ids::Lanes;
use super::near::order_gate::Notice;
use super::query::history::{End, Ending, History, Identity, Life, Wanted};
use super::query::key_index::NotReady;
use super::query::list::Filter;
use super::query::list::with_bodies::Whole;
use super::query::{Finder, Found, LookupError, unreadable};
use super::queues::to_far::Inbox;
use super::queues::to_wheel::Timer;
use super::queues::to_writer::CommitQueue;
use super::reader::Reader;
use super::recovery::Recovery;
use super::topic_counts::Sums;
use super::withdrawn::WithdrawnSet;
use crate::clock::EpochMs;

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
    pub(super) timer: Arc<Timer>,
    /// Weak, so that queued requests are dropped when the store's threads exit.
    pub(super) far: Weak<Inbox>,
    pub(super) lanes: Arc<Lanes>,
    pub(super) counts: Arc<Counts>,
    pub(super) reader: Reader,
    pub(super) finder: Finder,
    pub(super) history: Arc<History>,
    pub(super) largest_record: u64,
    pub(super) space: Arc<Space>,
    pub(super) ended: watch::Receiver<bool>,
    pub(super) completions: Arc<Completions>,
    pub(super) withdrawn: Arc<WithdrawnSet>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.finder.keys.stop();
    }
}

impl Store {
    /// Queues a message for the next commit. Calls `receipt` with the result after the sync.
    pub fn hold(&self, hold: Hold, receipt: Receipt) {
        self.submit(hold, hold_outcome::tell(receipt));
    }

    /// Like [`Store::hold`], but distinguishes a rejected message from an unconfirmed one that may
    /// have been stored.
    pub fn submit(&self, hold: Hold, tell: Tell) {
        let limit = self.shared.largest_record;
        match record::hold_len(&hold) {
            Ok(len) if len <= limit => self.shared.queue.push(std::iter::once((hold, len, tell))),
            Ok(len) => tell(Outcome::Refused(HoldError::TooLarge { len, limit })),
            Err(refusal) => tell(Outcome::Refused(refusal)),
        }
    }

    /// Like [`Store::submit`] for a group of messages: all are committed together, or none.
    pub(crate) fn submit_all(&self, holds: Vec<(Hold, Tell)>) {
        let limit = self.shared.largest_record;
        let lens: Result<Vec<_>, _> =
            holds.iter().map(|(hold, _)| record::hold_len(hold)).collect();
        let refusal = match lens {
            Ok(lens) => {
                let len = lens.iter().sum();
                if len <= limit {
                    let offered = holds.into_iter().zip(lens);
                    let offered = offered.map(|((hold, tell), len)| (hold, len, tell));
                    return self.shared.queue.push(offered);
                }
                HoldError::TooLarge { len, limit }
            }
            Err(refusal) => refusal,
        };
        holds.into_iter().for_each(|(_, tell)| tell(Outcome::Refused(refusal.clone())));
    }

    /// Reads records in file order on the reader threads. Results are in the order of `due`.
    pub async fn read(&self, due: Vec<Due>) -> Vec<(Due, Result<Held, ReadError>)> {
        // The reader threads live as long as this handle.
        self.shared.reader.read(due).await.unwrap_or_default()
    }

    /// Looks up a message by id. It may return a recently completed message, because only the
    /// current owner knows whether it is still pending. Requires a runtime with timers enabled.
    pub async fn find(&self, id: TimerId) -> Result<Option<Found>, NotReady> {
        Ok(self.shared.finder.find(id).await?)
    }

    /// Like [`Store::find`], but returns up to `limit` messages that have `key` as their unique key
    /// or as one of their keys, in order of acceptance.
    pub async fn find_key(
        &self,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Found>, NotReady> {
        Ok(self.lookup_key(topic, key, limit).await?)
    }

    /// Like [`Store::find_key`], but preserves the cause of a failure.
    pub(crate) async fn lookup_key(
        &self,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        self.shared.finder.find_key(topic, key, limit).await
    }

    /// Returns the message with this id, or else the messages with this unique key.
    pub(crate) async fn find_named(
        &self,
        id: Option<TimerId>,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        self.shared.finder.find_named(id, topic, key, limit).await
    }

    /// Looks up many keys or ids. Returns each message with the indexes of the `names` it matches.
    /// `ids[i]` is `names[i]` parsed as an id. Fails if there are more than `limit` matches.
    pub(crate) async fn find_all(
        &self,
        topic: Option<&[u8]>,
        names: &[&[u8]],
        ids: &[Option<TimerId>],
        most: usize,
    ) -> Result<Vec<(BTreeSet<usize>, Found)>, LookupError> {
        self.shared.finder.find_all(topic, names, ids, most).await
    }

    /// Like [`Store::find`], but includes the body.
    pub(crate) async fn whole(&self, id: TimerId) -> Result<Option<Held>, LookupError> {
        Ok(self.shared.finder.held(id).await?.map(|(_, held)| held))
    }

    /// Every later record has at least this position. Valid after recovery.
    pub(crate) fn log_end(&self) -> Lsn {
        self.shared.finder.log_end()
    }

    /// Writes the history that is still in memory, so that it survives a crash of the process.
    pub(crate) async fn flush_history(&self) {
        let history = Arc::clone(&self.shared.history);
        drop(tokio::task::spawn_blocking(move || history.flush()).await);
    }

    /// The random id that identifies this data directory.
    pub(crate) fn number(&self) -> u64 {
        self.shared.finder.store_id()
    }

    /// Whether this store's timer ids are unique across stores. False if its log starts at 0.
    pub(crate) fn has_own_ids(&self) -> bool {
        self.shared.finder.has_own_ids()
    }

    /// Returns the reason why holds are currently rejected, if any.
    pub(crate) fn refusal(&self) -> Option<HoldError> {
        let Inner { space, counts, .. } = &*self.shared;
        self.poisoned()
            .map(HoldError::Poisoned)
            .or_else(|| space.refusal())
            .or_else(|| counts.full())
    }

    /// Lists up to `limit` pending messages in (due, LSN) order, starting after the cursor `after`.
    /// A shorter page is the last one.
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
    pub async fn list(
        &self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
    ) -> Result<Vec<Found>, NotReady> {
        Ok(self.list_page(filter, after, limit).await?)
    }

    /// Like [`Store::list`], but preserves the cause of a failure.
    pub(crate) async fn list_page(
        &self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        self.shared.finder.list(&self.shared.queue, filter, after, limit).await
    }

    /// Like [`Store::list`], but includes the bodies and also limits the page's size in bytes.
    /// `convert` runs on the same low-priority thread as the listing.
    pub(crate) async fn list_whole<T: Send + 'static>(
        &self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
        make: impl FnOnce(Whole) -> T + Send + 'static,
    ) -> Result<T, LookupError> {
        self.shared.finder.list_whole(&self.shared.queue, filter, (after, limit), make).await
    }

    /// Returns each lane's pending count and its earliest and latest due time. Consistency and cost
    /// are as for [`Store::list`].
    ///
    /// # Errors
    ///
    /// Same as [`Store::list`].
    pub async fn pending_by_lane(
        &self,
        filter: &Filter,
    ) -> Result<BTreeMap<LaneKey, Pending>, NotReady> {
        Ok(self.shared.finder.pending_by_lane(&self.shared.queue, filter).await?)
    }

    /// Initializes [`Store::due_histogram`] after recovery by scanning all pending messages, which
    /// takes up to 0.4 s per million. Requires a runtime.
    pub(crate) async fn count(&self) -> Result<(), LookupError> {
        self.shared.finder.count(&self.shared.queue, &self.shared.counts).await
    }

    /// Calls `read` with the pending counts by topic and due time. Blocks the writer meanwhile.
    pub(crate) fn sums<T>(&self, look: impl FnOnce(&Sums) -> T) -> Result<T, NotReady> {
        self.shared.counts.tally.read(look).ok_or(NotReady)
    }

    /// Marks a message as delivered; call it only once. A COMPLETE record is written within 5 ms.
    pub fn complete(&self, due: Due) {
        self.shared.queue.complete(due);
        self.shared.completions.finish(due.lsn);
    }

    /// Returns a function that subscribes to the delivery of a new message. Call it from the
    /// message's [`HoldCallback`], which runs before the message can be delivered.
    pub(crate) fn delivery_subscriber(&self) -> impl FnOnce(TimerId) -> Completion + use<> {
        let completions = Arc::clone(&self.shared.completions);
        move |id| completions.subscribe(Lsn(id.0))
    }

    /// Whether recovery is complete and no message is pending.
    pub(crate) fn is_known_empty(&self) -> bool {
        self.shared.finder.keys.latest().is_ok() && self.pending() == 0
    }

    /// Whether lookups by key fail until the index is rebuilt.
    pub(crate) fn key_index_failed(&self) -> bool {
        self.shared.finder.keys.has_failed()
    }

    /// Records a delivery in the history, for [`Store::ended`].
    pub fn delivered(&self, identity: &Identity) {
        self.shared.history.note(identity, End::Delivered);
    }

    /// Returns how a message completed, if it is still in the history.
    pub async fn ended(&self, id: TimerId) -> Result<Option<Ending>, NotReady> {
        Ok(self.lives(Wanted::ids([id]), 1).await?.pop().map(|life| life.ending))
    }

    /// Like [`Store::ended`] for up to `limit` messages, most recently completed first. `key` is
    /// matched against the unique key and, within `topic`, against the message keys.
    pub async fn ended_key(
        &self,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Ending>, NotReady> {
        let lives = self.lives(Wanted::default().or_key(topic, key), limit).await?;
        Ok(lives.into_iter().map(|life| life.ending).collect())
    }

    /// Returns up to `limit` matching history records with all their details.
    pub(crate) async fn lives(
        &self,
        wanted: Wanted,
        limit: usize,
    ) -> Result<Vec<Life>, LookupError> {
        let history = Arc::clone(&self.shared.history);
        let look = move |_: &Finder| history.find(&wanted, limit).map_err(|err| unreadable(&err));
        self.shared.finder.in_history(look).await
    }

    /// Resolves the lane id of a pending message.
    pub fn lane(&self, id: LaneId) -> Option<Arc<LaneKey>> {
        self.shared.lanes.get(id)
    }

    /// Number of messages accepted and not yet completed.
    pub fn pending(&self) -> u64 {
        self.shared.counts.pending() + self.shared.counts.far()
    }

    /// Whether the lane may have messages due by `by_ms` that have not reached the broker yet.
    /// Always false while the store cannot accept another message.
    pub(crate) fn is_leaving(&self, lane: &LaneKey, by_ms: EpochMs) -> bool {
        let Inner { timer, lanes, counts, .. } = &*self.shared;
        // Check the stages in the order a message passes through them, so none is missed.
        let may_be = timer.expects(by_ms)
            || (timer.may_owe(by_ms) && lanes.is_leaving(lane).is_some())
            || lanes.is_leaving(lane) == Some(true);
        may_be && counts.has_room() && self.poisoned().is_none()
    }

    /// Records whether the dispatcher is currently delivering messages of this lane.
    pub(crate) fn set_leaving(&self, lane: LaneId, leaving: bool) {
        self.shared.lanes.set_leaving(lane, leaving);
    }

    /// Acknowledges that the dispatcher has processed a [`Notice::Due`].
    pub(crate) fn heard(&self) {
        self.shared.timer.heard();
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
    pub(crate) fn no_space(&self, now: Duration) -> Option<HoldError> {
        self.shared.space.look(now);
        self.shared.space.refusal()
    }

    /// Waits until a write or sync fails, after which holds are rejected until a restart.
    pub async fn failed(&self) {
        // The sender lives as long as this handle.
        drop(self.shared.queue.failed().wait_for(|failed| *failed).await);
    }

    /// Number of lanes with pending messages.
    pub fn lanes(&self) -> usize {
        self.shared.lanes.len()
    }

    /// Rejects new holds, commits queued work and syncs. Undelivered messages stay on disk.
    pub async fn close(&self) {
        self.shared.queue.close();
        self.shared.timer.stop();
        let mut ended = self.shared.ended.clone();
        // An error means that the threads have already exited.
        drop(ended.wait_for(|ended| *ended).await);
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("pending", &self.pending()).finish_non_exhaustive()
    }
}
