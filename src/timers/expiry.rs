//! Saves and completes the messages that are too late to be delivered.

mod files;
mod line_counter;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use self::files::ExpiredFiles;
use self::line_counter::LineCounter;
use super::{TimerService, export_format};
use crate::clock::EpochMs;
use crate::dispatch::send_checks::Expirer;
use crate::metrics::schedule::ExpiryMetrics;
use crate::store::{Due, Held, Hold, HoldError, NEVER_EXPIRES};
use crate::sync::Mutex;
use crate::task::spawn_blocking;
use crate::util::log_limit::LogLimiter;

const COUNT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct ExpiryService {
    timers: Arc<TimerService>,
    files: Arc<Mutex<ExpiredFiles>>,
    metrics: ExpiryMetrics,
    log: LogLimiter,
}

impl ExpiryService {
    pub(crate) fn new(timers: Arc<TimerService>, metrics: ExpiryMetrics) -> Self {
        let files =
            ExpiredFiles::new(timers.store.disk().clone(), timers.settings.expired_dir.clone());
        let files = Arc::new(Mutex::new(files));
        Self { timers, files, metrics, log: LogLimiter::default() }
    }

    /// Updates the gauges periodically, because an operator may delete files. Never returns.
    pub(crate) async fn run_gauge_updates(self: Arc<Self>) {
        let counter = Arc::new(Mutex::new(LineCounter::default()));
        loop {
            // After an error, the gauges keep their values.
            if let Ok(paths) = self.with_files(ExpiredFiles::unsent).await {
                let files = paths.len();
                let counter = Arc::clone(&counter);
                if let Ok(lines) = spawn_blocking(move || counter.lock().count(paths)).await {
                    self.metrics
                        .unsent_messages
                        .set(lines.max(files).try_into().unwrap_or(i64::MAX));
                }
                self.metrics.files.set(files.try_into().unwrap_or(i64::MAX));
            }
            sleep(COUNT_INTERVAL).await;
        }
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
