//! Saves and completes the messages that are too late to be delivered.

mod contents;
mod files;
mod index;
mod saved;
mod selector;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::sleep;

pub(crate) use self::contents::{FileSummary, SavedLine};
use self::contents::{SummaryCache, select_lines};
use self::files::ExpiredFiles;
use self::index::IndexedFiles;
use self::saved::RestoreGuard;
pub(crate) use self::saved::SavedMessages;
pub(crate) use self::selector::SavedSelector;
pub(super) use self::selector::{SavedKey, SavedMessage};
use super::{TimerService, export_format};
use crate::api::Merge;
use crate::api::expired::ExpiredTopics;
use crate::clock::EpochMs;
use crate::config::topic_scope::TopicScope;
use crate::disk::access;
use crate::dispatch::send_checks::Expirer;
use crate::metrics::schedule::ExpiryMetrics;
use crate::store::{Due, Held, Hold, NEVER_EXPIRES};
use crate::task::spawn_blocking;
use crate::util::log_limit::LogLimiter;

const COUNT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct ExpiryService {
    timers: Arc<TimerService>,
    /// Locked before the files.
    summaries: Arc<Mutex<SummaryCache>>,
    unsent: Arc<Mutex<ExpiredTopics>>,
    metrics: ExpiryMetrics,
    log: LogLimiter,
}

impl ExpiryService {
    pub(crate) fn new(timers: Arc<TimerService>, metrics: ExpiryMetrics) -> Self {
        let summaries = Arc::new(Mutex::new(SummaryCache::default()));
        Self { timers, summaries, unsent: Arc::default(), metrics, log: LogLimiter::default() }
    }

    /// How many messages the files had at the last summary.
    pub(crate) fn unsent_count(&self, topics: &TopicScope) -> u64 {
        self.unsent.lock().count(topics)
    }

    /// Updates the index and the gauges periodically, because an operator may change files. Never
    /// returns.
    pub(crate) async fn run_gauge_updates(self: Arc<Self>) {
        loop {
            let saved = Arc::clone(&self.timers.saved);
            // After an error, the gauges keep their values, and the next change refreshes again.
            drop(spawn_blocking(move || saved.refresh()).await);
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
        let saved = Arc::clone(&self.timers.saved);
        let summaries = Arc::clone(&self.summaries);
        let unsent = Arc::clone(&self.unsent);
        let metrics = self.metrics.clone();
        let summarize = move || -> io::Result<Vec<FileSummary>> {
            // Held throughout, so that an earlier count cannot overwrite a later one.
            let mut summaries = summaries.lock();
            let paths = saved.with_files(|it| list(&mut it.files))?;
            let all = summaries.summarize(paths);
            let mut contents = ExpiredTopics::default();
            all.iter().for_each(|file| contents.merge(file.contents.clone()));
            let messages = contents.count(&TopicScope::All);
            *unsent.lock() = contents;
            metrics.unsent_messages.set(messages.try_into().unwrap_or(i64::MAX));
            metrics.files.set(all.len().try_into().unwrap_or(i64::MAX));
            Ok(all)
        };
        spawn_blocking(summarize).await?
    }

    /// See [`select_lines`].
    pub(crate) async fn read(
        &self,
        file: &FileSummary,
        topics: &TopicScope,
    ) -> io::Result<Vec<SavedLine>> {
        let path = file.path.clone();
        let topics = topics.clone();
        // A cancel may have removed the last line, and with it the file.
        let read = move || access::if_exists(select_lines(&path, &topics));
        Ok(spawn_blocking(read).await??.unwrap_or_default())
    }

    /// See [`SavedMessages::begin_restore`].
    pub(crate) async fn begin_restore(
        &self,
        file: &FileSummary,
        lines: Vec<SavedLine>,
    ) -> io::Result<(Vec<SavedLine>, RestoreGuard)> {
        let (saved, path) = (Arc::clone(&self.timers.saved), file.path.clone());
        spawn_blocking(move || saved.begin_restore(&path, lines)).await?
    }

    /// Durably removes lines from a closed file. Without any left, it deletes the file.
    pub(crate) async fn remove(&self, file: &FileSummary, lines: Vec<SavedLine>) -> io::Result<()> {
        let path = file.path.clone();
        self.with_files(move |files| files.remove_lines(&path, &lines)).await
    }

    async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut IndexedFiles) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let saved = Arc::clone(&self.timers.saved);
        spawn_blocking(move || saved.with_files(work)).await?
    }

    async fn write(&self, messages: Vec<Held>) -> io::Result<()> {
        let account = self.timers.settings.account.clone();
        let now_ms = self.timers.now_ms();
        let write = move |files: &mut IndexedFiles| {
            let mut lines = Vec::new();
            for mut held in messages {
                held.hold.set_original_id(None);
                // Otherwise it would expire again when it is restored.
                held.hold.set_expiry_ms(NEVER_EXPIRES);
                export_format::write_backup(&held, account.as_deref(), &mut lines)
                    .map_err(io::Error::other)?;
            }
            files.append(lines.into(), now_ms)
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
