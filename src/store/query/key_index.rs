//! The key index: an on-disk index that locates messages in slot files by id and by key.
//!
//! ```text
//! far levels ─ checkpoints ─► indexer ─ new slot file entries ─► RocksDB ─► lookups
//! ```
//!
//! It is derived from the slot files alone and does not depend on the timerlog. If it is behind, it
//! catches up; if it is missing or corrupt, it is rebuilt. Only lookups ever wait for it.

mod database;
mod directory;
mod entries;
mod indexer;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};
use tokio::sync::watch;

use super::key_index::database::KeyTable;
pub(crate) use super::key_index::entries::Place;
pub(crate) use super::key_index::indexer::Follower;
use crate::disk::side_by_side;
use crate::store::far::Checkpoint;
use crate::store::message::{Lsn, TimerId};

/// A bulk lookup is split across threads only if it has enough keys.
const LOOKERS: usize = 4;
const FEW: usize = 4_096;
/// How long a query waits for the index to catch up, or for the timerlog writer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);
/// Delay before opening the database, to keep startup fast. A lookup ends it early.
const SETTLED: Duration = Duration::from_secs(1);
/// Under load, several checkpoints are indexed together, because a few large SST files need less
/// compaction. The indexer waits for this many messages, for the linger time, or for a lookup.
const MANY: u64 = 1 << 17;
const GATHER: Duration = Duration::from_secs(3);

/// Returns the directory of the key index. It may be deleted while the proxy is stopped.
pub(crate) fn dir_of(data_dir: &Path) -> PathBuf {
    data_dir.join("keys")
}

/// Far messages cannot be looked up now, because the key index is being built or rebuilt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not ready: the key index is being built; retry later")]
pub struct NotReady;

/// State shared by the far thread, the indexer and lookups.
pub(crate) struct Keys {
    news: Mutex<News>,
    bell: Condvar,
    progress: watch::Sender<Progress>,
    /// Set once the index has caught up after startup or a rebuild.
    table: RwLock<Option<Arc<KeyTable>>>,
}

#[derive(Default)]
struct News {
    latest: Option<Arc<Checkpoint>>,
    /// The highest checkpoint generation that a lookup has waited for.
    wanted: u64,
    stopped: bool,
    /// Whether any lookup has been requested.
    asked: bool,
    /// Whether the indexer may have the database open.
    at_work: bool,
    /// A database error encountered by a lookup.
    broken: Option<io::Error>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Progress {
    /// The generation of the last fully indexed checkpoint.
    generation: u64,
    failed: bool,
}

impl Default for Keys {
    fn default() -> Self {
        Self {
            news: Mutex::default(),
            bell: Condvar::new(),
            progress: watch::Sender::new(Progress::default()),
            table: RwLock::default(),
        }
    }
}

impl Keys {
    // === called by the far thread ===

    /// Publishes a checkpoint. Must be called before its messages are removed from the timerlog.
    pub(crate) fn follow(&self, checkpoint: &Checkpoint) {
        self.lock().latest = Some(Arc::new(checkpoint.clone()));
        self.bell.notify_all();
    }

    /// Stops the indexer and waits until the database is closed. RocksDB aborts if the process
    /// exits during background work.
    pub(crate) fn stop(&self) {
        let mut news = self.lock();
        news.stopped = true;
        self.bell.notify_all();
        while news.at_work {
            self.bell.wait(&mut news);
        }
    }

    // === called by the indexer ===

    /// Waits for the first checkpoint. The caller must call [`KeyIndex::mark_closed`] when done.
    fn begin(&self) -> Option<Arc<Checkpoint>> {
        let idle = |news: &mut News| !news.asked && !news.stopped;
        self.bell.wait_while_for(&mut self.lock(), idle, SETTLED);
        let first = self.next(0, 0).ok()??;
        let mut news = self.lock();
        news.at_work = !news.stopped;
        news.at_work.then_some(first)
    }

    /// Signals that the database is closed.
    fn rest(&self) {
        self.lock().at_work = false;
        self.bell.notify_all();
    }

    /// Waits for a checkpoint newer than `generation`, which had `messages` messages, then lingers
    /// for more work. Returns `None` once stopped.
    fn next(&self, generation: u64, messages: u64) -> io::Result<Option<Arc<Checkpoint>>> {
        let latest =
            |news: &News| news.latest.as_ref().map_or((0, 0), |it| (it.generation, it.messages()));
        let ends = |news: &News| news.stopped || news.broken.is_some();
        let old = |news: &mut News| !ends(news) && latest(news).0 <= generation;
        let few = |news: &mut News| {
            let is_wanted = generation == 0 || news.wanted > self.progress.borrow().generation;
            !ends(news) && !is_wanted && latest(news).1 < messages + MANY
        };
        let mut news = self.lock();
        self.bell.wait_while(&mut news, old);
        self.bell.wait_while_for(&mut news, few, GATHER);
        match news.broken.take() {
            Some(err) => Err(err),
            None => Ok(news.latest.clone().filter(|_| !news.stopped)),
        }
    }

    /// Waits out a backoff and returns the checkpoint to rebuild from; `None` once stopped. The
    /// failed database must have been unpublished, so that no lookup reports its errors any more.
    fn wait_to_rebuild(&self, backoff: Duration) -> Option<Arc<Checkpoint>> {
        let mut news = self.lock();
        self.bell.wait_while_for(&mut news, |news| !news.stopped, backoff);
        news.broken = None;
        news.latest.clone().filter(|_| !news.stopped)
    }

    fn is_stopped(&self) -> bool {
        self.lock().stopped
    }

    /// Makes the database available to lookups, indexed up to checkpoint `generation`.
    fn caught_up_with(&self, generation: u64, table: &Arc<KeyTable>) {
        *self.table.write() = Some(Arc::clone(table));
        let news = self.lock();
        self.progress.send_replace(Progress { generation, failed: news.broken.is_some() });
    }

    /// Makes the database unavailable and waits for running lookups to finish.
    fn withdraw(&self, failed: bool) {
        *self.table.write() = None;
        self.progress.send_modify(|progress| progress.failed |= failed);
    }

    // === lookups ===

    /// Returns the latest checkpoint. Fails until the far levels have started.
    pub(crate) fn latest(&self) -> Result<Arc<Checkpoint>, NotReady> {
        self.lock().latest.clone().ok_or(NotReady)
    }

    /// Waits until every message removed from the timerlog is indexed. The previous checkpoint is
    /// enough, because the timerlog still contains the messages added by the latest one.
    pub(crate) async fn caught_up(&self) -> Result<(), NotReady> {
        // At least generation 1, so that a lookup waits while the database is being opened.
        let wanted = self.latest()?.generation.saturating_sub(1).max(1);
        self.ask_for(wanted);
        let mut progress = self.progress.subscribe();
        let done = progress.wait_for(|has| has.failed || has.generation >= wanted);
        match tokio::time::timeout(PATIENCE, done).await {
            Ok(Ok(progress)) if !progress.failed => Ok(()),
            _ => Err(NotReady),
        }
    }

    /// The non-waiting form of [`KeyIndex::wait_caught_up`].
    pub(crate) fn has_caught_up(&self) -> bool {
        let progress = *self.progress.borrow();
        let wanted = self.latest().map(|latest| latest.generation.saturating_sub(1));
        !progress.failed
            && wanted.is_ok_and(|wanted| progress.generation >= wanted)
            && self.table.read().is_some()
    }

    /// True from a failure of the index until the rebuilt index serves lookups.
    pub(crate) fn has_failed(&self) -> bool {
        self.progress.borrow().failed
    }

    fn ask_for(&self, generation: u64) {
        let mut news = self.lock();
        if !news.asked || news.wanted < generation {
            (news.asked, news.wanted) = (true, news.wanted.max(generation));
            self.bell.notify_all();
        }
    }

    /// Returns up to `limit` locations for `hash` that follow `after`, in LSN order.
    pub(crate) fn places(
        &self,
        name: u64,
        after: Option<Place>,
        limit: usize,
    ) -> Result<Vec<Place>, NotReady> {
        self.ask(|table| {
            let mut places = Vec::new();
            table.lookup().places(name, after, limit, &mut places).map(|()| places)
        })
    }

    /// Returns up to `limit` locations for any of `hashes` and `ids`.
    pub(crate) fn places_of_all(
        &self,
        names: &BTreeSet<u64>,
        ids: &BTreeSet<TimerId>,
        limit: usize,
    ) -> Result<Vec<Place>, NotReady> {
        let names: Vec<_> = names.iter().copied().collect();
        let ids: Vec<_> = ids.iter().copied().collect();
        let each = (names.len() + ids.len()).div_ceil(LOOKERS).max(FEW);
        self.ask(|table| {
            let look = |names: &[u64], ids: &[TimerId]| -> io::Result<_> {
                let (mut lookup, mut places) = (table.lookup(), Vec::new());
                for name in names {
                    lookup.places(*name, None, limit - places.len(), &mut places)?;
                }
                for id in ids {
                    lookup.place_of(Lsn(id.0), &mut places)?;
                }
                Ok(places)
            };
            let parts = names.chunks(each).map(|names| (names, &ids[..0]));
            let parts = parts.chain(ids.chunks(each).map(|ids| (&names[..0], ids)));
            let found = side_by_side(parts.map(|(names, ids)| move || look(names, ids)))?;
            Ok(found.into_iter().flatten().take(limit).collect())
        })
    }

    /// Returns the topics of far messages.
    pub(crate) fn topics(&self) -> Result<Vec<Vec<u8>>, NotReady> {
        self.ask(KeyTable::topics)
    }

    fn ask<T>(&self, question: impl FnOnce(&KeyTable) -> io::Result<T>) -> Result<T, NotReady> {
        let table = self.table.read();
        let answer = question(table.as_ref().ok_or(NotReady)?);
        answer.map_err(|err| {
            let mut news = self.lock();
            news.broken = Some(err);
            self.progress.send_modify(|progress| progress.failed = true);
            self.bell.notify_all();
            NotReady
        })
    }

    fn lock(&self) -> MutexGuard<'_, News> {
        self.news.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Clock, SystemClock};
    use crate::store::far::FileState;
    use crate::store::level::{Level, Slot};

    fn checkpoint(generation: u64, messages: u64) -> Checkpoint {
        let slot = Slot { level: Level::Day, start_ms: 0 };
        let file = FileState { number: 1, slot, len: 64, messages, split: 0, closed: false };
        Checkpoint { generation, files: vec![file], ..Checkpoint::default() }
    }

    #[test]
    fn only_what_nobody_looks_for_waits_for_more() {
        let keys = Keys::default();
        let next = |after, messages| {
            let clock = SystemClock::new();
            let next = keys.next(after, messages).unwrap().unwrap();
            (next.generation, clock.monotonic() >= GATHER)
        };
        keys.follow(&checkpoint(1, 5));
        assert_eq!(next(0, 0), (1, false), "first checkpoint");
        keys.follow(&checkpoint(2, 5 + MANY));
        assert_eq!(next(1, 5), (2, false), "large batch");
        keys.follow(&checkpoint(3, 5 + MANY));
        keys.ask_for(2);
        assert_eq!(next(2, 5 + MANY), (3, false), "waiting lookup");
        keys.progress.send_modify(|progress| progress.generation = 3);
        keys.follow(&checkpoint(4, 6 + MANY));
        assert_eq!(next(3, 5 + MANY), (4, true), "small batch");
    }
}
