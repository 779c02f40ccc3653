//! The far levels. Messages due after the near boundary are stored in slot files and loaded back
//! into memory shortly before they are due.
//!
//! ```text
//! writer ─► inbox ─► round: copy timerlog records to slot files ─► checkpoint ─► free segments
//!                    split day files into hour files
//! boundary advances ─► seal files (sorted index) ─► load entries into the wheel, in due order
//! completions ─► inbox ─► completed sets, at the next checkpoint ─► remove finished files
//! ```
//!
//! A single thread owns this state. Data is valid only once a checkpoint references it, so a crash
//! between any two steps leaves either the old state or the new one.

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

/// Maximum time that updates wait in the inbox before a round starts.
const ROUND_WITHIN_MS: i64 = 15_000;
/// Retry interval while the disk is full. Holds are rejected until a round finds free space.
const TRY_FULL_AFTER_MS: i64 = 3_000;

/// Returns the directory that contains the slot files.
pub(super) fn dir_of(data_dir: &Path) -> PathBuf {
    data_dir.join("far")
}

/// The state of the far levels as found by recovery.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) checkpoint: Checkpoint,
    /// Pending far messages not yet copied to a slot file, in LSN order.
    pub(super) fresh: Vec<Fresh>,
    /// Completions that may be missing from the completed sets.
    pub(super) ended: Vec<(EpochMs, Lsn)>,
    /// Far messages that completed before they were copied to a slot file.
    pub(super) unfiled: Vec<Lsn>,
    /// The end of the timerlog.
    pub(super) position: Lsn,
    /// The start of the timerlog.
    pub(super) oldest: Lsn,
}

/// Dependencies of the far thread.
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
    /// Called with each checkpoint, before the messages it covers are removed from the timerlog.
    pub(super) follower: Box<dyn Fn(&Checkpoint) + Send>,
    pub(super) boundaries: Boundaries,
}

/// State of the far thread.
pub(super) struct Far {
    parts: Parts,
    catalog: Catalog,
    feed: Feed,
    boundaries: Boundaries,
    /// The loader knows every file with messages due before this time.
    reached: EpochMs,
    /// The last value sent as [`Notice::Horizon`].
    horizon: EpochMs,
    /// Far messages not yet copied to a slot file.
    fresh: Vec<Fresh>,
    position: Lsn,
    oldest: Lsn,
    /// When to run the next round if nothing triggers one earlier.
    round_at: Option<EpochMs>,
    /// Whether the last round failed because the disk was full.
    full: bool,
    /// Whether a write or sync of the far levels has failed.
    failed: bool,
    /// The earliest time for the next spill.
    relieve_at: EpochMs,
    /// Whether a spill request to the dispatcher is in flight.
    sheds: bool,
    /// Whether the on-disk message count has changed other than by loading or spilling.
    recount: bool,
    /// Compacted segments that the next checkpoint releases.
    emptied: Option<Emptied>,
}

// === impl Far ===

impl Far {
    /// Resumes from the recovered state and removes files that the checkpoint does not reference.
    pub(super) fn new(parts: Parts, found: Found) -> io::Result<Self> {
        let mut catalog =
            Catalog::open(parts.dir.clone(), parts.format, parts.disk.clone(), found.checkpoint)?;
        (parts.follower)(&catalog.checkpoint);
        let mut note = noting(&parts.metrics);
        catalog.reopen(&mut note)?;
        catalog.note_ends(&found.ended);
        // Otherwise they would be assumed to be in the slot files for their due times.
        catalog.keep(found.unfiled);
        // Completed messages must not be loaded.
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
            // The first round reports to the timerlog which messages are in slot files.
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

    /// Loads the messages due before the near boundary. The wheel must release nothing until this
    /// returns, so that overdue messages from all levels are delivered in due order.
    pub(super) fn catch_up(&mut self) {
        // Copying recently accepted messages can be slow, so leave it to the first round.
        self.keep_due();
        let outcome = self.pass(0);
        if outcome.is_ok() {
            self.reached = self.boundaries.near;
        }
        self.take(outcome);
        self.round_at = Some(EpochMs::MIN);
    }

    /// Runs the far thread. After any failure other than a full disk the store rejects new holds,
    /// but messages in slot files are still delivered.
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

    /// Copies, seals and splits until the slot files match the current boundaries.
    fn advance(&mut self) -> io::Result<()> {
        loop {
            self.round()?;
            self.load_wheel();
            if !self.split()? {
                self.reached = self.boundaries.near;
                return Ok(());
            }
            while self.split()? {
                self.load_wheel();
            }
            // Repeat, because some of the new hour files may be before the near boundary.
        }
    }

    /// Handles the result of a job, then loads the wheel.
    fn take(&mut self, outcome: io::Result<()>) {
        match outcome {
            Ok(()) => {}
            Err(err) if is_full(&err) => self.note_full(&err),
            Err(err) => {
                self.failed = true;
                self.parts.queue.fail(&format!("cannot update slot files: {err}"));
                self.keep_near();
            }
        }
        self.load_wheel();
    }

    fn load_wheel(&mut self) {
        if let Some(dues) = self.parts.inbox.take_given() {
            self.sheds = false;
            self.put_back(dues);
        }
        // No refill during a spill: a lane's stop must not advance while the spill may lower it.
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

    /// Copies new messages, seals the files that the near boundary has reached, and commits both.
    fn round(&mut self) -> io::Result<()> {
        self.take_news();
        loop {
            // A disk that was just full probably has little free space.
            let most = if self.full { PIECE_BYTES } else { PASS_BYTES };
            let count = fitting(&self.fresh, most).min(self.parts.inbox.enough()).max(1);
            let count = count.min(self.fresh.len());
            self.pass(count)?;
            if self.fresh.is_empty() {
                break;
            }
            // Withdrawals should not have to wait for the whole round.
            self.withdraw();
        }
        // Release the capacity left over from a burst.
        self.fresh.shrink_to_fit();
        self.full = false;
        Ok(())
    }

    /// Like [`Far::round`], but copies only the first `count` uncopied messages.
    fn pass(&mut self, count: usize) -> io::Result<()> {
        let position = self.fresh.get(count).map_or(self.position, Fresh::lsn);
        let mut new = Vec::new();
        let written = self.refile(position, |far, changes| {
            let written = far.copy(changes, &far.fresh[..count])?;
            let reached = far.files_to_seal(changes);
            new.extend(reached.iter().filter(|number| !far.catalog.is_closed(**number)));
            Ok((reached, written))
        })?;
        self.hand_to_files(written);
        new.into_iter().for_each(|number| self.feed.open(&self.catalog, number));
        Ok(())
    }

    /// Returns the unsealed files that the near boundary has reached.
    fn files_to_seal(&self, changes: &Changes) -> Vec<u32> {
        let is_reached =
            |state: &FileState| !state.closed && state.slot.start_ms < self.boundaries.near;
        self.catalog.all(changes).iter().filter(|s| is_reached(s)).map(|s| s.number).collect()
    }

    /// Releases checkpointed messages from memory and from their timerlog segments.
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

    /// Updates the on-disk message count. Unreadable messages no longer count as pending.
    fn count(&mut self) {
        let lost = self.catalog.take_lost();
        if lost > 0 {
            tracing::error!(lost, "cannot read messages from corrupt slot files");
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

    /// Handles a full disk: messages due soon are delivered from the timerlog, the rest wait there.
    fn note_full(&mut self, err: &io::Error) {
        if !self.full {
            tracing::error!(%err, "no disk space for slot files; messages stay in the timerlog");
        }
        self.full = true;
        self.keep_near();
        match self.make_room() {
            Err(err) if is_full(&err) => {}
            outcome => self.take(outcome),
        }
        self.round_at = Some(self.parts.clock.wall_ms().saturating_add(TRY_FULL_AFTER_MS));
    }

    /// Puts uncopied messages due before the near boundary into the wheel. Their records are
    /// retained in the timerlog.
    fn keep_due(&mut self) {
        let near = self.boundaries.near;
        let kept: Vec<_> = self.fresh.extract_if(.., |one| one.due.due_ms < near).collect();
        self.catalog.keep(kept.iter().map(Fresh::lsn));
        self.parts.timer.insert(kept.into_iter().map(|one| one.due).collect());
    }

    /// Makes everything before the near boundary deliverable without writing to disk. Uncopied
    /// messages stay in the timerlog, and slot files are indexed in memory.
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
                    Err(err) => tracing::error!(%err, number, "cannot read slot file"),
                }
            }
        }
        self.reached = near;
    }

    /// Runs after a disk failure: keeps delivering messages but writes nothing.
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
            self.load_wheel();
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

    /// Yields the disk to timerlog commits by sleeping as long as the last syncs took, up to 20 ms.
    /// Does not sleep while messages arrive faster than they are copied, because that would
    /// eventually block producers. `remaining` is the number of messages taken from the inbox but
    /// not yet copied.
    fn pace(parts: &Parts, left: usize, since: &mut Duration) {
        if !parts.inbox.piles_up(left) {
            let took = parts.clock.monotonic().saturating_sub(*since);
            std::thread::sleep(took.min(Duration::from_millis(20)));
        }
        *since = parts.clock.monotonic();
    }
}

/// Returns a callback that logs corruption and counts it in the metrics.
fn noting(metrics: &Metrics) -> impl FnMut(&Path, Damage) + use<> {
    let damaged = metrics.store_damaged.clone();
    move |path, bad| {
        damaged.inc();
        bad.log(path, SET_ASIDE);
    }
}
