//! Saves and completes the messages that are too late to be delivered.

mod contents;
mod files;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::sleep;

pub(crate) use self::contents::{FileSummary, SavedLines};
use self::contents::{SummaryCache, select_lines};
use self::files::ExpiredFiles;
use super::{TimerService, export_format};
use crate::clock::EpochMs;
use crate::dispatch::send_checks::Expirer;
use crate::metrics::schedule::ExpiryMetrics;
use crate::store::{Due, Held, Hold, HoldError, NEVER_EXPIRES};
use crate::task::spawn_blocking;
use crate::util::log_limit::LogLimiter;

const COUNT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct ExpiryService {
    timers: Arc<TimerService>,
    files: Arc<Mutex<ExpiredFiles>>,
    /// Locked before `files`.
    summaries: Arc<Mutex<SummaryCache>>,
    metrics: ExpiryMetrics,
    log: LogLimiter,
}

impl ExpiryService {
    pub(crate) fn new(timers: Arc<TimerService>, metrics: ExpiryMetrics) -> Self {
        let files =
            ExpiredFiles::new(timers.store.disk().clone(), timers.settings.expired_dir.clone());
        let files = Arc::new(Mutex::new(files));
        let summaries = Arc::new(Mutex::new(SummaryCache::default()));
        Self { timers, files, summaries, metrics, log: LogLimiter::default() }
    }

    /// Updates the gauges periodically, because an operator may delete files. Never returns.
    pub(crate) async fn run_gauge_updates(self: Arc<Self>) {
        loop {
            // After an error, the gauges keep their values.
            drop(self.summarize().await);
            sleep(COUNT_INTERVAL).await;
        }
    }

    /// What each file holds, the oldest first. Also updates the gauges.
    pub(crate) async fn summarize(&self) -> io::Result<Vec<FileSummary>> {
        self.summarize_listed(ExpiredFiles::unsent).await
    }

    /// Like [`Self::summarize`]. Messages that expire later go to other files.
    pub(crate) async fn close_files(&self) -> io::Result<Vec<FileSummary>> {
        self.summarize_listed(ExpiredFiles::close).await
    }

    async fn summarize_listed(
        &self,
        list: fn(&mut ExpiredFiles) -> io::Result<Vec<PathBuf>>,
    ) -> io::Result<Vec<FileSummary>> {
        let files = Arc::clone(&self.files);
        let summaries = Arc::clone(&self.summaries);
        let metrics = self.metrics.clone();
        let summarize = move || -> io::Result<Vec<FileSummary>> {
            // Held throughout, so that an earlier count cannot overwrite a later one.
            let mut summaries = summaries.lock();
            let paths = list(&mut files.lock())?;
            let all = summaries.summarize(paths);
            let messages: u64 = all.iter().map(|it| it.contents.count(None)).sum();
            metrics.unsent_messages.set(messages.try_into().unwrap_or(i64::MAX));
            metrics.files.set(all.len().try_into().unwrap_or(i64::MAX));
            Ok(all)
        };
        spawn_blocking(summarize).await?
    }

    /// Selects the lines of one topic, or all lines.
    pub(crate) async fn read(
        &self,
        file: &FileSummary,
        topic: Option<&str>,
    ) -> io::Result<SavedLines> {
        let path = file.path.clone();
        let topic = topic.map(str::to_owned);
        spawn_blocking(move || select_lines(&path, topic.as_deref())).await?
    }

    /// Durably replaces the lines of a closed file. Without any, it deletes the file.
    pub(crate) async fn rewrite(&self, file: &FileSummary, lines: Vec<Bytes>) -> io::Result<()> {
        let path = file.path.clone();
        let disk = self.timers.store.disk().clone();
        let dir = self.timers.settings.expired_dir.clone();
        let rewrite = move || -> io::Result<()> {
            if lines.is_empty() {
                disk.unlink(&path)?;
                return disk.sync_dir(&dir);
            }
            let mut text = Vec::new();
            for line in &lines {
                text.extend_from_slice(line);
                text.push(b'\n');
            }
            disk.replace(&path, &text)
        };
        spawn_blocking(rewrite).await?
    }

    async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut ExpiredFiles) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let files = Arc::clone(&self.files);
        spawn_blocking(move || work(&mut files.lock())).await?
    }

    async fn write(&self, messages: Vec<Held>) -> io::Result<()> {
        // The store needs the rest of the disk to complete messages.
        if let Some(err @ (HoldError::LowSpace { .. } | HoldError::NoSpace(_))) =
            self.timers.store.rejection()
        {
            return Err(io::Error::other(err));
        }
        let account = self.timers.settings.account.clone();
        let now_ms = self.timers.now_ms();
        let write = move |files: &mut ExpiredFiles| {
            let mut lines = Vec::new();
            for mut held in messages {
                held.hold.set_original_id(None);
                // Otherwise it would expire again when it is restored.
                held.hold.set_expiry_ms(NEVER_EXPIRES);
                export_format::write_backup(&held, account.as_deref(), &mut lines)
                    .map_err(io::Error::other)?;
            }
            files.append(&lines, now_ms)
        };
        self.with_files(write).await
    }

    fn report(&self, count: usize, saved: &io::Result<()>) {
        let now = self.timers.clock.monotonic();
        match saved {
            Ok(()) => {
                self.metrics.files.set(self.metrics.files.get().max(1));
                if let Some(unlogged) = self.log.may_log("saved", now) {
                    tracing::warn!(count, unlogged, "messages have expired; saved in expired/");
                }
            }
            Err(err) => {
                self.metrics.failed_saves.inc();
                if let Some(unlogged) = self.log.may_log("unsaved", now) {
                    tracing::error!(%err, unlogged, "cannot save expired messages; they stay pending");
                }
            }
        }
    }
}

impl Expirer for ExpiryService {
    fn deadline_ms(&self, hold: &Hold) -> Option<EpochMs> {
        self.timers.expiry_deadline_ms(hold)
    }

    fn save(&self, messages: Vec<Held>) -> BoxFuture<'_, io::Result<()>> {
        let save = async move {
            let count = messages.len();
            let saved = self.write(messages).await;
            self.report(count, &saved);
            saved
        };
        save.boxed()
    }

    fn complete(&self, due: Due, held: &Held, maybe_sent: bool) {
        let maybe_sent = maybe_sent || self.timers.maybe_sent_before_start(due.lsn, &held.hold);
        self.timers.store.complete_expired(due, held, maybe_sent);
        self.metrics.messages.inc_by((!held.hold.is_series()).into());
    }
}
