//! Opens the store: locks and validates the directory, runs recovery and starts the threads.

use std::cell::Cell;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{oneshot, watch};

use super::check::scrub::{ScrubStop, Scrubber};
use super::counts::PendingCounts;
use super::error::OpenError;
use super::far;
use super::free_space::FreeSpace;
use super::handle::{Inner, Opening, StateAtStart, Store};
use super::level::Boundaries;
use super::log::lock_and_format::{self, DirLock, Format};
use super::log::segment::HEADER_LEN;
use super::log::segment_allocator::SegmentAllocator;
use super::log::segments::Segments;
use super::log::timerlog::Timerlog;
use super::lost_completions;
use super::message::{Due, Lsn};
use super::near::lane_ids::LaneIds;
use super::near::order_gate::Notice;
use super::near::relocated::Relocations;
use super::options::{NEAR_BYTES, Options};
use super::progress_files::{OUTDATED_FAR, ProgressFiles};
use super::query::Finder;
use super::query::history::{self, History, HistoryWriter};
use super::query::key_index::{self, KeyIndex, KeyIndexer};
use super::queues::to_far::FarInbox;
use super::queues::to_wheel::WheelHandle;
use super::queues::to_writer::CommitQueue;
use super::reader::{Reader, RecordFiles};
use super::recovery::{RecoveredStore, Recoverer, Recovery};
use super::replication::Replicator;
use super::thread::spawn;
use super::writer::Writer;
use crate::clock::{Clock, EpochMs};
use crate::disk::Disk;
use crate::metrics::Metrics;
use crate::sync::Mutex;

/// Startup warns about messages that are overdue by at least this long: one hour.
const LONG_OVERDUE_MS: i64 = 3_600_000;

/// Everything the writer thread needs to recover the store and start the other threads.
struct Engine {
    options: Options,
    format: Format,
    disk: Disk,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
    queue: Arc<CommitQueue>,
    timer: Arc<WheelHandle>,
    lanes: Arc<LaneIds>,
    counts: Arc<PendingCounts>,
    segments: Arc<Segments>,
    relocations: Arc<Relocations>,
    keys: Arc<KeyIndex>,
    history: Arc<History>,
    scrub: Arc<ScrubStop>,
    space: Arc<FreeSpace>,
    due: UnboundedSender<Notice>,
    far: Arc<FarInbox>,
    unsealed: Arc<Mutex<far::UnsealedSlots>>,
    source: RecordFiles,
    replicator: Option<Arc<dyn Replicator>>,
    at_start: Arc<StateAtStart>,
    progress: Arc<ProgressFiles>,
    /// Held until the last write is done.
    _lock: DirLock,
}

impl Store {
    /// Locks the directory and starts recovery in the background. Fails immediately, without
    /// changing anything, if the directory is locked, has a newer format or is not writable.
    pub fn open(
        options: Options,
        clock: Arc<dyn Clock>,
        metrics: &Metrics,
    ) -> Result<Opening, OpenError> {
        open(options, clock, metrics, None)
    }

    /// Like [`Store::open`], and reports all changes to `replicator`.
    pub(crate) fn open_with(
        options: Options,
        clock: Arc<dyn Clock>,
        metrics: &Metrics,
        replicator: Option<Arc<dyn Replicator>>,
    ) -> Result<Opening, OpenError> {
        open(options, clock, metrics, replicator)
    }
}

fn lock_and_prepare(options: &Options, disk: &Disk) -> Result<(DirLock, Format), OpenError> {
    let dir = &options.dir;
    lock_and_format::check_format(dir)?;
    let lock = lock_and_format::lock(dir)?;
    let format = lock_and_format::read_or_create(dir, options.segment_bytes, disk)?;
    create_dirs(&[&lock_and_format::dir_of(dir), &far::dir_of(dir)], dir, disk)?;
    Ok((lock, format))
}

fn open(
    options: Options,
    clock: Arc<dyn Clock>,
    metrics: &Metrics,
    replicator: Option<Arc<dyn Replicator>>,
) -> Result<Opening, OpenError> {
    let (dir, disk) = (options.dir.clone(), Disk::new(Arc::clone(&options.fault)));
    let (lock, format) = lock_and_prepare(&options, &disk)?;
    let counts = Arc::new(PendingCounts::new(options.near_memory / NEAR_BYTES, metrics));
    let history = new_history(&options, format, &clock, metrics);
    let start = || {
        let queue =
            Arc::new(CommitQueue::new(Arc::clone(&clock), options.stall, Arc::clone(&counts)));
        let (due, due_rx) = unbounded_channel();
        let (recovered, recovered_rx) = oneshot::channel();
        let (ended, ended_rx) = watch::channel(false);
        let (segments, relocations, keys) = Default::default();
        let source = RecordFiles {
            log_dir: lock_and_format::dir_of(&dir),
            far_dir: far::dir_of(&dir),
            format,
            segments: Arc::clone(&segments),
            relocated: Arc::clone(&relocations),
            corrupt_count: metrics.store_damaged.clone(),
        };
        let far = Arc::new(FarInbox::new(clock.alarm()?, Arc::clone(&counts)));
        let finder = Finder::new(source.clone(), Arc::clone(&queue), Arc::clone(&keys));
        let shared = Arc::new(Inner {
            far: Arc::downgrade(&far),
            withdrawn: Arc::clone(&finder.withdrawn),
            queue,
            timer: Arc::new(WheelHandle::new(clock.alarm()?, Arc::clone(&counts))),
            lanes: Arc::new(LaneIds::default()),
            counts: Arc::clone(&counts),
            reader: Reader::start(&source)?,
            finder,
            history: Arc::clone(&history),
            disk: disk.clone(),
            max_record_bytes: format.largest_record(),
            space: Arc::new(FreeSpace::from_options(&options, disk.clone(), metrics)),
            closed: ended_rx,
            delivery_waiters: Arc::default(),
            replicator: replicator.clone(),
            at_start: Arc::default(),
        });
        let engine = Engine {
            progress: Arc::new(ProgressFiles::new(&dir, format, &disk)),
            far,
            unsealed: Arc::clone(&shared.finder.unsealed),
            options,
            format,
            disk,
            clock,
            metrics: metrics.clone(),
            queue: Arc::clone(&shared.queue),
            timer: Arc::clone(&shared.timer),
            lanes: Arc::clone(&shared.lanes),
            counts,
            segments,
            relocations,
            keys,
            history,
            scrub: Arc::default(),
            space: Arc::clone(&shared.space),
            due,
            source,
            replicator,
            at_start: Arc::clone(&shared.at_start),
            _lock: lock,
        };
        spawn("store-writer", move || {
            engine.run(recovered);
            ended.send_replace(true);
        })?;
        Ok(Opening { store: Store { shared }, due: due_rx, recovered: recovered_rx })
    };
    start().map_err(OpenError::io("cannot start threads for", &dir))
}

fn new_history(
    options: &Options,
    format: Format,
    clock: &Arc<dyn Clock>,
    metrics: &Metrics,
) -> Arc<History> {
    let clock = Arc::clone(clock);
    let damage_count = metrics.store_damaged.clone();
    Arc::new(History::new(&options.dir, format.store_id, clock, options.history, damage_count))
}

fn create_dirs(folders: &[&Path], dir: &Path, disk: &Disk) -> Result<(), OpenError> {
    for folder in folders {
        std::fs::create_dir_all(folder).map_err(OpenError::io("cannot create", folder))?;
    }
    disk.sync_dir(dir).map_err(OpenError::io("cannot sync", dir))
}

impl Engine {
    fn run(self, recovered: oneshot::Sender<Result<Recovery, OpenError>>) {
        let path = &self.options.dir;
        let queue = Arc::clone(&self.queue);
        // Started first, so that holds also time out during recovery.
        let watchdog = spawn("store-watch", move || queue.run_watchdog());
        let watchdog = watchdog.map_err(OpenError::io("cannot start threads for", path));
        let outcome = watchdog.and_then(|_| self.recover()).and_then(|(initial, withdrawn)| {
            let mut report = initial.report.clone();
            let start = self.start(initial, withdrawn);
            let start = start.map_err(OpenError::io("cannot start threads for", path))?;
            report.pending = self.counts.pending() + self.counts.far();
            Ok((start.0, start.1, report))
        });
        match outcome {
            Ok((writer, threads, report)) => {
                self.queue.open();
                // Nothing else sets it.
                let _set = self.at_start.log_end.set(writer.log.end());
                drop(recovered.send(Ok(report)));
                writer.run();
                self.far.stop();
                self.keys.stop();
                self.scrub.stop();
                self.history.stop();
                // A panic in any of them would have aborted the process.
                threads.into_iter().for_each(|thread| drop(thread.join()));
                self.record_shutdown();
            }
            Err(err) => {
                let queue = Arc::clone(&self.queue);
                // Release the directory lock before reporting the error, so callers can reopen it.
                drop(self);
                queue.poison(&err.to_string());
                queue.close();
                drop(recovered.send(Err(err)));
            }
        }
    }

    fn record_shutdown(&self) {
        if self.queue.poisoned().is_none() {
            let log = self.segments.snapshot();
            // Recovery may go back from a blank segment to the one before.
            let end = if log.end > HEADER_LEN { self.format.lsn(log.seq, log.end) } else { Lsn(0) };
            self.progress.record_shutdown(end, &self.far.cancels.all());
        }
    }

    /// Also returns the messages whose completions were lost.
    fn recover(&self) -> Result<(RecoveredStore, Vec<Due>), OpenError> {
        let saved =
            self.progress.load().map_err(OpenError::io("cannot read", &self.options.dir))?;
        let far_dir = far::dir_of(&self.options.dir);
        let recoverer = Recoverer {
            log_dir: &lock_and_format::dir_of(&self.options.dir),
            far_dir: &far_dir,
            format: self.format,
            disk: &self.disk,
            clock: &*self.clock,
            lanes: &self.lanes,
            was_used: key_index::dir_of(&self.options.dir).join("CURRENT").exists(),
            saved: &saved,
            progress: Default::default(),
        };
        let mut initial = recoverer.recover()?;
        let far = &initial.far;
        let uncovered =
            far::find_uncovered_file(&far_dir, &far.checkpoint, &self.format, far.oldest)
                .map_err(OpenError::io("cannot read", &far_dir))?;
        if let Some(file) = uncovered {
            return Err(OpenError::OldCheckpoint(file));
        }
        if saved.is_outdated(&far.checkpoint, far.oldest, &self.format) {
            return Err(OpenError::io("cannot use", &far_dir)(std::io::Error::other(OUTDATED_FAR)));
        }
        if initial.report.damaged == 0 {
            return Ok((initial, Vec::new()));
        }
        let is_checkpointed = far.checkpoint.position >= saved.log_end;
        let cancels = if is_checkpointed { &[][..] } else { &saved.cancels };
        let withdrawn = lost_completions::withdraw(&mut initial, cancels, &far_dir, &self.format);
        Ok((initial, withdrawn.map_err(OpenError::io("cannot read", &far_dir))?))
    }

    /// Records the latest due time of the recovered near messages and sealed files. Call this
    /// before more messages become near.
    fn record_recovered_near_time(&self, in_log: &[Due], far: &mut far::Far) {
        let near_ms = in_log.iter().map(|it| it.due_ms).chain(far.latest_sealed_due_ms()).max();
        // Nothing else sets it.
        let _set = self.at_start.near_ms.set(near_ms.unwrap_or(EpochMs::MIN));
    }

    /// Starts the other threads and inserts the recovered messages into the wheel.
    fn start(
        &self,
        initial: RecoveredStore,
        withdrawn: Vec<Due>,
    ) -> std::io::Result<(Writer, Vec<thread::JoinHandle<()>>)> {
        initial.segments.move_into(&self.segments);
        self.counts.add_recovered(initial.dues.len() as u64 + initial.far.uncopied.len() as u64);
        self.complete_again(withdrawn);
        self.metrics.store_damaged.inc_by(initial.report.damaged);
        warn_if_long_overdue(&initial, self.clock.wall_ms());
        let allocator = SegmentAllocator::start(
            lock_and_format::dir_of(&self.options.dir),
            self.format,
            self.disk.clone(),
            Arc::clone(&self.clock),
        )?;
        let log = Timerlog::new(
            self.format,
            self.disk.clone(),
            allocator,
            Arc::clone(&self.segments),
            initial.recovered,
        );
        let boundaries = Boundaries::at(self.clock.wall_ms());
        let _wait = far::wait_for_descriptors(&self.queue);
        let mut far = far::Far::new(self.far_context(boundaries), initial.far)?;
        self.record_recovered_near_time(&initial.dues, &mut far);
        let mut writer = Writer {
            far: Arc::clone(&self.far),
            boundaries,
            uncopied: Vec::new(),
            far_completions: Vec::new(),
            queue: Arc::clone(&self.queue),
            log,
            timer: Arc::clone(&self.timer),
            lanes: Arc::clone(&self.lanes),
            counts: Arc::clone(&self.counts),
            metrics: self.metrics.clone(),
            clock: Arc::clone(&self.clock),
            flush: self.options.flush,
            dirty_since: None,
            completions: Vec::new(),
            on_durable: Vec::new(),
            last_batch: 0,
            last_sync: Duration::ZERO,
            rejected: 0,
            relocations: Arc::clone(&self.relocations),
            space: Arc::clone(&self.space),
            replicator: self.replicator.clone(),
        };
        writer.begin();
        far.catch_up();
        self.timer.insert(initial.dues);
        let (timer, clock, due) =
            (Arc::clone(&self.timer), Arc::clone(&self.clock), self.due.clone());
        // Queue one prefetch behind the running one; any more would be too late to help.
        let (prefetch_tx, prefetch_rx) = sync_channel(1);
        let source = self.source.clone();
        spawn("store-ahead", move || source.read_ahead(&prefetch_rx))?;
        spawn("store-wheel", move || timer.run(&*clock, &due, &prefetch_tx))?;
        let mut threads = vec![spawn("store-far", move || far.run())?];
        let indexer = self.key_indexer();
        threads.push(spawn("store-keys", move || indexer.run())?);
        threads.extend(self.start_scrubber()?);
        threads.extend(self.start_history()?);
        Ok((writer, threads))
    }

    /// Accounts for the messages as if the wheel had released them, and queues their completions.
    fn complete_again(&self, dues: Vec<Due>) {
        self.counts.add_recovered(dues.len() as u64);
        self.counts.add_overdue(dues.len() as u64);
        for due in dues {
            self.queue.complete(due);
        }
    }

    fn far_context(&self, boundaries: Boundaries) -> far::FarContext {
        let keys = Arc::clone(&self.keys);
        let progress = Arc::clone(&self.progress);
        let on_checkpoint = move |checkpoint: &far::Checkpoint| {
            keys.publish(checkpoint);
            progress.record_checkpoint(checkpoint);
        };
        far::FarContext {
            dir: far::dir_of(&self.options.dir),
            log_dir: lock_and_format::dir_of(&self.options.dir),
            format: self.format,
            disk: self.disk.clone(),
            min_free: self.options.min_free,
            clock: Arc::clone(&self.clock),
            metrics: self.metrics.clone(),
            queue: Arc::clone(&self.queue),
            inbox: Arc::clone(&self.far),
            unsealed: Arc::clone(&self.unsealed),
            timer: Arc::clone(&self.timer),
            lanes: Arc::clone(&self.lanes),
            counts: Arc::clone(&self.counts),
            segments: Arc::clone(&self.segments),
            relocations: Arc::clone(&self.relocations),
            on_checkpoint: Box::new(on_checkpoint),
            boundaries,
        }
    }

    fn key_indexer(&self) -> KeyIndexer {
        KeyIndexer {
            dir: key_index::dir_of(&self.options.dir),
            far_dir: far::dir_of(&self.options.dir),
            format: self.format,
            key_index: Arc::clone(&self.keys),
            disk: self.disk.clone(),
            metrics: self.metrics.clone(),
        }
    }

    fn start_history(&self) -> std::io::Result<Vec<thread::JoinHandle<()>>> {
        let start = |(history, max_bytes, gauge): (Arc<History>, _, _)| {
            history.start();
            let disk = self.disk.clone();
            let writer =
                HistoryWriter { history, disk, max_bytes, min_free: self.options.min_free, gauge };
            spawn("store-history", move || writer.run())
        };
        let gauge = self.metrics.store_history_bytes.clone();
        let main = (Arc::clone(&self.history), history::MAX_TOTAL_BYTES, gauge);
        let replaced = self.history.replaced.clone();
        let replaced = replaced.map(|it| (it, history::MAX_REPLACED_BYTES, Default::default()));
        [main]
            .into_iter()
            .chain(replaced)
            .filter(|_| !self.options.history.is_zero())
            .map(start)
            .collect()
    }

    fn start_scrubber(&self) -> std::io::Result<Option<thread::JoinHandle<()>>> {
        let scrubber = Scrubber {
            far_dir: far::dir_of(&self.options.dir),
            format: self.format,
            segments: Arc::clone(&self.segments),
            history: Arc::clone(&self.history),
            clock: Arc::clone(&self.clock),
            metrics: self.metrics.clone(),
            rate: self.options.scrub_rate,
            stop: Arc::clone(&self.scrub),
            reported: HashSet::new(),
            unthrottled_bytes: Cell::default(),
        };
        let enabled = scrubber.rate > 0;
        enabled.then(|| spawn("store-scrub", move || scrubber.run())).transpose()
    }
}

/// A restored backup is indistinguishable from a long downtime, so this can only warn.
fn warn_if_long_overdue(initial: &RecoveredStore, now_ms: EpochMs) {
    let in_memory = initial.dues.iter().map(|due| due.due_ms);
    let in_files = initial.far.checkpoint.files.iter().map(|state| state.slot.end_ms());
    let earliest = in_memory.chain(in_files).min().unwrap_or(now_ms);
    let overdue_ms = now_ms.saturating_sub(earliest);
    if overdue_ms >= LONG_OVERDUE_MS {
        tracing::warn!(
            hours = overdue_ms / LONG_OVERDUE_MS,
            "delivering messages that are long overdue; if this directory is an older copy, \
             messages delivered since the copy was made are delivered again as duplicates"
        );
    }
}
