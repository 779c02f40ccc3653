//! The writer thread: group commit. Takes all that waits, writes it, syncs once, answers everybody,
//! and only then lets the wheel have the messages.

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

/// Longest wait of a hold for others to share its sync.
const GATHER: Duration = Duration::from_millis(1);

/// Everything the writer thread owns.
pub(super) struct Writer {
    pub(super) queue: Arc<CommitQueue>,
    pub(super) log: Timerlog,
    pub(super) timer: Arc<Timer>,
    pub(super) lanes: Arc<Lanes>,
    pub(super) counts: Arc<Counts>,
    pub(super) metrics: Metrics,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) flush: Flush,
    /// Where the far levels learn of what concerns them.
    pub(super) far: Arc<Inbox>,
    pub(super) boundaries: Boundaries,
    /// Far messages and ends of far messages that are not synced.
    pub(super) fresh: Vec<Fresh>,
    pub(super) far_ended: Vec<Due>,
    /// Monotonic time of the oldest write that is not synced.
    pub(super) dirty_since: Option<Duration>,
    /// Completions that found no room on a full disk.
    pub(super) backlog: Vec<Due>,
    /// Who waits for ends to last.
    pub(super) ended: Vec<Ended>,
    /// Holds of the last commit.
    pub(super) last_batch: usize,
    /// How long the last sync took.
    pub(super) last_sync: Duration,
    pub(super) space: Arc<Space>,
    /// Where messages are that left the log before their end.
    pub(super) moved: Arc<Moved>,
    /// Holds refused since there is no room.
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
    /// What recovery found may still be the kernel's: it has to last before anything is built on it.
    /// This also lets go of what had finished by then, since nothing may come for long.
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

    /// How long until what is written must be synced.
    fn sync_in(&self) -> Option<Duration> {
        let limit = match self.flush {
            Flush::Sync => IDLE_SYNC,
            Flush::Async => ASYNC_SYNC,
        };
        let waited = self.clock.monotonic().saturating_sub(self.dirty_since?);
        Some(limit.saturating_sub(waited))
    }

    /// Half a sync is worth waiting for as many as came together last time.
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
                    // Memory may be full before a segment is.
                    if self.rotate(Timerlog::rotate)?.is_none() {
                        old = self.log.watch_old(self.clock.wall_ms(), jammed);
                    }
                }
                // The far levels wait for it.
                let _told = tell.send(old);
            }
            Order::Fail(why) => return Err(io::Error::other(why)),
            Order::Withdraw(withdrawal) => {
                // The far levels learn of messages when they are synced.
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
                // Whoever asked may have given up.
                let _told = tell.send(self.log.cut());
            }
        }
        Ok(())
    }

    /// Writes the `waiting` holds at the head of the queue, a batch at a time; what comes meanwhile is for
    /// the next round. Whatever takes long but for the write and the sync themselves is done while they
    /// are in the queue, where those who wait too long can be refused for certain.
    fn write_holds(&mut self, mut waiting: usize) -> io::Result<()> {
        while waiting > 0 {
            if let Some(full) = self.no_room()? {
                self.refuse(waiting, &full);
                return Ok(());
            }
            let Some(holds) = self.queue.take_holds(waiting, self.log.room()) else {
                return Ok(());
            };
            // Some have lost their patience since they were counted, and others came together.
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

    /// Why no message may be written now, if that is so.
    fn no_room(&mut self) -> io::Result<Option<HoldError>> {
        match self.space.refusal() {
            None => unless_full(self.log.keep_spare()),
            low => Ok(low),
        }
    }

    /// Answers the holds that are next. One look at a full disk is enough for all that came together.
    fn refuse(&mut self, waiting: usize, why: &HoldError) {
        if self.refused == 0 {
            tracing::error!(%why, "no room for messages: holds are refused");
        }
        self.refused += self.queue.refuse(waiting, why);
    }

    fn take_completes(&mut self, completes: Vec<Due>) {
        for due in completes {
            let due = self.leave(due);
            self.backlog.push(due);
        }
    }

    /// What is known of a message beside its record goes; returns it with its home.
    fn leave(&self, due: Due) -> Due {
        if !due.home.is_log() {
            self.lanes.fed_ended(due.lane);
        }
        self.moved.take(due)
    }

    /// Puts the completions into the batch. On a full disk they wait for the next round.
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

    /// Its lane is still known.
    fn uncount(&self, due: Due) {
        if let Some(lane) = self.lanes.get(due.lane) {
            self.counts.tally.note(&lane.topic, [due.due_ms].into_iter(), -1);
        }
    }

    /// Entries of a COMPLETE record that a segment of any size has room for.
    fn complete_fits(&self) -> usize {
        let room = usize::try_from(self.log.largest_record()).unwrap_or(usize::MAX);
        (room.saturating_sub(HEADER_LEN + 8) / 16).max(1)
    }

    /// Writes the batch with these holds in it, syncs it unless the flush mode says otherwise, answers, and
    /// hands the messages to the wheel.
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
        // Whoever is answered may send at once what has to go behind these.
        self.timer.announce(placed.iter().map(|placed| placed.hold.due_ms).min());
        // And may look for them.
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

    /// Puts holds into the batch, which has room for them, and says so in the queue.
    fn place(&mut self, holds: Vec<QueuedHold>) -> io::Result<Vec<Placed>> {
        if holds.is_empty() {
            return Ok(Vec::new());
        }
        if self.refused > 0 {
            let refused = std::mem::take(&mut self.refused);
            tracing::info!(refused, "there is room again: holds are accepted");
        }
        let mut placed = Vec::with_capacity(holds.len());
        let mut waiters = Vec::with_capacity(holds.len());
        for QueuedHold { hold, len, waiter, .. } in holds {
            let level = self.boundaries.level_of(hold.due_ms, self.clock.wall_ms());
            let lsn = self.log.add_hold(&hold, level, len);
            let lsn =
                lsn.ok_or_else(|| io::Error::other("a segment has less room than it said"))?;
            waiters.push((TimerId(lsn.0), waiter));
            placed.push(Placed { hold, len, lsn, level });
        }
        self.queue.give_to_disk(waiters.into_iter());
        Ok(placed)
    }

    /// Notes what was written, for the far levels and whoever looks for it. Returns what is the wheel's.
    fn note(&mut self, placed: &[Placed]) -> Vec<Due> {
        let mut dues = Vec::with_capacity(placed.len());
        // Clients send to one queue for a while: a lane's name is looked up once for all of those.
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

    /// Goes on to the next segment; answers with the error where the disk is full.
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

    /// What is synced concerns the far levels; what is not may yet be lost, and its place be another
    /// message's. Every far message in the log must have been noted: the far levels take it that none
    /// before the end is missing.
    fn tell_far(&mut self) {
        if !self.log.is_dirty() {
            let (position, oldest) = (self.log.end(), self.log.oldest());
            let now_ms = self.clock.wall_ms();
            self.far.push(&mut self.fresh, &mut self.far_ended, position, oldest, now_ms);
        }
    }

    /// After a failed write or sync nothing is written any more: what the kernel did with the pages
    /// is unknown, and a later sync that succeeds would prove nothing.
    fn poison(&mut self, err: &io::Error) {
        tracing::error!(
            %err,
            "the store failed: no holds are accepted until a restart; due messages still go out \
             and may come again after the restart; relayed traffic is not affected"
        );
        self.metrics.store_poisoned.set(1);
        self.dirty_since = None;
        self.queue.poison(&err.to_string());
        // No file will have them: they leave from the log, as near ones do.
        self.timer.insert(self.fresh.drain(..).map(|fresh| fresh.due).collect());
    }

    /// Completions after the store failed: nothing to write, only to count.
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

/// A full disk is no failure of the store.
fn unless_full(outcome: io::Result<()>) -> io::Result<Option<HoldError>> {
    match outcome {
        Ok(()) => Ok(None),
        Err(err) if is_full(&err) => Ok(Some(HoldError::NoSpace(err.to_string()))),
        Err(err) => Err(err),
    }
}
