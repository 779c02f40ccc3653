//! Lets lookups and cancels find a queue's messages while its copies are being loaded.
//!
//! The load stores the copies by due time. A lookup searches their index, and has the load store
//! its matches next. Only the load writes to the store, so each copy is stored once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use arc_swap::ArcSwap;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::copies::{Copies, CopyPlace};
use crate::store::LookupNames;
use crate::sync::Mutex;

/// How long a lookup waits for its matches, plus a millisecond per name.
const LOOKUP_WAIT: Duration = Duration::from_millis(500);
/// A bulk request with 100,000 names may find each message by its id and by its key.
const MAX_MATCHES: usize = 400_000;
/// Each takes about 50 bytes. Further lookups wait until the load has caught up with some.
const MAX_STORED_EARLY: usize = 1_000_000;
pub(super) const MAX_WAITING_LOOKUPS: usize = 1_024;

/// Asks the load to store these copies next. Dropping it wakes the lookup.
pub(super) struct LoadRequest {
    pub(super) places: BTreeSet<CopyPlace>,
    _on_drop: oneshot::Sender<()>,
}

/// Which copies are in the store.
#[derive(Debug, Default)]
pub(super) struct LoadProgress {
    /// All up to this one.
    stored_until: Option<CopyPlace>,
    /// Later ones, which lookups have asked for.
    stored_early: BTreeSet<CopyPlace>,
}

impl LoadProgress {
    pub(super) fn has(&self, place: &CopyPlace) -> bool {
        Some(*place) <= self.stored_until || self.stored_early.contains(place)
    }

    pub(super) fn advance_to(&mut self, place: CopyPlace) {
        assert!(Some(place) > self.stored_until, "copies are loaded in order");
        self.stored_until = Some(place);
        self.stored_early = self.stored_early.split_off(&place);
    }

    pub(super) fn add_early(&mut self, places: &[CopyPlace]) {
        self.stored_early.extend(places);
    }

    pub(super) fn has_room_for(&self, count: usize) -> bool {
        self.stored_early.len() + count <= MAX_STORED_EARLY
    }
}

/// What lookups share with the load of one queue.
pub(super) struct RunningLoad {
    pub(super) lane_broker: String,
    pub(super) copies: Arc<Copies>,
    pub(super) progress: Mutex<LoadProgress>,
    /// Set once the store has the queue's overrides and history.
    pub(super) is_searchable: AtomicBool,
    /// Set once the store has every copy.
    pub(super) is_stored: AtomicBool,
    requests: mpsc::Sender<LoadRequest>,
    is_abandoned: AtomicBool,
    /// Counts the lookups that have gone on without their matches.
    misses: AtomicU64,
}

impl RunningLoad {
    pub(super) fn new(
        lane_broker: String,
        copies: Arc<Copies>,
    ) -> (Arc<Self>, mpsc::Receiver<LoadRequest>) {
        let (requests, receiver) = mpsc::channel(MAX_WAITING_LOOKUPS);
        let load = Self {
            lane_broker,
            copies,
            progress: Mutex::default(),
            is_searchable: AtomicBool::new(false),
            is_stored: AtomicBool::new(false),
            requests,
            is_abandoned: AtomicBool::new(false),
            misses: AtomicU64::new(0),
        };
        (Arc::new(load), receiver)
    }

    /// The lookup goes on in any case, because the store may have other matches.
    async fn load_matches(&self, names: Arc<LookupNames>) {
        let name_count = names.ids.len().max(names.hashes.len());
        let wait = LOOKUP_WAIT + Duration::from_millis(name_count as u64);
        let result = timeout(wait, self.request_matches(names)).await;
        if let Err(cause) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::debug!(%cause, "a lookup cannot load its copies");
            self.misses.fetch_add(1, Ordering::AcqRel);
        }
    }

    async fn request_matches(&self, names: Arc<LookupNames>) -> anyhow::Result<()> {
        let mut places = self.copies.run(move |copies| copies.find(&names, MAX_MATCHES)).await?;
        self.remove_stored(&mut places);
        if places.is_empty() {
            return Ok(());
        }
        let (on_drop, dropped) = oneshot::channel();
        // The progress has the result, also if the load has ended.
        drop(self.requests.send(LoadRequest { places: places.clone(), _on_drop: on_drop }).await);
        drop(dropped.await);
        self.remove_stored(&mut places);
        ensure!(places.is_empty(), "the load has not stored them");
        Ok(())
    }

    pub(super) fn remove_stored(&self, places: &mut BTreeSet<CopyPlace>) {
        let progress = self.progress.lock();
        places.retain(|place| !progress.has(place));
    }
}

/// The loads of all queues.
#[derive(Default)]
pub(super) struct RunningLoads(Arc<ArcSwap<Vec<Arc<RunningLoad>>>>);

/// Lookups use the load until this is dropped.
pub(super) struct LoadRegistration {
    all: Arc<ArcSwap<Vec<Arc<RunningLoad>>>>,
    load: Arc<RunningLoad>,
}

/// A load whose copies the lookups from now on will find.
pub(super) struct SearchableLoad {
    load: Arc<RunningLoad>,
    misses: u64,
}

impl RunningLoads {
    pub(super) fn register(&self, load: Arc<RunningLoad>) -> LoadRegistration {
        self.0.rcu(|all| all.iter().chain([&load]).cloned().collect::<Vec<_>>());
        LoadRegistration { all: Arc::clone(&self.0), load }
    }

    /// See [`crate::store::Replicator::load_matches`].
    pub(super) fn load_matches(
        &self,
        names: &dyn Fn() -> LookupNames,
    ) -> Option<BoxFuture<'static, ()>> {
        let mut loads = Vec::clone(&self.0.load());
        loads.retain(|load| !load.is_stored.load(Ordering::Acquire));
        if loads.is_empty() {
            return None;
        }
        let names = Arc::new(names());
        let load_all = async move {
            join_all(loads.iter().map(|load| load.load_matches(Arc::clone(&names)))).await;
        };
        Some(load_all.boxed())
    }

    pub(super) fn searchable(&self) -> Vec<SearchableLoad> {
        let observe = |load: &Arc<RunningLoad>| {
            let misses = load.misses.load(Ordering::Acquire);
            let is_searchable = load.is_searchable.load(Ordering::Acquire);
            is_searchable.then(|| SearchableLoad { load: Arc::clone(load), misses })
        };
        self.0.load().iter().filter_map(observe).collect()
    }
}

impl Drop for LoadRegistration {
    fn drop(&mut self) {
        let load = &self.load;
        // First, because later lookups do not find the load.
        load.is_abandoned.store(!load.is_stored.load(Ordering::Acquire), Ordering::Release);
        self.all
            .rcu(|all| all.iter().filter(|it| !Arc::ptr_eq(it, load)).cloned().collect::<Vec<_>>());
    }
}

impl SearchableLoad {
    pub(super) fn lane_broker(&self) -> &str {
        &self.load.lane_broker
    }

    /// Whether a lookup may have missed a copy since [`RunningLoads::searchable`].
    pub(super) fn has_missed(&self) -> bool {
        self.load.misses.load(Ordering::Acquire) != self.misses
            || self.load.is_abandoned.load(Ordering::Acquire)
    }
}
