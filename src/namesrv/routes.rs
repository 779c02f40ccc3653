//! The route cache, served while the name servers are down or have no registered brokers.
//!
//! Bodies are stored with the brokers' real addresses, and the facade rewrites them when it serves
//! them. One task persists the cache. The lock is never held during I/O.

mod file_format;
mod lru_cache;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use self::file_format::{RoutesFile, into_table};
use self::lru_cache::RouteTable;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile};
use crate::metrics::Metrics;
use crate::remoting::route::{RouteError, ids_are_quoted, with_ids_quoted};
use crate::sync::{Mutex, MutexGuard};

/// How the route cache is persisted.
#[derive(Debug, Clone)]
pub struct RouteSettings {
    /// The cache file.
    pub file: PathBuf,
    /// How long changes are batched before they are written.
    pub write_after: Duration,
}

impl RouteSettings {
    /// The default settings, with the file in `data_dir`.
    pub fn in_dir(data_dir: &Path) -> Self {
        Self { file: data_dir.join("routes.json"), write_after: Duration::from_secs(2) }
    }
}

/// A shared handle to the route cache. Dropping the last clone stops its task.
#[derive(Clone)]
pub struct LastRoutes {
    shared: Arc<Inner>,
    flush: mpsc::Sender<oneshot::Sender<()>>,
}

struct Inner {
    state: Mutex<State>,
    changed: Notify,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
}

struct State {
    table: RouteTable,
    /// Whether there are unsaved changes.
    dirty: bool,
    /// Cached responses served during the current outage; `None` if there is no outage.
    outage: Option<u64>,
}

impl LastRoutes {
    /// Loads the cache file. If it is unreadable, logs the error and starts empty.
    pub fn start(settings: RouteSettings, clock: Arc<dyn Clock>, metrics: Metrics) -> Self {
        let file = StateFile::new(Disk::default(), settings.file, Policy::Cache);
        Self::start_from(file.load_or_log(), file, settings.write_after, clock, metrics)
    }

    /// Like [`LastRoutes::start`], but fails if the file cannot be read.
    pub(crate) fn try_start(
        disk: Disk,
        settings: RouteSettings,
        clock: Arc<dyn Clock>,
        metrics: Metrics,
    ) -> Result<Self, LoadError> {
        let file = StateFile::new(disk, settings.file, Policy::Cache);
        Ok(Self::start_from(file.load()?, file, settings.write_after, clock, metrics))
    }

    fn start_from(
        saved: Option<RoutesFile>,
        file: StateFile<RoutesFile>,
        write_after: Duration,
        clock: Arc<dyn Clock>,
        metrics: Metrics,
    ) -> Self {
        let table = saved.map(|saved| into_table(saved, file.path())).unwrap_or_default();
        tracing::debug!(routes = table.len(), "loaded cached routes");
        let state = Mutex::new(State { table, dirty: false, outage: None });
        let shared = Arc::new(Inner { state, changed: Notify::new(), clock, metrics });
        let (flush, flushes) = mpsc::channel(1);
        tokio::spawn(run_writer(Arc::clone(&shared), file, write_after, flushes));
        Self { shared, flush }
    }

    /// Caches a route from a name server. `standard` means that the client expects standard JSON,
    /// for which name servers since 4.9.4 quote the broker ids.
    pub fn learn(&self, topic: &str, body: &Bytes, standard: bool) -> Result<(), RouteError> {
        let quoted = ids_are_quoted(body)?;
        // Normalize, so that alternating old and new clients do not keep changing the entry.
        let plain = with_ids_quoted(body, false)?;
        let changed = {
            let mut state = self.shared.state();
            if standard && let Some(quoted) = quoted {
                state.table.quotes = Some(quoted);
            }
            let changed = state.table.put(topic, plain.into());
            state.dirty |= changed;
            changed
        };
        if changed {
            self.shared.changed.notify_one();
        }
        Ok(())
    }

    /// Records that a name server does not know the topic. The route is only evicted if that
    /// persists, because a restarted name server knows no topics at first.
    pub fn unknown(&self, topic: &str) {
        let now = self.shared.clock.monotonic();
        let evicted = {
            let mut state = self.shared.state();
            let evicted = state.table.mark_unknown(topic, now);
            state.dirty |= evicted;
            evicted
        };
        if evicted {
            self.shared.changed.notify_one();
        }
    }

    /// The cached route body, with ids quoted as the name server would for this client.
    pub fn last(&self, topic: &str, standard: bool) -> Option<Bytes> {
        let (body, quotes) = {
            let mut state = self.shared.state();
            let body = state.table.get(topic)?;
            (body, standard && state.table.quotes != Some(false))
        };
        with_ids_quoted(&body, quotes).ok().map(Bytes::from)
    }

    /// Whether routes are currently served from the cache.
    pub fn is_outage(&self) -> bool {
        self.shared.state().outage.is_some()
    }

    /// Records that a response was served from the cache, which starts an outage.
    pub fn served(&self) {
        self.shared.metrics.namesrv_last_known.inc();
        let began = {
            let mut state = self.shared.state();
            let began = state.outage.is_none();
            *state.outage.get_or_insert(0) += 1;
            began
        };
        if began {
            tracing::error!(
                "name servers are unreachable or have no registered brokers; serving cached \
                 routes"
            );
        }
    }

    /// Records that a name server has responded, which ends an outage.
    pub fn answered(&self) {
        let ended = self.shared.state().outage.take();
        if let Some(served) = ended {
            tracing::info!(served, "name servers have recovered; no longer serving cached routes");
        }
    }

    /// Waits until all changes are persisted, or the write has failed.
    pub async fn flush(&self) {
        let (done, written) = oneshot::channel();
        if self.flush.send(done).await.is_ok() {
            // An error means that the runtime has shut down.
            drop(written.await);
        }
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Writes the file shortly after each change, and on each flush request.
async fn run_writer(
    shared: Arc<Inner>,
    file: StateFile<RoutesFile>,
    write_after: Duration,
    mut flushes: mpsc::Receiver<oneshot::Sender<()>>,
) {
    let mut due = None;
    let mut failing = false;
    loop {
        let wait = async {
            match due {
                Some(at) => sleep_until(at).await,
                None => shared.changed.notified().await,
            }
        };
        let waiter = tokio::select! {
            () = wait => {
                if due.is_none() {
                    due = Some(Instant::now() + write_after);
                    continue;
                }
                None
            }
            waiter = flushes.recv() => match waiter {
                Some(waiter) => Some(waiter),
                None => return,
            },
        };
        let written = save(&shared, &file).await;
        // Retry a failed write, but log only the first failure.
        due = written.is_err().then(|| Instant::now() + write_after);
        match written {
            Err(why) if !failing => {
                tracing::error!(file = %file.path().display(), why, "cannot save the route cache");
                failing = true;
            }
            Err(_) => {}
            Ok(()) => failing = false,
        }
        if let Some(waiter) = waiter {
            let _waiter_dropped = waiter.send(());
        }
    }
}

async fn save(shared: &Inner, file: &StateFile<RoutesFile>) -> Result<(), String> {
    let (routes, quotes) = {
        let mut state = shared.state();
        if !std::mem::take(&mut state.dirty) {
            return Ok(());
        }
        (state.table.all(), state.table.quotes)
    };
    let written = file.save(RoutesFile::new(&routes, quotes)).await;
    let outcome = written.map_err(|err| err.to_string());
    if outcome.is_err() {
        shared.state().dirty = true;
    }
    outcome
}

#[cfg(test)]
mod tests;
