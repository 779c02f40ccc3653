//! The route cache, served while the name servers are down or have no registered brokers.
//!
//! Bodies are stored with the brokers' real addresses, and the facade rewrites them when it serves
//! them. One task persists the cache. The lock is never held during I/O.

mod file_format;
mod lru_cache;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use self::file_format::{RoutesFile, into_table};
use self::lru_cache::RouteTable;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile};
use crate::metrics::Metrics;
use crate::remoting::route::{RouteError, ids_are_quoted, with_ids_quoted};
use crate::task::spawn_boxed;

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
    _writer: Arc<AbortOnDropHandle<()>>,
}

struct Inner {
    state: Mutex<State>,
    changed: Notify,
    file: StateFile<RoutesFile>,
    /// Keeps the writes in order.
    writing: Semaphore,
    /// Cached responses served during the current outage; 0 if there is no outage.
    served: AtomicU64,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
}

#[derive(Default)]
struct State {
    table: RouteTable,
    /// Whether there are unsaved changes.
    dirty: bool,
    has_write_failed: bool,
}

impl LastRoutes {
    /// Loads the cache file. Fails if it cannot be read.
    pub fn start(
        disk: Disk,
        settings: RouteSettings,
        clock: Arc<dyn Clock>,
        metrics: Metrics,
    ) -> Result<Self, LoadError> {
        let file = StateFile::new(disk, settings.file, Policy::Cache);
        let table = file.load()?.map(|saved| into_table(saved, file.path())).unwrap_or_default();
        tracing::debug!(routes = table.len(), "loaded cached routes");
        let state = Mutex::new(State { table, ..State::default() });
        let (changed, writing) = (Notify::new(), Semaphore::new(1));
        let served = AtomicU64::new(0);
        let shared = Arc::new(Inner { state, changed, file, writing, served, clock, metrics });
        let writer = Arc::clone(&shared).save_changes(settings.write_after);
        let writer = AbortOnDropHandle::new(spawn_boxed(writer));
        Ok(Self { shared, _writer: Arc::new(writer) })
    }

    /// Caches a route from a name server. `standard` means that the client expects standard JSON,
    /// for which name servers since 4.9.4 quote the broker ids.
    pub fn learn(&self, topic: &str, body: &Bytes, standard: bool) -> Result<(), RouteError> {
        let quoted = ids_are_quoted(body)?;
        // Normalize, so that alternating old and new clients do not keep changing the entry.
        let plain = with_ids_quoted(body, false)?;
        let mut state = self.shared.state.lock();
        if standard && let Some(quoted) = quoted {
            state.table.quotes = Some(quoted);
        }
        if state.table.put(topic, plain.into()) {
            self.shared.mark_dirty(&mut state);
        }
        Ok(())
    }

    /// Records that a name server does not know the topic. The route is only evicted if that
    /// persists, because a restarted name server knows no topics at first.
    pub fn unknown(&self, topic: &str) {
        let now = self.shared.clock.monotonic();
        let mut state = self.shared.state.lock();
        if state.table.mark_unknown(topic, now) {
            self.shared.mark_dirty(&mut state);
        }
    }

    /// The cached route body, with ids quoted as the name server would for this client.
    pub fn last(&self, topic: &str, standard: bool) -> Option<Bytes> {
        let (body, quotes) = {
            let mut state = self.shared.state.lock();
            let body = state.table.get(topic)?;
            (body, standard && state.table.quotes != Some(false))
        };
        with_ids_quoted(&body, quotes).ok().map(Bytes::from)
    }

    /// Whether routes are currently served from the cache.
    pub fn is_outage(&self) -> bool {
        self.shared.served.load(Ordering::Relaxed) > 0
    }

    /// Records that a response was served from the cache, which starts an outage.
    pub fn served(&self) {
        self.shared.metrics.namesrv_last_known.inc();
        if self.shared.served.fetch_add(1, Ordering::Relaxed) == 0 {
            tracing::error!(
                "name servers are unreachable or have no registered brokers; serving cached \
                 routes"
            );
        }
    }

    /// Records that a name server has responded, which ends an outage.
    pub fn answered(&self) {
        let served = self.shared.served.swap(0, Ordering::Relaxed);
        if served > 0 {
            tracing::info!(served, "name servers have recovered; no longer serving cached routes");
        }
    }

    /// Waits until all changes are persisted, or the write has failed.
    pub async fn flush(&self) {
        let shared = Arc::clone(&self.shared);
        // The write must finish even if the caller gives up.
        drop(spawn_boxed(async move { shared.save().await }).await);
    }
}

impl Inner {
    fn mark_dirty(&self, state: &mut State) {
        if !std::mem::replace(&mut state.dirty, true) {
            self.changed.notify_one();
        }
    }

    /// Writes the file shortly after each change.
    async fn save_changes(self: Arc<Self>, write_after: Duration) {
        loop {
            self.changed.notified().await;
            sleep(write_after).await;
            self.save().await;
        }
    }

    async fn save(&self) {
        let _permit = self.writing.acquire().await;
        let (routes, quotes) = {
            let mut state = self.state.lock();
            if !std::mem::take(&mut state.dirty) {
                return;
            }
            (state.table.all(), state.table.quotes)
        };
        let written = self.file.save(RoutesFile::new(&routes, quotes)).await;
        let had_failed =
            std::mem::replace(&mut self.state.lock().has_write_failed, written.is_err());
        let Err(err) = written else { return };
        // Retry a failed write, but log only the first failure.
        self.mark_dirty(&mut self.state.lock());
        if !had_failed {
            let file = self.file.path().display();
            tracing::error!(%file, why = err.to_string(), "cannot save the route cache");
        }
    }
}

#[cfg(test)]
mod tests;
