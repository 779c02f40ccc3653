//! The handle by which others use the store: what they may ask of it, and how it is opened.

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
    /// The handle. What it is to hold waits until the log has been read, for [`super::Options::stall`] at most.
    pub store: Store,
    /// What falls due.
    pub due: UnboundedReceiver<Notice>,
    /// Tells when the log has been read, or why it cannot be.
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
    /// What is in it goes with the threads.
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
    /// Queues a message for the next commit. The receipt tells the outcome after the sync.
    pub fn hold(&self, hold: Hold, receipt: Receipt) {
        self.submit(hold, hold_outcome::tell(receipt));
    }

    /// As [`Store::hold`], for those who have to know whether a message that was not confirmed may be
    /// stored all the same.
    pub fn submit(&self, hold: Hold, tell: Tell) {
        let limit = self.shared.largest_record;
        match record::hold_len(&hold) {
            Ok(len) if len <= limit => self.shared.queue.push(std::iter::once((hold, len, tell))),
            Ok(len) => tell(Outcome::Refused(HoldError::TooLarge { len, limit })),
            Err(refusal) => tell(Outcome::Refused(refusal)),
        }
    }

    /// As [`Store::submit`], messages that come together: with one sync all of them are held, or none.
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

    /// Reads records, in file order, on the store's reader threads; answers in the order asked.
    pub async fn read(&self, due: Vec<Due>) -> Vec<(Due, Result<Held, ReadError>)> {
        // The reader threads live as long as this handle.
        self.shared.reader.read(due).await.unwrap_or_default()
    }

    /// Looks for a message that is held, or was until lately: those who have it know whether it has
    /// ended. `None`: there is none. Needs a runtime with timers.
    pub async fn find(&self, id: TimerId) -> Result<Option<Found>, NotReady> {
        Ok(self.shared.finder.find(id).await?)
    }

    /// As [`Store::find`], up to `limit` messages by their unique key or a word of their keys, in order
    /// of acceptance.
    pub async fn find_key(
        &self,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Found>, NotReady> {
        Ok(self.lookup_key(topic, key, limit).await?)
    }

    /// As [`Store::find_key`], with the cause of a failure.
    pub(crate) async fn lookup_key(
        &self,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        self.shared.finder.find_key(topic, key, limit).await
    }

    /// The message with this id, or else those with this unique key.
    pub(crate) async fn find_named(
        &self,
        id: Option<TimerId>,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        self.shared.finder.find_named(id, topic, key, limit).await
    }

    /// As [`Store::find`] and [`Store::find_key`], by many names at once: each message with the positions of its names.
    /// `ids` has those of them that may be ids. All of them, or none if more than `most` have had these names.
    pub(crate) async fn find_all(
        &self,
        topic: Option<&[u8]>,
        names: &[&[u8]],
        ids: &[Option<TimerId>],
        most: usize,
    ) -> Result<Vec<(BTreeSet<usize>, Found)>, LookupError> {
        self.shared.finder.find_all(topic, names, ids, most).await
    }

    /// As [`Store::find`], with the body.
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

    /// By which this directory is told from all others.
    pub(crate) fn number(&self) -> u64 {
        self.shared.finder.store_id()
    }

    /// Whether no other store gives out the ids of this one. Those of the first releases do.
    pub(crate) fn has_own_ids(&self) -> bool {
        self.shared.finder.has_own_ids()
    }

    /// Why holds are refused now, if they are.
    pub(crate) fn refusal(&self) -> Option<HoldError> {
        let Inner { space, counts, .. } = &*self.shared;
        self.poisoned()
            .map(HoldError::Poisoned)
            .or_else(|| space.refusal())
            .or_else(|| counts.full())
    }

    /// Up to `limit` pending messages in order of (due, LSN), behind `after`: the place of the last one
    /// seen. Fewer only if there are no more. Has every message that is pending all the while, once, and
    /// none that had ended before; one that is given another time meanwhile may be missing, and one whose
    /// record is damaged is. After a failure of the disk it has what would come again.
    ///
    /// Goes through the indexes of all that is pending: up to 0.4 s for a million messages. Needs a
    /// runtime.
    ///
    /// # Errors
    ///
    /// The log is still being read, a file cannot be read, or the disk does not answer within 2 s.
    pub async fn list(
        &self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
    ) -> Result<Vec<Found>, NotReady> {
        Ok(self.list_page(filter, after, limit).await?)
    }

    /// As [`Store::list`], with the cause of a failure.
    pub(crate) async fn list_page(
        &self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        self.shared.finder.list(&self.shared.queue, filter, after, limit).await
    }

    /// As [`Store::list`], with all that is in the messages, and fewer of them where they are large. What is made of them
    /// is made after everything else, too.
    pub(crate) async fn list_whole<T: Send + 'static>(
        &self,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
        make: impl FnOnce(Whole) -> T + Send + 'static,
    ) -> Result<T, LookupError> {
        self.shared.finder.list_whole(&self.shared.queue, filter, (after, limit), make).await
    }

    /// How many messages are pending in each lane, with the first and the last due time. Otherwise as
    /// [`Store::list`].
    ///
    /// # Errors
    ///
    /// As [`Store::list`].
    pub async fn pending_by_lane(
        &self,
        filter: &Filter,
    ) -> Result<BTreeMap<LaneKey, Pending>, NotReady> {
        Ok(self.shared.finder.pending_by_lane(&self.shared.queue, filter).await?)
    }

    /// Counts what is pending, once the log has been read: from then on [`Store::sums`] knows it. Reads all of it: up
    /// to 0.4 s for a million messages. Needs a runtime.
    pub(crate) async fn count(&self) -> Result<(), LookupError> {
        self.shared.finder.count(&self.shared.queue, &self.shared.counts).await
    }

    /// Looks at how many messages are pending and when they are due. A look holds up the writer.
    pub(crate) fn sums<T>(&self, look: impl FnOnce(&Sums) -> T) -> Result<T, NotReady> {
        self.shared.counts.tally.read(look).ok_or(NotReady)
    }

    /// The broker has it: a COMPLETE record goes out within 5 ms. Once per message.
    pub fn complete(&self, due: Due) {
        self.shared.queue.complete(due);
        self.shared.completions.finish(due.lsn);
    }

    /// Returns a function that subscribes to the delivery of a new message. Call it from the
    /// message's [`Tell`], which runs before the message can be delivered.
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

    /// Remembers that a message was delivered, which nobody but [`Store::ended`] needs.
    pub fn delivered(&self, identity: &Identity) {
        self.shared.history.note(identity, End::Delivered);
    }

    /// What became of a message that is held no more, if that is remembered.
    pub async fn ended(&self, id: TimerId) -> Result<Option<Ending>, NotReady> {
        Ok(self.lives(Wanted::ids([id]), 1).await?.pop().map(|life| life.ending))
    }

    /// As [`Store::ended`], up to `limit` messages that had this unique key or, in `topic`, this word
    /// among their keys; those that ended last first.
    pub async fn ended_key(
        &self,
        topic: Option<&[u8]>,
        key: &[u8],
        limit: usize,
    ) -> Result<Vec<Ending>, NotReady> {
        let lives = self.lives(Wanted::default().or_key(topic, key), limit).await?;
        Ok(lives.into_iter().map(|life| life.ending).collect())
    }

    /// As [`Store::ended`], with all that is known of up to `limit` messages.
    pub(crate) async fn lives(
        &self,
        wanted: Wanted,
        limit: usize,
    ) -> Result<Vec<Life>, LookupError> {
        let history = Arc::clone(&self.shared.history);
        let look = move |_: &Finder| history.find(&wanted, limit).map_err(|err| unreadable(&err));
        self.shared.finder.in_history(look).await
    }

    /// What a lane id of a pending message stands for.
    pub fn lane(&self, id: LaneId) -> Option<Arc<LaneKey>> {
        self.shared.lanes.get(id)
    }

    /// Messages accepted and not yet confirmed by a broker.
    pub fn pending(&self) -> u64 {
        self.shared.counts.pending() + self.shared.counts.far()
    }

    /// Whether messages of the lane that are due by then are still on their way to the broker, or may be.
    /// Never while there is no room for another.
    pub(crate) fn is_leaving(&self, lane: &LaneKey, by_ms: EpochMs) -> bool {
        let Inner { timer, lanes, counts, .. } = &*self.shared;
        // In the order in which a message passes them.
        let may_be = timer.expects(by_ms)
            || (timer.may_owe(by_ms) && lanes.is_leaving(lane).is_some())
            || lanes.is_leaving(lane) == Some(true);
        may_be && counts.has_room() && self.poisoned().is_none()
    }

    /// Says that messages of the lane are leaving, or no more.
    pub(crate) fn set_leaving(&self, lane: LaneId, leaving: bool) {
        self.shared.lanes.set_leaving(lane, leaving);
    }

    /// Says that a [`Notice::Due`] has been taken in.
    pub(crate) fn heard(&self) {
        self.shared.timer.heard();
    }

    /// The earliest due time that has not been handed over; long past only if the wheel is stuck.
    pub fn next_due(&self) -> Option<EpochMs> {
        self.shared.timer.next_due()
    }

    /// The failure that ended the acceptance of holds, if one did.
    pub fn poisoned(&self) -> Option<String> {
        self.shared.queue.poisoned()
    }

    /// Why the disk has no room for holds, if that is so. May wait for the disk.
    pub(crate) fn no_space(&self, now: Duration) -> Option<HoldError> {
        self.shared.space.look(now);
        self.shared.space.refusal()
    }

    /// Returns when a write or sync fails, which ends the acceptance of holds until a restart.
    pub async fn failed(&self) {
        // The sender lives as long as this handle.
        drop(self.shared.queue.failed().wait_for(|failed| *failed).await);
    }

    /// Lanes with pending messages.
    pub fn lanes(&self) -> usize {
        self.shared.lanes.len()
    }

    /// Refuses new holds, finishes what waits, syncs. Messages that have not fallen due stay on disk.
    pub async fn close(&self) {
        self.shared.queue.close();
        self.shared.timer.stop();
        let mut ended = self.shared.ended.clone();
        // An error means that the threads are gone already.
        drop(ended.wait_for(|ended| *ended).await);
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("pending", &self.pending()).finish_non_exhaustive()
    }
}
