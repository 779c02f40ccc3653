//! An upper bound of the wall time at which deliveries were attempted, which survives a restart. A
//! message that is due after it was never attempted, even if the clock has been set back since.
//!
//! The wall clock advances with the time since boot, unless it is stepped. So their offset bounds
//! the wall time for as long as the machine runs, and only a forward step needs a write before the
//! next delivery. For a crash of the machine, a heartbeat records a time slightly ahead.

mod state_file;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

pub(crate) use self::state_file::last_write_lead_ms;
use self::state_file::{NEAR_RANGE_MS, Period, Running, State};
use crate::clock::{Clock, EpochMs, millis, since_boot};
use crate::disk::state_file::LoadError;
use crate::store::{Hold, Lsn, Store, TimerId};
use crate::task::spawn_blocking;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// How far in the future a heartbeat's recorded time is. A reboot takes longer than this.
const HEARTBEAT_LEAD_MS: i64 = 20_000;
/// Covers the rounding of both clocks, and small corrections.
const OFFSET_SLACK_MS: i64 = 50;
/// How long deliveries, or a shutdown, wait for a write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct AttemptBound {
    file: PathBuf,
    clock: Arc<dyn Clock>,
    store: Store,
    /// The bounds of earlier processes, oldest first.
    earlier: Vec<Period>,
    /// The estimated bound for processes that ran before the file existed.
    unrecorded: Option<Period>,
    /// The latest wall time at which this process may have started an attempt.
    reached_ms: AtomicI64,
    /// The saved clock offset. The bound on disk is the time since boot plus this offset.
    recorded_offset_ms: AtomicI64,
    write_requested: Notify,
    /// Whether no write has been attempted since the recovery.
    is_starting: AtomicBool,
    /// Whether the final write at shutdown has started. The lock serializes the writes.
    is_closed: Mutex<bool>,
}

impl AttemptBound {
    /// `lead_ms` is the result of [`last_write_lead_ms`] from before the store was opened.
    pub(crate) fn load(
        data_dir: &Path,
        lead_ms: Option<i64>,
        store: Store,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, LoadError> {
        let file = state_file::path(data_dir);
        let state = State::read(&file, clock.wall_ms(), lead_ms)?;
        Ok(Self {
            unrecorded: state.unrecorded,
            earlier: state.into_periods(clock.wall_ms()),
            file,
            clock,
            store,
            reached_ms: AtomicI64::new(EpochMs::MIN),
            recorded_offset_ms: AtomicI64::new(i64::MIN),
            write_requested: Notify::new(),
            is_starting: AtomicBool::new(true),
            is_closed: Mutex::new(false),
        })
    }

    /// The latest wall time at which an earlier process may have attempted this record.
    pub(crate) fn before_start_ms(&self, lsn: Lsn) -> Option<EpochMs> {
        self.periods().filter(|period| period.has(lsn)).map(|period| period.until_ms).max()
    }

    /// Whether a process that left no bound may have attempted this record.
    pub(crate) fn may_be_unrecorded(&self, lsn: Lsn, hold: &Hold) -> bool {
        let Some(period) = self.unrecorded().filter(|period| period.has(lsn)) else { return false };
        if !self.store.predates_cancel_records(TimerId(lsn.0)) {
            // This release has written the record, so the file was lost.
            return true;
        }
        // A write after the clock was set back lowers the file's modification time. The record's
        // accept time is unaffected, so check that too.
        hold.due_ms <= period.until_ms.max(hold.accepted_ms.saturating_add(NEAR_RANGE_MS))
    }

    /// The time of the last write by an earlier release, if one has used this store.
    pub(crate) fn upgraded_ms(&self) -> Option<EpochMs> {
        let period = self.unrecorded?;
        if !self.store.has_unrecorded_ids() {
            return None;
        }
        Some(period.until_ms.saturating_sub(NEAR_RANGE_MS))
    }

    /// The current time, or the latest attempt of any process if that is later.
    pub(crate) fn latest_ms(&self) -> EpochMs {
        self.earlier.iter().map(|period| period.until_ms).fold(self.recent_ms(), EpochMs::max)
    }

    /// Like [`Self::latest_ms`], but only for this process and the previous one.
    pub(crate) fn recent_ms(&self) -> EpochMs {
        let previous_ms = self.earlier.last().map_or(EpochMs::MIN, |period| period.until_ms);
        self.clock.wall_ms().max(self.reached_ms.load(SeqCst)).max(previous_ms)
    }

    /// After a crash in this state, a cancel may report `maybe` for a message that was not due.
    pub(crate) fn is_starting(&self) -> bool {
        self.is_starting.load(SeqCst)
    }

    /// Keeps the file up to date.
    pub(crate) async fn run(self: Arc<Self>) {
        // Until the file has the end of the log, the earlier bounds apply to new records too.
        let after_recovery = async {
            self.store.wait_recovered().await;
            self.write_requested.notify_one();
        };
        tokio::join!(after_recovery, self.write_repeatedly());
    }

    async fn write_repeatedly(self: &Arc<Self>) {
        let mut is_failing = false;
        loop {
            let is_recovered = self.store.recovered_end().is_some();
            let result = self.write(false).await;
            if is_recovered {
                self.is_starting.store(false, SeqCst);
            }
            if !is_failing && let Err(err) = &result {
                tracing::warn!(%err, "cannot write {}", self.file.display());
            }
            is_failing = result.is_err();
            if is_failing {
                tokio::time::sleep(WRITE_TIMEOUT).await;
            } else {
                drop(timeout(HEARTBEAT_INTERVAL, self.write_requested.notified()).await);
            }
        }
    }

    /// Records the exact bound, after the last attempt. If that fails, the looser one remains.
    pub(crate) async fn close(self: &Arc<Self>) {
        drop(timeout(WRITE_TIMEOUT, self.write(true)).await);
    }

    fn periods(&self) -> impl Iterator<Item = Period> {
        self.earlier.iter().map(|period| self.with_end(*period))
    }

    fn unrecorded(&self) -> Option<Period> {
        let estimate = self.unrecorded?;
        if estimate.log_end.is_some() {
            // An earlier start has already finalized the estimate.
            return Some(estimate);
        }
        // Modification times are unreliable, so also use the recovered near boundary.
        let period = self.with_end(estimate);
        let near_ms = self.store.recovered_near_ms().unwrap_or(EpochMs::MAX);
        Some(Period { until_ms: period.until_ms.max(near_ms), ..period })
    }

    fn with_end(&self, period: Period) -> Period {
        let log_end = period.log_end.or_else(|| self.store.recovered_end().map(|end| end.0));
        Period { log_end, ..period }
    }

    async fn write(self: &Arc<Self>, is_last: bool) -> std::io::Result<()> {
        let this = Arc::clone(self);
        spawn_blocking(move || this.write_blocking(is_last)).await?
    }

    pub(crate) fn write_blocking(&self, is_last: bool) -> std::io::Result<()> {
        let mut is_closed = self.is_closed.lock();
        if *is_closed {
            return Ok(());
        }
        *is_closed = is_last;
        let boot_ms = millis(since_boot());
        let wall_ms = self.clock.wall_ms();
        let offset_ms = wall_ms.saturating_sub(boot_ms).saturating_add(OFFSET_SLACK_MS);
        // Lower the offset before reading `reached_ms`, so that the value read includes every
        // attempt that the higher offset allowed.
        self.recorded_offset_ms.fetch_min(offset_ms, SeqCst);
        let reached_ms = self.reached_ms.load(SeqCst);
        let running = Running::new(boot_ms, offset_ms, wall_ms.saturating_add(HEARTBEAT_LEAD_MS));
        let running = if is_last { None } else { Some(running) };
        let earlier = self.periods().collect();
        // Save the original estimate until recovery finishes, so that a restart reuses it.
        let unrecorded = self.unrecorded().filter(|it| it.log_end.is_some()).or(self.unrecorded);
        let state = State { earlier, reached_ms, running, unrecorded };
        state.write(self.store.disk(), &self.file)?;
        self.recorded_offset_ms.store(offset_ms, SeqCst);
        Ok(())
    }
}

/// Delays deliveries until the bound on disk covers them, unless the disk is stalled.
pub(super) struct AttemptGate {
    bound: Arc<AttemptBound>,
    /// The recorded offset that was found too low, and when.
    waiting: Option<(i64, Duration)>,
}

impl AttemptGate {
    pub(super) fn new(bound: Arc<AttemptBound>) -> Self {
        Self { bound, waiting: None }
    }

    /// Whether attempts may start for messages that are due by `wall_ms`.
    pub(super) fn allows(&mut self, now: Duration, wall_ms: EpochMs) -> bool {
        self.bound.reached_ms.fetch_max(wall_ms, SeqCst);
        let offset_ms = self.bound.recorded_offset_ms.load(SeqCst);
        if wall_ms <= millis(since_boot()).saturating_add(offset_ms) {
            return true;
        }
        self.bound.write_requested.notify_one();
        self.waiting.take_if(|(too_low_ms, _)| *too_low_ms != offset_ms);
        let (_, since) = *self.waiting.get_or_insert((offset_ms, now));
        now.saturating_sub(since) >= WRITE_TIMEOUT
    }
}
