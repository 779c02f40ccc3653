//! The writer thread, which implements group commit: it writes all queued holds, syncs once,
//! acknowledges them, and only then passes the messages to the wheel.

mod reschedule;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::counts::Counts;
use super::error::HoldError;
use super::free_space::Space;
use super::hold_outcome::Outcome;
use super::level::{Boundaries, Fresh, Level};
use super::log::record::{COMPLETE_MAX, HEADER_LEN};
use super::log::timerlog::{Timerlog, record_len};
use super::message::{Due, Hold, Home, Lsn, TimerId};
use super::near::lane_ids::Lanes;
use super::near::relocated::Moved;
use super::queues::holds::QueuedHold;
use super::queues::to_far::Inbox;
use super::queues::to_wheel::Timer;
use super::queues::to_writer::{CommitQueue, CutFor, Ended, Gather, Order, Work};
use crate::clock::{Clock, EpochMs};
use crate::config::Flush;
use crate::disk::is_full;
use crate::metrics::Metrics;

/// An idle log is synced this long after its last write.
const IDLE_SYNC: Duration = Duration::from_secs(1);
/// `--flush async`: how long an acknowledged message may be unsynced.
const ASYNC_SYNC: Duration = Duration::from_millis(500);

/// The longest time a hold waits for others to share its sync.
const GATHER: Duration = Duration::from_millis(1);

/// State of the writer thread.
pub(super) struct Writer {
    pub(super) queue: Arc<CommitQueue>,
    pub(super) log: Timerlog,
    pub(super) timer: Arc<Timer>,
    pub(super) lanes: Arc<Lanes>,
    pub(super) counts: Arc<Counts>,
    pub(super) metrics: Metrics,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) flush: Flush,
    pub(super) far: Arc<Inbox>,
    pub(super) boundaries: Boundaries,
    /// Far messages and completions to pass to the far thread after the next sync.
    pub(super) fresh: Vec<Fresh>,
    pub(super) far_ended: Vec<Due>,
    /// Monotonic time of the oldest write that is not synced.
    pub(super) dirty_since: Option<Duration>,
    /// Completions not written yet. They accumulate here while the disk is full.
    pub(super) backlog: Vec<Due>,
    /// Callbacks waiting for completions to be durable.
    pub(super) ended: Vec<Ended>,
    /// Number of holds in the last commit.
    pub(super) last_batch: usize,
    /// How long the last sync took.
    pub(super) last_sync: Duration,
    pub(super) space: Arc<Space>,
    pub(super) moved: Arc<Moved>,
    /// Number of holds rejected since disk space ran low.
    pub(super) refused: u64,
}

/// A hold whose record is in the batch.
struct Placed {
    hold: Hold,
    len: u64,
    lsn: Lsn,
    level: Level,
}

impl Writer {
    /// Syncs the recovered log, whose tail may exist only in the page cache. This also reclaims
    /// finished segments, which an idle store would otherwise keep.
    pub(super) fn begin(&mut self) {
        if let Err(err) = self.sync() {
            self.poison(&err);
        }
        self.metrics.store_segments.set(self.log.segments() as i64);
        self.space.look(self.clock.monotonic());
    }

    /// Runs until the queue closes; the log is synced when it returns.
    pub(super) fn run(mut self) {
        loop {
            let work = self.queue.take(self.sync_in(), self.gather());
            let last = work.last;
            if self.queue.poisoned().is_some() {
                self.deliver_only(work);
            } else if let Err(err) = self.round(work, last) {
                self.poison(&err);
            }
            if last {
                return;
            }
        }
    }

    /// Time left until unsynced writes must be synced.
    fn sync_in(&self) -> Option<Duration> {
        let limit = match self.flush {
            Flush::Sync => IDLE_SYNC,
            Flush::Async => ASYNC_SYNC,
        };
        let waited = self.clock.monotonic().saturating_sub(self.dirty_since?);
        Some(limit.saturating_sub(waited))
    }

    /// Waits up to half the last sync's duration for a batch as large as the last one.
    fn gather(&self) -> Gather {
        Gather { holds: self.last_batch, within: (self.last_sync / 2).min(GATHER) }
    }

    fn round(&mut self, work: Work, last: bool) -> io::Result<()> {
        self.space.look(self.clock.monotonic());
        self.counts.note_disk(self.refused > 0 || self.space.refusal().is_some());
        let idle = work.holds == 0 && work.completes.is_empty();
        self.take_completes(work.completes);
        self.ended.extend(work.ended);
        for order in work.orders {
            self.obey(order)?;
        }
        self.add_completes()?;
        self.reschedule(work.rescheduled)?;
        self.write_holds(work.holds)?;
        self.commit(Vec::new())?;
        let overdue = self.sync_in().is_some_and(|left| left.is_zero());
        if self.log.is_dirty() && (last || idle || overdue || !self.ended.is_empty()) {
            self.sync()?;
        }
        if self.backlog.is_empty() {
            self.ended.drain(..).for_each(|told| told(Ok(())));
        }
        self.metrics.store_segments.set(self.log.segments() as i64);
        Ok(())
    }

    fn obey(&mut self, order: Order) -> io::Result<()> {
        match order {
            Order::Boundaries(boundaries, done) => {
                if self.log.is_dirty() {
                    self.sync()?;
                }
                self.boundaries = boundaries;
                drop(done);
            }
            Order::Materialised(by_segment) => self.log.note_materialised(by_segment),
            Order::Checkpointed(position) => self.log.note_checkpoint(position),
            Order::Watch(jammed, tell) => {
                if self.log.is_dirty() {
                    self.sync()?;
                }
                let mut old = self.log.watch_old(self.clock.wall_ms(), jammed);
                if jammed && old.is_none() && self.log.pending_in_open() >= self.counts.limit / 8 {
                    // Memory can fill up before the open segment does, so seal it early.
                    if self.rotate(Timerlog::rotate)?.is_none() {
                        old = self.log.watch_old(self.clock.wall_ms(), jammed);
                    }
                }
                // The far thread is blocked on this reply.
                let _told = tell.send(old);
            }
            Order::Fail(why) => return Err(io::Error::other(why)),
            Order::Withdraw(withdrawal) => {
                // The far thread only receives messages after they are synced.
                if withdrawal.place.1 >= self.log.synced() {
                    self.sync()?;
                }
                self.far.withdraw(withdrawal);
            }
            Order::Moved(upto, unread) => self.log.note_moved(upto, &unread),
            Order::Cut(what_for, tell) => {
                self.add_completes()?;
                self.commit(Vec::new())?;
                if what_for == CutFor::Tally {
                    self.counts.tally.begin();
                }
                // The caller may have timed out.
                let _told = tell.send(self.log.cut());
            }
        }
        Ok(())
    }

    /// Writes the first `waiting` holds in batches; later arrivals wait for the next iteration.
    /// Slow steps other than the write and sync run while the holds are still queued, where a
    /// timeout can safely reject them.
    fn write_holds(&mut self, mut waiting: usize) -> io::Result<()> {
        while waiting > 0 {
            if let Some(full) = self.no_room()? {
                self.refuse(waiting, &full);
                return Ok(());
            }
            let Some(holds) = self.queue.take_holds(waiting, self.log.room()) else {
                return Ok(());
            };
            // The count is approximate: holds may have timed out, and groups are taken whole.
            waiting = waiting.saturating_sub(holds.len());
            if !holds.is_empty() {
                self.commit(holds)?;
                continue;
            }
            self.commit(Vec::new())?;
            if let Some(full) = self.rotate(Timerlog::rotate)? {
                self.refuse(waiting, &full);
                return Ok(());
            }
        }
        Ok(())
    }

    /// Returns the rejection for new holds if there is not enough disk space.
    fn no_room(&mut self) -> io::Result<Option<HoldError>> {
        match self.space.refusal() {
            None => unless_full(self.log.keep_spare()),
            low => Ok(low),
        }
    }

    /// Rejects the next `waiting` holds together, so that a full disk is checked only once.
    fn refuse(&mut self, waiting: usize, reason: &HoldError) {
        if self.refused == 0 {
            tracing::error!(%reason, "not enough disk space; rejecting new delayed messages");
        }
        self.refused += self.queue.refuse(waiting, reason);
    }

    fn take_completes(&mut self, completes: Vec<Due>) {
        for due in completes {
            let due = self.leave(due);
            self.backlog.push(due);
        }
    }

    /// Drops the message's loaded count and relocation. Returns it with its current location.
    fn leave(&self, due: Due) -> Due {
        if !due.home.is_log() {
            self.lanes.fed_ended(due.lane);
        }
        self.moved.take(due)
    }

    /// Adds the completions to the batch. On a full disk they wait for the next iteration.
    fn add_completes(&mut self) -> io::Result<()> {
        while !self.backlog.is_empty() {
            let count = self.backlog.len().min(COMPLETE_MAX).min(self.complete_fits());
            if self.log.add_complete(&self.backlog[..count]).is_none() {
                self.commit(Vec::new())?;
                if self.rotate(Timerlog::rotate_for_control)?.is_some() {
                    return Ok(());
                }
                continue;
            }
            self.backlog[..count].iter().for_each(|due| self.uncount(*due));
            for due in self.backlog.drain(..count) {
                self.lanes.give_back(due.lane, 1);
                self.counts.ended();
                if self.log.concerns_far(due) {
                    self.far_ended.push(due);
                }
            }
            self.far.released();
        }
        Ok(())
    }

    /// Must be called before the message's lane id is released.
    fn uncount(&self, due: Due) {
        if let Some(lane) = self.lanes.get(due.lane) {
            self.counts.tally.note(&lane.topic, [due.due_ms].into_iter(), -1);
        }
    }

    /// The number of entries in the largest COMPLETE record that fits a segment.
    fn complete_fits(&self) -> usize {
        let room = usize::try_from(self.log.largest_record()).unwrap_or(usize::MAX);
        (room.saturating_sub(HEADER_LEN + 8) / 16).max(1)
    }

    /// Adds `holds` to the batch, writes it, syncs it if the flush mode requires that, acknowledges
    /// the holds, and passes them to the wheel.
    fn commit(&mut self, holds: Vec<QueuedHold>) -> io::Result<()> {
        let placed = self.place(holds)?;
        if self.log.batch_len() == 0 {
            return Ok(());
        }
        if let Err(err) = self.log.write() {
            let why = HoldError::Poisoned(err.to_string());
            self.queue.end_holds(|_| Outcome::Refused(why.clone()));
            self.counts.release(placed.len() as u64);
            return Err(err);
        }
        self.dirty_since.get_or_insert_with(|| self.clock.monotonic());
        if placed.is_empty() {
            return Ok(());
        }
        let synced = match self.flush {
            Flush::Sync => self.sync_log(),
            Flush::Async => Ok(()),
        };
        self.last_batch = placed.len();
        self.metrics.store_commit_records.observe(placed.len() as f64);
        // An acknowledged producer may immediately send a message that must not overtake these.
        self.timer.announce(placed.iter().map(|placed| placed.hold.due_ms).min());
        // It may also look them up, so index them before acknowledging.
        let near = self.note(&placed);
        if let Err(err) = &synced {
            let why = HoldError::Poisoned(err.to_string());
            self.queue.end_holds(|id| Outcome::Unconfirmed { id, why: why.clone() });
        } else {
            self.metrics.store_accepted.inc_by(self.queue.end_holds(Outcome::Held));
        }
        self.timer.insert(near);
        self.timer.announce(None);
        self.tell_far();
        synced
    }

    /// Encodes holds into the batch, where they must fit, and marks them as in flight.
    fn place(&mut self, holds: Vec<QueuedHold>) -> io::Result<Vec<Placed>> {
        if holds.is_empty() {
            return Ok(Vec::new());
        }
        if self.refused > 0 {
            let rejected = std::mem::take(&mut self.refused);
            tracing::info!(rejected, "disk space is available; accepting delayed messages again");
        }
        let mut placed = Vec::with_capacity(holds.len());
        let mut waiters = Vec::with_capacity(holds.len());
        for QueuedHold { hold, len, waiter, .. } in holds {
            let level = self.boundaries.level_of(hold.due_ms, self.clock.wall_ms());
            let lsn = self.log.add_hold(&hold, level, len);
            let lsn =
                lsn.ok_or_else(|| io::Error::other("a record unexpectedly exceeds its segment"))?;
            waiters.push((TimerId(lsn.0), waiter));
            placed.push(Placed { hold, len, lsn, level });
        }
        self.queue.give_to_disk(waiters.into_iter());
        Ok(placed)
    }

    /// Indexes and counts written holds, and buffers the far ones. Returns the near ones.
    fn note(&mut self, placed: &[Placed]) -> Vec<Due> {
        let mut dues = Vec::with_capacity(placed.len());
        // Consecutive messages often share a lane, so look up its id once per run.
        for run in placed.chunk_by(|a, b| a.hold.lane == b.hold.lane) {
            let Some(first) = run.first() else { continue };
            let lane = self.lanes.take(&first.hold.lane, run.len() as u64);
            let dues_ms = run.iter().map(|placed| placed.hold.due_ms);
            self.counts.tally.note(&first.hold.lane.topic, dues_ms, 1);
            for Placed { hold, len, lsn, level } in run {
                let (lsn, len) = (*lsn, record_len(*len));
                let due = Due { due_ms: hold.due_ms, lsn, len, lane, home: Home::default() };
                self.log.note_hold(hold, None, *level, due);
                match level {
                    Level::Near => dues.push(due),
                    level => self.fresh.push(Fresh { due, level: *level }),
                }
            }
        }
        dues
    }

    /// Opens the next segment. Returns the rejection if the disk is full.
    fn rotate(
        &mut self,
        next: fn(&mut Timerlog, EpochMs) -> io::Result<()>,
    ) -> io::Result<Option<HoldError>> {
        if self.log.is_dirty() {
            self.sync()?;
        }
        unless_full(next(&mut self.log, self.clock.wall_ms()))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_log()?;
        self.tell_far();
        Ok(())
    }

    fn sync_log(&mut self) -> io::Result<()> {
        let start = self.clock.monotonic();
        self.log.sync()?;
        self.dirty_since = None;
        let took = self.clock.monotonic().saturating_sub(start);
        self.last_sync = took;
        self.metrics.store_sync_seconds.observe(took.as_secs_f64());
        Ok(())
    }

    /// Passes buffered updates to the far thread, but only if they are synced: an unsynced record
    /// may be lost and its LSN reused. All written far messages must be registered first, because
    /// the far thread assumes it has everything before the reported position.
    fn tell_far(&mut self) {
        if !self.log.is_dirty() {
            let (position, oldest) = (self.log.end(), self.log.oldest());
            let now_ms = self.clock.wall_ms();
            self.far.push(&mut self.fresh, &mut self.far_ended, position, oldest, now_ms);
        }
    }

    /// Stops all writing after a failed write or sync. The state of the dirty pages is unknown, so
    /// a later successful sync would not prove durability.
    fn poison(&mut self, err: &io::Error) {
        tracing::error!(
            %err,
            "the store failed: new delayed messages are rejected until a restart; due messages \
             are still delivered and may be duplicated after the restart; relaying is unaffected"
        );
        self.metrics.store_poisoned.set(1);
        self.dirty_since = None;
        self.queue.poison(&err.to_string());
        // These will never reach a slot file, so deliver them from the timerlog.
        self.timer.insert(self.fresh.drain(..).map(|fresh| fresh.due).collect());
    }

    /// Handles work after the store has failed: updates the counts, but writes nothing.
    fn deliver_only(&mut self, work: Work) {
        self.ended.extend(work.ended);
        self.ended.extend(work.rescheduled.into_iter().map(|one| one.ended));
        if let Some(why) = self.queue.poisoned() {
            self.ended.drain(..).for_each(|told| told(Err(HoldError::Poisoned(why.clone()))));
        }
        self.take_completes(work.completes);
        self.backlog.iter().for_each(|due| self.uncount(*due));
        for due in self.backlog.drain(..) {
            self.lanes.give_back(due.lane, 1);
            self.counts.ended();
        }
        self.far.released();
    }
}

/// Turns a disk-full error into a rejection, so that it does not poison the store.
fn unless_full(outcome: io::Result<()>) -> io::Result<Option<HoldError>> {
    match outcome {
        Ok(()) => Ok(None),
        Err(err) if is_full(&err) => Ok(Some(HoldError::NoSpace(err.to_string()))),
        Err(err) => Err(err),
    }
}
