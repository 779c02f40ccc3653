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

use super::check::scrub::{Scrubber, Stop};
use super::counts::Counts;
use super::error::OpenError;
use super::far;
use super::free_space::Space;
use super::handle::{Inner, Opening, Store};
use super::level::Boundaries;
use super::log::lock_and_format::{self, Format, Lock};
use super::log::segment_allocator::Keeper;
use super::log::segments::Segments;
use super::log::timerlog::Timerlog;
use super::near::lane_ids::Lanes;
use super::near::order_gate::Notice;
use super::near::relocated::Moved;
use super::options::{NEAR_BYTES, Options};
use super::query::Finder;
use super::query::history::{Chronicler, History};
use super::query::key_index::{self, Follower, Keys};
use super::queues::to_far::Inbox;
use super::queues::to_wheel::Timer;
use super::queues::to_writer::CommitQueue;
use super::reader::{Reader, Source};
use super::recovery::{Found, Recoverer, Recovery};
use super::thread::spawn;
use super::writer::Writer;
use crate::clock::{Clock, EpochMs};
use crate::disk::Disk;
use crate::metrics::Metrics;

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
    timer: Arc<Timer>,
    lanes: Arc<Lanes>,
    counts: Arc<Counts>,
    segments: Arc<Segments>,
    moved: Arc<Moved>,
    keys: Arc<Keys>,
    history: Arc<History>,
    scrub: Arc<Stop>,
    space: Arc<Space>,
    due: UnboundedSender<Notice>,
    far: Arc<Inbox>,
    source: Source,
    /// Held until the last write is done.
    _lock: Lock,
}

impl Store {
    /// Locks the directory and starts recovery in the background. Fails immediately, without
    /// changing anything, if the directory is locked, has a newer format or is not writable.
    pub fn open(
        options: Options,
        clock: Arc<dyn Clock>,
        metrics: &Metrics,
    ) -> Result<Opening, OpenError> {
        open(options, clock, metrics)
    }
}

fn open(options: Options, clock: Arc<dyn Clock>, metrics: &Metrics) -> Result<Opening, OpenError> {
    let dir = options.dir.clone();
    lock_and_format::refuse_unusable(&dir)?;
    let lock = lock_and_format::lock(&dir)?;
    let disk = Disk::new(Arc::clone(&options.fault));
    let format = lock_and_format::read_or_create(&dir, options.segment_bytes, &disk)?;
    let (log_dir, far_dir) = (lock_and_format::dir_of(&dir), far::dir_of(&dir));
    make(&[&log_dir, &far_dir], &dir, &disk)?;
    let counts = Arc::new(Counts::new(options.near_memory / NEAR_BYTES, metrics));
    let cannot_start =
        |source| OpenError::Io { what: "cannot start threads for", path: dir, source };
    let history = Arc::new(History::new(&options.dir, format.store_id, Arc::clone(&clock)));
    let start = || {
        let queue = CommitQueue::new(Arc::clone(&clock), options.stall, Arc::clone(&counts));
        let (due, due_receiver) = unbounded_channel();
        let (recovered, recovered_receiver) = oneshot::channel();
        let (ended, ended_receiver) = watch::channel(false);
        let (segments, moved, keys) = <(Arc<Segments>, Arc<Moved>, Arc<Keys>)>::default();
        let source = Source {
            log_dir,
            far_dir,
            format,
            segments: Arc::clone(&segments),
            moved: Arc::clone(&moved),
            damaged: metrics.store_damaged.clone(),
        };
        let far = Arc::new(Inbox::new(clock.alarm()?, Arc::clone(&counts)));
        let shared = Inner {
            far: Arc::downgrade(&far),
            queue: Arc::new(queue),
            timer: Arc::new(Timer::new(clock.alarm()?, Arc::clone(&counts))),
            lanes: Arc::new(Lanes::default()),
            counts: Arc::clone(&counts),
            reader: Reader::start(&source)?,
            finder: Finder::new(source.clone(), Arc::clone(&keys)),
            history: Arc::clone(&history),
            largest_record: format.largest_record(),
            space: Arc::new(Space::of(&options, disk.clone(), metrics)),
            ended: ended_receiver,
            completions: Arc::default(),
            withdrawn: Arc::default(),
        };
        let engine = Engine {
            far,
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
            moved,
            keys,
            history,
            scrub: Arc::default(),
            space: Arc::clone(&shared.space),
            due,
            source,
            _lock: lock,
        };
        spawn("store-writer", move || {
            engine.run(recovered);
            ended.send_replace(true);
        })?;
        let store = Store { shared: Arc::new(shared) };
        Ok(Opening { store, due: due_receiver, recovered: recovered_receiver })
    };
    start().map_err(cannot_start)
}

fn make(folders: &[&Path], dir: &Path, disk: &Disk) -> Result<(), OpenError> {
    for made in folders {
        std::fs::create_dir_all(made).map_err(OpenError::io("cannot create", made))?;
    }
    disk.sync_dir(dir).map_err(OpenError::io("cannot sync", dir))
}

impl Engine {
    fn run(self, recovered: oneshot::Sender<Result<Recovery, OpenError>>) {
        let path = &self.options.dir;
        let queue = Arc::clone(&self.queue);
        // Started first, so that holds also time out during recovery.
        let watched = spawn("store-watch", move || queue.watch());
        let watched = watched.map_err(OpenError::io("cannot start threads for", path));
        let outcome = watched.and_then(|_| self.recover()).and_then(|found| {
            let mut report = found.report.clone();
            let start = self.start(found);
            let start = start.map_err(OpenError::io("cannot start threads for", path))?;
            report.pending = self.counts.pending() + self.counts.far();
            Ok((start.0, start.1, report))
        });
        match outcome {
            Ok((writer, threads, report)) => {
                self.queue.open();
                drop(recovered.send(Ok(report)));
                writer.run();
                self.far.stop();
                self.keys.stop();
                self.scrub.stop();
                self.history.stop();
                // A panic in any of them would have aborted the process.
                threads.into_iter().for_each(|thread| drop(thread.join()));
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

    fn recover(&self) -> Result<Found, OpenError> {
        let far_dir = far::dir_of(&self.options.dir);
        let recoverer = Recoverer {
            log_dir: &lock_and_format::dir_of(&self.options.dir),
            far_dir: &far_dir,
            format: self.format,
            disk: &self.disk,
            clock: &*self.clock,
            lanes: &self.lanes,
            was_used: key_index::dir_of(&self.options.dir).join("CURRENT").exists(),
        };
        let found = recoverer.recover()?;
        let far = &found.far;
        let unknown = far::unknown(&far_dir, &far.checkpoint, &self.format, far.oldest)
            .map_err(OpenError::io("cannot read", &far_dir))?;
        match unknown {
            Some(file) => Err(OpenError::OldCheckpoint(file)),
            None => Ok(found),
        }
    }

    /// Starts the other threads and inserts the recovered messages into the wheel.
    fn start(&self, found: Found) -> std::io::Result<(Writer, Vec<thread::JoinHandle<()>>)> {
        found.segments.move_into(&self.segments);
        self.counts.found(found.dues.len() as u64 + found.far.fresh.len() as u64);
        self.metrics.store_damaged.inc_by(found.report.damaged);
        warn_of_overdue(&found, self.clock.wall_ms());
        let keeper = Keeper::start(
            lock_and_format::dir_of(&self.options.dir),
            self.format,
            self.disk.clone(),
            Arc::clone(&self.clock),
        )?;
        let log = Timerlog::new(
            self.format,
            self.disk.clone(),
            keeper,
            Arc::clone(&self.segments),
            found.recovered,
        );
        let boundaries = Boundaries::at(self.clock.wall_ms());
        let mut far = far::Far::new(self.far_parts(boundaries), found.far)?;
        let mut writer = Writer {
            far: Arc::clone(&self.far),
            boundaries,
            fresh: Vec::new(),
            far_ended: Vec::new(),
            queue: Arc::clone(&self.queue),
            log,
            timer: Arc::clone(&self.timer),
            lanes: Arc::clone(&self.lanes),
            counts: Arc::clone(&self.counts),
            metrics: self.metrics.clone(),
            clock: Arc::clone(&self.clock),
            flush: self.options.flush,
            dirty_since: None,
            backlog: Vec::new(),
            ended: Vec::new(),
            last_batch: 0,
            last_sync: Duration::ZERO,
            refused: 0,
            moved: Arc::clone(&self.moved),
            space: Arc::clone(&self.space),
        };
        writer.begin();
        far.catch_up();
        self.timer.insert(found.dues);
        let (timer, clock, due) =
            (Arc::clone(&self.timer), Arc::clone(&self.clock), self.due.clone());
        // Queue one prefetch behind the running one; any more would be too late to help.
        let (ahead, coming) = sync_channel(1);
        let source = self.source.clone();
        spawn("store-ahead", move || source.read_ahead(&coming))?;
        spawn("store-wheel", move || timer.run(&*clock, &due, &ahead))?;
        let mut threads = vec![spawn("store-far", move || far.run())?];
        let follower = self.follower();
        threads.push(spawn("store-keys", move || follower.run())?);
        threads.extend(self.start_scrubber()?);
        threads.extend(self.start_history()?);
        Ok((writer, threads))
    }

    fn far_parts(&self, boundaries: Boundaries) -> far::Parts {
        let keys = Arc::clone(&self.keys);
        far::Parts {
            dir: far::dir_of(&self.options.dir),
            log_dir: lock_and_format::dir_of(&self.options.dir),
            format: self.format,
            disk: self.disk.clone(),
            clock: Arc::clone(&self.clock),
            metrics: self.metrics.clone(),
            queue: Arc::clone(&self.queue),
            inbox: Arc::clone(&self.far),
            timer: Arc::clone(&self.timer),
            lanes: Arc::clone(&self.lanes),
            counts: Arc::clone(&self.counts),
            segments: Arc::clone(&self.segments),
            moved: Arc::clone(&self.moved),
            follower: Box::new(move |checkpoint| keys.follow(checkpoint)),
            boundaries,
        }
    }

    fn follower(&self) -> Follower {
        Follower {
            dir: key_index::dir_of(&self.options.dir),
            far_dir: far::dir_of(&self.options.dir),
            format: self.format,
            keys: Arc::clone(&self.keys),
            metrics: self.metrics.clone(),
        }
    }

    fn start_history(&self) -> std::io::Result<Option<thread::JoinHandle<()>>> {
        let chronicler = Chronicler {
            history: Arc::clone(&self.history),
            disk: self.disk.clone(),
            keep: self.options.history,
            min_free: self.options.min_free,
            gauge: self.metrics.store_history_bytes.clone(),
        };
        let wanted = !chronicler.keep.is_zero();
        if wanted {
            self.history.start();
        }
        wanted.then(|| spawn("store-history", move || chronicler.run())).transpose()
    }

    fn start_scrubber(&self) -> std::io::Result<Option<thread::JoinHandle<()>>> {
        let scrubber = Scrubber {
            far_dir: far::dir_of(&self.options.dir),
            format: self.format,
            segments: Arc::clone(&self.segments),
            clock: Arc::clone(&self.clock),
            metrics: self.metrics.clone(),
            rate: self.options.scrub_rate,
            stop: Arc::clone(&self.scrub),
            told: HashSet::new(),
            owed: Cell::default(),
        };
        let wanted = scrubber.rate > 0;
        wanted.then(|| spawn("store-scrub", move || scrubber.run())).transpose()
    }
}

/// A restored backup is indistinguishable from a long downtime, so this can only warn.
fn warn_of_overdue(found: &Found, now_ms: EpochMs) {
    let in_memory = found.dues.iter().map(|due| due.due_ms);
    let in_files = found.far.checkpoint.files.iter().map(|state| state.slot.end_ms());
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
