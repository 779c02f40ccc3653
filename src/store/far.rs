//! The far levels: messages that are due later than the near boundary wait in the files of their
//! slots, and come back to memory when their time is near.
//!
//! ```text
//! writer ─► inbox ─► round: records from the timerlog into slot files ─► checkpoint ─► the log may go
//!                    day files are split into hours
//! boundary moves ──► files are closed: sorted index ─► feed: entries to the wheel, in due order
//! ends ────► inbox ─► completed sets, with the next checkpoint ─► finished files go
//! ```
//!
//! One thread owns all of it. What a checkpoint does not name does not exist, so a crash between any
//! two steps leaves either the old state or the new one.

mod backlog;
mod bitset;
mod catalog;
mod checkpoint;
mod checkpoint_delta;
mod compact;
mod completed_set;
mod copy_from_log;
mod disk_full;
mod early_completions;
mod index_entry;
mod job_scheduler;
mod merge_iterator;
mod pending_reader;
mod sealed_slot;
mod slot_file;
mod slot_index;
mod slot_writer;
mod spill;
mod split_days;
mod stale_checkpoint;
mod verify;
mod wheel_loader;
mod withdraw;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::corruption::{Damage, SET_ASIDE};
use super::counts::Counts;
use super::far::backlog::Backlog;
use super::far::catalog::Catalog;
pub(super) use super::far::checkpoint::{Checkpoint, FileState, unnamed};
use super::far::checkpoint_delta::Changes;
use super::far::compact::Emptied;
use super::far::copy_from_log::{PASS_BYTES, PIECE_BYTES, Written, fitting};
pub(super) use super::far::index_entry::Entry;
pub(super) use super::far::pending_reader::Unended;
pub(super) use super::far::slot_file::{SlotFile, slot_path};
pub(super) use super::far::stale_checkpoint::unknown;
pub(super) use super::far::verify::{Auditor, Finding};
use super::far::wheel_loader::Feed;
use super::level::{Boundaries, Fresh, Level};
use super::log::lock_and_format::Format;
use super::log::segments::Segments;
use super::message::Lsn;
use super::near::lane_ids::Lanes;
use super::near::order_gate::Notice;
use super::near::relocated::Moved;
use super::queues::to_far::Inbox;
use super::queues::to_wheel::Timer;
use super::queues::to_writer::CommitQueue;
use crate::clock::{Clock, EpochMs};
use crate::disk::{Disk, is_full};
use crate::metrics::Metrics;

/// How long news may wait for a round.
const ROUND_WITHIN_MS: i64 = 15_000;
/// How long a full disk is left alone: holds are refused until a round finds room.
const TRY_FULL_AFTER_MS: i64 = 3_000;

/// Where the slot files of a data directory live.
pub(super) fn dir_of(data_dir: &Path) -> PathBuf {
    data_dir.join("far")
}

/// What recovery hands over.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) checkpoint: Checkpoint,
    /// Pending far messages that no file has, by LSN.
    pub(super) fresh: Vec<Fresh>,
    /// Ends that the completed sets may not know.
    pub(super) ended: Vec<(EpochMs, Lsn)>,
    /// Far messages that ended before a file had them.
    pub(super) unfiled: Vec<Lsn>,
    /// Where the log ends.
    pub(super) position: Lsn,
    /// Where it begins.
    pub(super) oldest: Lsn,
}

/// What the thread works with.
pub(super) struct Parts {
    pub(super) dir: PathBuf,
    pub(super) log_dir: PathBuf,
    pub(super) format: Format,
    pub(super) disk: Disk,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) metrics: Metrics,
    pub(super) queue: Arc<CommitQueue>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) timer: Arc<Timer>,
    pub(super) lanes: Arc<Lanes>,
    pub(super) counts: Arc<Counts>,
    pub(super) segments: Arc<Segments>,
    pub(super) moved: Arc<Moved>,
    /// Told of each checkpoint before anything that its files have leaves the timerlog.
    pub(super) follower: Box<dyn Fn(&Checkpoint) + Send>,
    pub(super) boundaries: Boundaries,
}

/// The thread's state.
pub(super) struct Far {
    parts: Parts,
    catalog: Catalog,
    feed: Feed,
    boundaries: Boundaries,
    /// Before this, files are taken in from wherever something is due.
    reached: EpochMs,
    /// What was last told of it, see [`Notice::Horizon`].
    horizon: EpochMs,
    /// Far messages that no file has yet.
    fresh: Vec<Fresh>,
    position: Lsn,
    oldest: Lsn,
    /// When a round is due that nothing else asks for.
    round_at: Option<EpochMs>,
    /// The disk had no room for the last round.
    full: bool,
    /// A write or sync of the far levels has failed.
    failed: bool,
    /// Not before this may memory be relieved again.
    relieve_at: EpochMs,
    /// Messages have been asked for that are not here yet.
    sheds: bool,
    /// What the files have has changed other than by what memory takes and gives.
    recount: bool,
    /// What the next checkpoint lets go of.
    emptied: Option<Emptied>,
}

// === impl Far ===

impl Far {
    /// Takes what recovery found. Files that no checkpoint names go.
    pub(super) fn new(parts: Parts, found: Found) -> io::Result<Self> {
        let mut catalog =
            Catalog::open(parts.dir.clone(), parts.format, parts.disk.clone(), found.checkpoint)?;
        (parts.follower)(&catalog.checkpoint);
        let mut note = noting(&parts.metrics);
        catalog.reopen(&mut note)?;
        catalog.note_ends(&found.ended);
        // Nobody may take them for messages in the files of their time.
        catalog.keep(found.unfiled);
        // What has ended must not be taken in.
        catalog.mark()?;
        let mut feed = Feed::new(Backlog::new(&parts));
        feed.start(&catalog);
        let mut far = Self {
            boundaries: parts.boundaries,
            reached: EpochMs::MIN,
            horizon: EpochMs::MAX,
            catalog,
            feed,
            fresh: found.fresh,
            position: found.position,
            oldest: found.oldest,
            // The first one tells the log what the files have.
            round_at: Some(EpochMs::MIN),
            full: false,
            failed: false,
            relieve_at: EpochMs::MIN,
            sheds: false,
            recount: true,
            emptied: None,
            parts,
        };
        far.count();
        Ok(far)
    }

    /// Takes in what is before the near boundary. Until it returns nothing may leave the wheel: what
    /// is overdue by then has to leave in the order of its times, whichever level it was on.
    pub(super) fn catch_up(&mut self) {
        // Copying what was accepted last may take long, and nobody need wait for it.
        self.keep_due();
        let outcome = self.pass(0);
        if outcome.is_ok() {
            self.reached = self.boundaries.near;
        }
        self.take(outcome);
        self.round_at = Some(EpochMs::MIN);
    }

    /// The thread's loop. A failure other than a full disk ends the acceptance of holds; what is in
    /// the files still comes.
    pub(super) fn run(mut self) {
        loop {
            if self.failed || self.parts.queue.poisoned().is_some() {
                return self.deliver_only();
            }
            let news = self.parts.inbox.glance();
            if news.stopped {
                return;
            }
            self.withdraw();
            let now = self.parts.clock.wall_ms();
            let outcome = self.work(self.next_job(now, news), now);
            self.take(outcome);
            if self.failed || self.parts.queue.poisoned().is_some() {
                continue;
            }
            let news = self.parts.inbox.glance();
            if news.are_enough && !self.full {
                continue;
            }
            let round = news.since_ms.map(|since| since.saturating_add(ROUND_WITHIN_MS));
            let jammed = self.is_jammed().then_some(self.relieve_at);
            let deadlines =
                [round.filter(|_| !self.full), self.round_at, self.feed.next_ms(), jammed];
            let moves = self.boundaries.next_move_ms();
            self.parts.inbox.wait(deadlines.into_iter().flatten().chain([moves]).min());
        }
    }

    /// Brings the files up to where the boundaries are.
    fn advance(&mut self) -> io::Result<()> {
        loop {
            self.round()?;
            self.feed();
            if !self.split()? {
                self.reached = self.boundaries.near;
                return Ok(());
            }
            while self.split()? {
                self.feed();
            }
            // Of the hours some may be before the near boundary.
        }
    }

    /// Deals with what came of some work.
    fn take(&mut self, outcome: io::Result<()>) {
        match outcome {
            Ok(()) => {}
            Err(err) if is_full(&err) => self.note_full(&err),
            Err(err) => {
                self.failed = true;
                self.parts.queue.fail(&format!("the far levels: {err}"));
                self.keep_near();
            }
        }
        self.feed();
    }

    fn feed(&mut self) {
        if let Some(dues) = self.parts.inbox.take_given() {
            self.sheds = false;
            self.put_back(dues);
        }
        // A stop must not move on while another may be on its way.
        let near = self.boundaries.near;
        self.feed.run(&self.parts, &mut self.catalog, near, !self.sheds);
        self.count();
        let next = self.feed.next_ahead(&mut self.catalog).map(|(due_ms, _)| due_ms);
        let horizon = next.map_or(self.reached, |next| next.min(self.reached));
        if horizon != self.horizon {
            self.horizon = horizon;
            self.parts.timer.tell(Notice::Horizon(horizon));
        }
    }

    /// Writes out what is new, closes what the near boundary has reached, and makes both last.
    fn round(&mut self) -> io::Result<()> {
        self.take_news();
        loop {
            // A disk that was full has hardly more room than that.
            let most = if self.full { PIECE_BYTES } else { PASS_BYTES };
            let count = fitting(&self.fresh, most).min(self.parts.inbox.enough()).max(1);
            let count = count.min(self.fresh.len());
            self.pass(count)?;
            if self.fresh.is_empty() {
                break;
            }
            // Nobody waits for all of them.
            self.withdraw();
        }
        // A burst may have made it large.
        self.fresh.shrink_to_fit();
        self.full = false;
        Ok(())
    }

    /// As [`Far::round`], with the first `count` of the new messages.
    fn pass(&mut self, count: usize) -> io::Result<()> {
        let position = self.fresh.get(count).map_or(self.position, Fresh::lsn);
        let mut new = Vec::new();
        let written = self.refile(position, |far, changes| {
            let written = far.copy(changes, &far.fresh[..count])?;
            let reached = far.reached(changes);
            new.extend(reached.iter().filter(|number| !far.catalog.is_closed(**number)));
            Ok((reached, written))
        })?;
        self.hand_to_files(written);
        new.into_iter().for_each(|number| self.feed.open(&self.catalog, number));
        Ok(())
    }

    /// Files that the near boundary has reached and that nothing is taken in from yet.
    fn reached(&self, changes: &Changes) -> Vec<u32> {
        let reached =
            |state: &FileState| !state.closed && state.slot.start_ms < self.boundaries.near;
        self.catalog.all(changes).iter().filter(|s| reached(s)).map(|s| s.number).collect()
    }

    /// The checkpoint names them: the timerlog and the memory need them no more.
    fn hand_to_files(&mut self, written: Written) {
        let (unread, taken): (Vec<_>, Vec<_>) = self
            .fresh
            .drain(..written.taken)
            .map(|one| one.due)
            .partition(|due| written.unread.contains(&due.lsn));
        for due in taken {
            self.parts.lanes.give_back(due.lane, 1);
        }
        self.parts.timer.insert(unread);
        self.parts.counts.written_out(written.by_segment.values().sum());
        self.parts.queue.materialised(written.by_segment);
    }

    /// Counts what the files have. What no disk gives back is not pending any more.
    fn count(&mut self) {
        let lost = self.catalog.take_lost();
        if lost > 0 {
            tracing::error!(lost, "messages in damaged slot files cannot be read");
        }
        if std::mem::take(&mut self.recount) || lost > 0 {
            self.parts.counts.files_have(self.catalog.waiting());
        }
    }

    fn take_news(&mut self) {
        let news = self.parts.inbox.take();
        self.fresh.extend(news.fresh);
        self.catalog.note_ends(&news.ended);
        if news.position > self.position {
            (self.position, self.oldest) = (news.position, news.oldest);
        }
    }

    /// There is no room for slot files: what falls due soon comes from the timerlog, the rest waits.
    fn note_full(&mut self, err: &io::Error) {
        if !self.full {
            tracing::error!(%err, "no room for slot files: far messages stay in the timerlog");
        }
        self.full = true;
        self.keep_near();
        match self.make_room() {
            Err(err) if is_full(&err) => {}
            outcome => self.take(outcome),
        }
        self.round_at = Some(self.parts.clock.wall_ms().saturating_add(TRY_FULL_AFTER_MS));
    }

    /// Fresh messages before the near boundary come from the timerlog.
    fn keep_due(&mut self) {
        let near = self.boundaries.near;
        let kept: Vec<_> = self.fresh.extract_if(.., |one| one.due.due_ms < near).collect();
        self.catalog.keep(kept.iter().map(Fresh::lsn));
        self.parts.timer.insert(kept.into_iter().map(|one| one.due).collect());
    }

    /// Without writing anything: fresh messages before the near boundary go to the wheel as they are
    /// and stay in the timerlog, and files are taken in without an index on disk.
    fn keep_near(&mut self) {
        self.keep_due();
        let near = self.boundaries.near;
        for state in self.catalog.files().copied().collect::<Vec<_>>() {
            let number = state.number;
            if state.slot.start_ms < near && !self.catalog.is_closed(number) {
                let mut note = noting(&self.parts.metrics);
                match self.catalog.close_in_memory(number, &mut note) {
                    Ok(()) => {
                        self.recount = true;
                        self.feed.open(&self.catalog, number);
                    }
                    Err(err) => tracing::error!(%err, number, "a slot file cannot be read"),
                }
            }
        }
        self.reached = near;
    }

    /// After a failure of the disk: nothing is written any more, and everything still comes.
    fn deliver_only(mut self) {
        loop {
            self.withdraw();
            self.take_news();
            if self.parts.inbox.glance().stopped {
                return;
            }
            let now = self.parts.clock.wall_ms();
            self.boundaries = self.boundaries.moved_to(now);
            self.keep_near();
            self.feed();
            let next = self.fresh.iter().map(|one| one.due.due_ms).min();
            let moves = self.boundaries.next_move_ms();
            let deadlines = [next.map(|_| moves), self.feed.next_ms()];
            self.parts.inbox.wait(deadlines.into_iter().flatten().min());
        }
    }

    fn days_to_split(&self) -> impl Iterator<Item = &FileState> {
        let ripe = |state: &&FileState| {
            state.slot.level == Level::Day
                && !state.closed
                && state.slot.start_ms < self.boundaries.days
        };
        self.catalog.files().filter(ripe)
    }

    /// Leaves the disk to those who wait for an answer, as long as the last syncs took; not while messages
    /// come faster than files take them: those who send them would wait for that in the end. `left` are still to be
    /// written of those that came before.
    fn pace(parts: &Parts, left: usize, since: &mut Duration) {
        if !parts.inbox.piles_up(left) {
            let took = parts.clock.monotonic().saturating_sub(*since);
            std::thread::sleep(took.min(Duration::from_millis(20)));
        }
        *since = parts.clock.monotonic();
    }
}

/// Tells of damage: once in the log, and in the count.
fn noting(metrics: &Metrics) -> impl FnMut(&Path, Damage) + use<> {
    let damaged = metrics.store_damaged.clone();
    move |path, bad| {
        damaged.inc();
        bad.log(path, SET_ASIDE);
    }
}
