//! The background thread that adds new slot file entries to the key index. Accepting and delivering
//! messages never wait for it.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use super::database::KeyDatabase;
use super::entries::{AppliedState, IndexBatch, stored_generation};
use super::live_ranges::LiveRanges;
use super::{KeyIndex, directory};
use crate::clock::{Clock, SystemClock};
use crate::disk::access::if_exists;
use crate::disk::failure::{Failure, is_temporary, with_context};
use crate::disk::gradual_free::watch_database;
use crate::store::context::StoreContext;
use crate::store::far::{Checkpoint, FileState, SlotFile};
use crate::store::level::Slot;

use crate::store::thread::spawn;
use crate::util::backoff::Backoff;
use crate::util::database::check_room;

/// A sweep starts when obsolete messages outnumber live ones and reach this count.
const MIN_SWEEP_MESSAGES: u64 = 100_000;
/// After this many starts without a graceful shutdown, the index is suspected and rebuilt.
const MAX_UNCLEAN_STARTS: u64 = 3;
const REBUILD_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// After this long without a failure, the backoff and the count of unclean starts begin again.
const HEALTHY_PERIOD: Duration = Duration::from_secs(600);
/// Minimum time between two log lines about failures.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// An index of this many messages with two keys each takes about 250 MiB.
const MAX_MESSAGES_IN_MEMORY: u64 = 4_000_000;
/// An index in memory moves back to the disk once that has this much room for each message.
const DISK_BYTES_PER_MESSAGE: u64 = 256;
const FREE_SPACE_INTERVAL: Duration = Duration::from_secs(2);

/// Where the next attempt gets its database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The existing files, if they are usable.
    Disk,
    Rebuild,
    /// It is built in memory, while the disk is full.
    Memory,
}

/// Keeps the key index up to date with the checkpoints.
pub(crate) struct KeyIndexer {
    /// The database directory.
    pub(crate) dir: PathBuf,
    pub(crate) ctx: Arc<StoreContext>,
    pub(crate) key_index: Arc<KeyIndex>,
}

impl KeyIndexer {
    /// The thread's loop. After a failure it reopens or rebuilds the index; only lookups are
    /// affected.
    pub(crate) fn run(self) {
        let (clock, mut backoff) = (SystemClock::new(), REBUILD_BACKOFF);
        let mut next_log = Duration::ZERO;
        let mut log_recovery = false;
        let mut source = Source::Disk;
        let _running = self.key_index.running.lock();
        // The far levels have published a checkpoint by now.
        let mut next = self.key_index.wait_to_open(Duration::ZERO);
        while let Some(first) = next {
            let started = clock.monotonic();
            let fits_memory = first.messages() <= MAX_MESSAGES_IN_MEMORY;
            let outcome = self.open_and_index(first, source, &mut log_recovery);
            self.ctx.metrics.store_keys_ready.set(0);
            let Err(err) = outcome else {
                // The indexer was stopped, or an in-memory index can move back to the disk.
                source = Source::Disk;
                next = self.key_index.wait_to_open(Duration::ZERO);
                continue;
            };
            let failure = Failure::of(&err);
            source = match failure {
                Failure::Full if fits_memory => Source::Memory,
                Failure::Full | Failure::Shortage => source,
                Failure::Sync | Failure::Permanent => {
                    invalidate(&self.dir);
                    Source::Rebuild
                }
            };
            if source == Source::Memory && failure == Failure::Full {
                next = self.key_index.wait_to_open(Duration::ZERO);
                if next.is_some() {
                    tracing::warn!(%err, "the disk is full; the key index moves to memory");
                }
                continue;
            }
            self.key_index.mark_unavailable(true);
            let failures = self.ctx.metrics.store_keys_failed.inc() + 1;
            let now = clock.monotonic();
            if now >= started + HEALTHY_PERIOD {
                backoff.reset();
            }
            if now >= next_log {
                (next_log, log_recovery) = (now + LOG_INTERVAL, true);
                tracing::error!(
                    %err,
                    dir = %self.dir.display(),
                    failures,
                    "the key index failed: lookups, cancellations and delayed transactions are \
                     unavailable until it is reopened or rebuilt, which is retried \
                     automatically; held messages are still delivered. If this repeats, check the \
                     data directory's free space, permissions and disk, and the open file limit"
                );
            }
            next = self.key_index.wait_to_open(backoff.next());
        }
    }

    fn open_and_index(
        &self,
        first: Arc<Checkpoint>,
        source: Source,
        log_recovery: &mut bool,
    ) -> io::Result<()> {
        let live = Arc::new(LiveRanges::default());
        let slots: Vec<_> = first.files.iter().map(|state| (state.slot, 0)).collect();
        live.set(slots.iter().copied());
        let (table, applied) = match source {
            Source::Memory => (KeyDatabase::in_memory(&live)?, self.empty_applied_state()),
            // An open that returns an error does not count as an unclean start.
            _ => self.open(&live, &first, source).inspect_err(|_| drop(clear_starts(&self.dir)))?,
        };
        // The index also works without this thread.
        let _watcher = watch_database(self.ctx.dir.disk.clone(), self.dir.clone());
        let table = Arc::new(table);
        let topics = table.topics()?.into_iter().collect();
        let mut reading =
            IndexerRun { indexer: self, live, slots, table, applied, topics, sweep: None };
        let outcome = reading.run(first, log_recovery);
        // Wait for running lookups before closing the database.
        self.key_index.mark_unavailable(false);
        self.key_index.release_log(None, &self.ctx.queue);
        let closed = reading.table.close();
        let closed = clear_starts(&self.dir).and(closed);
        if let Some((sweep, _)) = reading.sweep {
            // The result can be ignored: a panic in that thread ends the process.
            drop(sweep.join());
        }
        outcome.and(closed)
    }

    /// Opens the existing database if it matches `checkpoint`, or else creates an empty one.
    fn open(
        &self,
        live: &Arc<LiveRanges>,
        checkpoint: &Checkpoint,
        source: Source,
    ) -> io::Result<(KeyDatabase, AppliedState)> {
        let open = || {
            record_start(&self.dir)?;
            KeyDatabase::open(&self.dir, live, &self.ctx.dir.disk)
        };
        let is_rebuild = source == Source::Rebuild;
        let found = if is_rebuild || is_invalid(&self.dir) {
            Ok(None)
        } else {
            open().and_then(|table| Ok(table.applied()?.zip(Some(table))))
        };
        let why = match found {
            Ok(Some((applied, table))) if self.matches_checkpoint(&applied, checkpoint) => {
                return Ok((table, applied));
            }
            Ok(Some((_, table))) => {
                // Release the directory lock.
                drop(table);
                "the index does not match the slot files".to_owned()
            }
            Ok(None) => "no usable index exists".to_owned(),
            Err(err) if is_temporary(&err) => return Err(err),
            Err(err) => err.to_string(),
        };
        if !checkpoint.files.is_empty() && !is_rebuild {
            tracing::info!(
                reason = %why,
                "building the key index; far messages cannot be looked up until it is ready"
            );
        }
        invalidate(&self.dir);
        directory::reset(&self.dir)?;
        Ok((open()?, self.empty_applied_state()))
    }

    fn empty_applied_state(&self) -> AppliedState {
        AppliedState { store_id: self.ctx.dir.format.store_id, ..AppliedState::default() }
    }

    /// Whether the disk has room for an index of this many messages.
    fn has_room(&self, messages: u64) -> bool {
        let needed = messages.saturating_mul(DISK_BYTES_PER_MESSAGE);
        check_room(&self.ctx.dir.disk, &self.dir).is_ok()
            && self.ctx.dir.disk.free(&self.dir).ok().is_none_or(|free| free / 2 >= needed)
    }

    fn matches_checkpoint(&self, applied: &AppliedState, checkpoint: &Checkpoint) -> bool {
        let lens: HashMap<_, _> = checkpoint.files.iter().map(|it| (it.number, it.len)).collect();
        let is_not_shorter =
            |(number, len, _): &(u32, u64, u64)| lens.get(number).is_none_or(|l| l >= len);
        applied.store_id == self.ctx.dir.format.store_id
            && applied.generation <= checkpoint.generation
            && applied.position <= checkpoint.position
            && applied.files.iter().all(is_not_shorter)
    }
}

/// Returns the file by which RocksDB recognizes an existing database.
fn marker_path(dir: &Path) -> PathBuf {
    dir.join("CURRENT")
}

/// Returns the file that has one byte per start since the database was last closed or healthy.
fn starts_path(dir: &Path) -> PathBuf {
    dir.join("starts")
}

fn record_start(dir: &Path) -> io::Result<()> {
    std::fs::OpenOptions::new().create(true).append(true).open(starts_path(dir))?.write_all(b".")
}

fn clear_starts(dir: &Path) -> io::Result<()> {
    if_exists(std::fs::remove_file(starts_path(dir))).map(drop)
}

/// Prevents a failed database from being reused, even if it could still be opened.
fn invalidate(dir: &Path) {
    // If this fails, the next startup runs into the same error and rebuilds then.
    drop(std::fs::remove_file(marker_path(dir)));
}

/// Debian's RocksDB build aborts on some corruption instead of returning an error. Counting unclean
/// starts breaks the resulting crash loop.
fn is_invalid(dir: &Path) -> bool {
    let unclean_starts = std::fs::metadata(starts_path(dir)).map_or(0, |file| file.len());
    unclean_starts >= MAX_UNCLEAN_STARTS || !marker_path(dir).exists()
}

/// The result of indexing one checkpoint.
enum IndexOutcome {
    Complete,
    /// A file has been removed since. A later checkpoint has its messages.
    Superseded,
    Stopped,
}

/// The indexer's state while a database is open.
struct IndexerRun<'a> {
    indexer: &'a KeyIndexer,
    live: Arc<LiveRanges>,
    /// The slot and first generation of each file, as last passed to `live`.
    slots: Vec<(Slot, u32)>,
    table: Arc<KeyDatabase>,
    applied: AppliedState,
    topics: BTreeSet<Vec<u8>>,
    /// The running sweep, and the number of obsolete messages when it started.
    sweep: Option<(JoinHandle<()>, u64)>,
}

impl IndexerRun<'_> {
    fn run(&mut self, first: Arc<Checkpoint>, log_recovery: &mut bool) -> io::Result<()> {
        let keys = &self.indexer.key_index;
        // If the start of a build was logged, log its end too.
        let mut is_new =
            self.applied.generation == 0 && !first.files.is_empty() && !keys.has_failed();
        let clock = &self.indexer.ctx.clock;
        let mut healthy_at = Some(clock.monotonic() + HEALTHY_PERIOD);
        let mut next = Some(first);
        while let Some(checkpoint) = next {
            match self.index_checkpoint(&checkpoint)? {
                IndexOutcome::Complete => {
                    keys.mark_ready(checkpoint.generation, &self.table);
                    keys.release_log(None, &self.indexer.ctx.queue);
                    self.indexer.ctx.metrics.store_keys_ready.set(1);
                    if std::mem::take(&mut is_new) | std::mem::take(log_recovery) {
                        let messages = checkpoint.messages();
                        tracing::info!(
                            messages,
                            "the key index is ready; far messages can be looked up"
                        );
                    }
                    self.sweep(&checkpoint);
                    self.index_cancels(&checkpoint)?;
                }
                IndexOutcome::Superseded => {}
                IndexOutcome::Stopped => return Ok(()),
            }
            while self.table.is_in_memory() {
                let has_change = keys.wait_for_change(checkpoint.generation, FREE_SPACE_INTERVAL);
                if self.indexer.has_room(checkpoint.messages()) {
                    tracing::info!("the key index moves back to the disk");
                    return Ok(());
                } else if has_change {
                    break;
                }
            }
            let remaining = healthy_at.map(|at| at.saturating_sub(clock.monotonic()));
            if remaining
                .is_some_and(|it| it.is_zero() || !keys.wait_for_change(checkpoint.generation, it))
            {
                healthy_at = None;
                clear_starts(&self.indexer.dir)?;
            }
            next = keys.next_checkpoint(checkpoint.generation)?;
        }
        Ok(())
    }

    /// Indexes the data appended to slot files since the last indexed checkpoint.
    fn index_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<IndexOutcome> {
        // Until the new entries are written, lookups and sweeps must accept the old ones too.
        self.live.set(self.slots.iter().copied().chain(self.slots_of(checkpoint)));
        let indexed: HashMap<_, _> =
            self.applied.files.iter().map(|(number, len, _)| (*number, *len)).collect();
        let topics = self.topics.len();
        let mut batch = IndexBatch::new(checkpoint.generation);
        let mut outcome = IndexOutcome::Complete;
        for state in &checkpoint.files {
            let from = indexed.get(&state.number).copied().unwrap_or_default();
            match SlotFile::open_to_read(&self.indexer.ctx.dir, state.number) {
                _ if from >= state.len => {}
                Ok(file) if !self.index_file(&file, state, from, &mut batch)? => {
                    return Ok(IndexOutcome::Stopped);
                }
                Ok(_) => {}
                Err(err) if err.kind() != io::ErrorKind::NotFound => {
                    let (number, dir) = (state.number, self.indexer.ctx.dir.far.display());
                    let what = format!("cannot open slot file {number} in {dir}");
                    return Err(with_context(what, &err));
                }
                Err(_) if self.is_superseded(checkpoint) => outcome = IndexOutcome::Superseded,
                // The far thread reports the missing file.
                Err(_) => {}
            }
        }
        if self.topics.len() > topics {
            batch.set_topics(self.topics.iter().map(Vec::as_slice));
        }
        self.record_progress(checkpoint);
        batch.set_applied(&self.applied);
        self.table.write(&mut batch)?;
        // Lookups need the old entries of a removed file's messages until those have new ones.
        if matches!(outcome, IndexOutcome::Complete) {
            self.slots = self.slots_of(checkpoint).collect();
            self.live.set(self.slots.iter().copied());
        }
        Ok(outcome)
    }

    /// Stops at a newer checkpoint, because the timerlog grows until that is indexed.
    fn index_cancels(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let KeyIndexer { ctx, key_index, .. } = self.indexer;
        while self.table.index_cancels(&checkpoint.cancels.files, &ctx.dir)?
            && !key_index.wait_for_change(checkpoint.generation, Duration::ZERO)
        {}
        Ok(())
    }

    fn is_superseded(&self, checkpoint: &Checkpoint) -> bool {
        self.indexer.key_index.latest().is_ok_and(|it| it.generation > checkpoint.generation)
    }

    /// Returns the slot and first generation of each file.
    fn slots_of(&self, checkpoint: &Checkpoint) -> impl Iterator<Item = (Slot, u32)> {
        let first =
            |number| self.applied.first_generations.get(&number).copied().unwrap_or_default();
        checkpoint.files.iter().map(move |state| (state.slot, first(state.number)))
    }

    fn record_progress(&mut self, checkpoint: &Checkpoint) {
        let present: BTreeSet<_> = checkpoint.files.iter().map(|state| state.number).collect();
        let known: BTreeSet<_> = self.applied.files.iter().map(|(number, ..)| *number).collect();
        let generation = stored_generation(checkpoint.generation);
        self.applied.first_generations.retain(|number, _| present.contains(number));
        self.applied
            .first_generations
            .extend(present.difference(&known).map(|it| (*it, generation)));
        let removed = self.applied.files.iter().filter(|(number, ..)| !present.contains(number));
        self.applied.obsolete += removed.map(|(_, _, messages)| messages).sum::<u64>();
        self.applied.generation = checkpoint.generation;
        self.applied.position = checkpoint.position;
        let files = checkpoint.files.iter();
        self.applied.files = files.map(|state| (state.number, state.len, state.messages)).collect();
    }

    /// Indexes a file starting with the block at `from`. Returns `false` if stopped.
    fn index_file(
        &mut self,
        file: &SlotFile,
        state: &FileState,
        from: u64,
        batch: &mut IndexBatch,
    ) -> io::Result<bool> {
        let mut offset = from;
        while offset < state.len {
            if self.indexer.key_index.is_stopped() {
                return Ok(false);
            }
            let head = file.read_block_header(offset, state.len);
            for lane in head.lanes.lanes() {
                if !self.topics.contains(&*lane.topic) {
                    self.topics.insert(lane.topic.to_vec());
                }
            }
            for (entry, hashes) in head.entries_with_hashes() {
                batch.add(entry, hashes);
                if batch.is_full() {
                    self.table.write(batch)?;
                }
            }
            offset = head.end;
        }
        Ok(true)
    }

    /// Starts removing obsolete entries in the background once they outnumber the live ones.
    fn sweep(&mut self, checkpoint: &Checkpoint) {
        if let Some((_, swept)) = self.sweep.take_if(|(sweep, _)| sweep.is_finished()) {
            self.applied.obsolete -= swept;
        }
        let live = checkpoint.messages();
        let threshold = if live == 0 { 1 } else { live.max(MIN_SWEEP_MESSAGES) };
        if self.applied.obsolete < threshold || self.sweep.is_some() || !self.table.has_room() {
            return;
        }
        let table = Arc::clone(&self.table);
        match spawn("store-sweep", move || table.sweep()) {
            Ok(sweep) => self.sweep = Some((sweep, self.applied.obsolete)),
            Err(err) => tracing::warn!(%err, "cannot start the key index compaction thread"),
        }
    }
}
