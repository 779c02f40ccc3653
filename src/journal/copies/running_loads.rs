//! Lets lookups, lists and counts include a queue's messages while its copies are being loaded.
//!
//! The load stores the copies by due time. A request searches their index, and has the load store
//! its matches next. Only the load writes to the store, so each copy is stored once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use arc_swap::ArcSwap;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::{Copies, CopyPlace};
use crate::clock::EpochMs;
use crate::journal::host::threads::{COUNTS, SCANS};
use crate::peers::Extent;
use crate::store::{
    CancelRecord, DueHistogram, Filter, HistoryQuery, HistoryRecord, HistorySearch, Hold,
    LookupHashes, PageCheck, TopicCounter,
};
use crate::util::slowdown::RequestTimeout;

/// How long a lookup waits for its matches, plus a millisecond per name.
const LOOKUP_WAIT: RequestTimeout = RequestTimeout::from_millis(500);
/// How long a list waits for the scan of the index.
const SCAN_WAIT: RequestTimeout = RequestTimeout::from_secs(10);
/// How long a list waits for its page after that, plus a millisecond per message.
const PAGE_WAIT: RequestTimeout = RequestTimeout::from_secs(2);
/// A page is loaded with this many further messages, because some may complete before it is read.
const SPARE_MESSAGES: usize = 512;
/// A bulk request with 100,000 names may find each message by its id and by its key.
const MAX_MATCHES: usize = 400_000;
/// A lookup is incomplete if it matches more tombstones than this, plus one per hash.
const MAX_HISTORY_MATCHES: usize = 10_000;
/// Each copy that is stored early takes about 50 bytes. At the limit, the load rejects further
/// requests until it has caught up.
const MAX_STORED_EARLY: usize = 1_000_000;
pub(crate) const MAX_WAITING_LOOKUPS: usize = 1_024;

/// Asks the load to store these copies next. Dropping it wakes the lookup.
pub(crate) struct LoadRequest {
    pub(crate) places: BTreeSet<CopyPlace>,
    _on_drop: oneshot::Sender<()>,
}

/// Which copies are in the store.
#[derive(Debug, Default)]
pub(crate) struct LoadProgress {
    /// All copies up to and including this one are stored.
    stored_until: Option<CopyPlace>,
    next_due_ms: Option<EpochMs>,
    /// Later copies that were stored ahead of their turn, for example for a lookup.
    stored_early: BTreeSet<CopyPlace>,
}

impl LoadProgress {
    pub(crate) fn has(&self, place: &CopyPlace) -> bool {
        Some(*place) <= self.stored_until || self.stored_early.contains(place)
    }

    /// All copies that are due before this time are stored.
    pub(crate) fn unloaded_from_ms(&self) -> EpochMs {
        self.next_due_ms.unwrap_or(EpochMs::MIN)
    }

    /// `next` is the copy after `place`.
    pub(crate) fn advance_to(&mut self, place: CopyPlace, next: Option<CopyPlace>) {
        assert!(Some(place) > self.stored_until, "copies are loaded in order");
        self.stored_until = Some(place);
        self.next_due_ms = Some(next.map_or(EpochMs::MAX, |(due_ms, _)| due_ms));
        self.stored_early = self.stored_early.split_off(&place);
    }

    pub(crate) fn add_early(&mut self, places: &[CopyPlace]) {
        self.stored_early.extend(places);
    }

    pub(crate) fn has_room_for(&self, count: usize) -> bool {
        self.stored_early.len() + count <= MAX_STORED_EARLY
    }
}

/// How far a load has come with the messages, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LoadStage {
    Started,
    /// The load has reached a copy that is not due soon.
    Paused,
    /// The store has every copy.
    Stored,
}

/// The progress of a load's overrides, cancels and history, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MetadataStage {
    Started,
    /// The store has the queue's overrides, so requests can be served.
    OverridesLoaded,
    /// The queue has a tombstone for each copy that the store has cancelled.
    CancelsApplied,
    /// The store has the cancel records of the queue.
    CancelsLoaded,
    /// The store has the history of the queue.
    HistoryLoaded,
}

/// The state of one queue's load, shared with requests.
pub(crate) struct RunningLoad {
    pub(crate) lane_broker: String,
    pub(crate) copies: Arc<Copies>,
    pub(crate) progress: Mutex<LoadProgress>,
    pub(crate) metadata: Mutex<MetadataStage>,
    stage: Mutex<LoadStage>,
    /// Set when the load must store all copies without deferring any.
    wants_all: AtomicBool,
    /// The copies that the store has not got yet.
    unloaded: TopicCounter,
    /// The number of unloaded copies. Unlike `unloaded`, it is known from the start.
    remaining: AtomicU64,
    requests: mpsc::Sender<LoadRequest>,
    /// Lists scan the index one at a time, so that they cannot starve the load.
    scans: Arc<Semaphore>,
    is_abandoned: AtomicBool,
    /// Counts the lookups that proceeded before their matches were loaded.
    lookup_misses: AtomicU64,
    /// The same count for lists. It is separate so that a list cannot make a cancel incomplete.
    list_misses: AtomicU64,
}

impl RunningLoad {
    pub(crate) fn new(
        lane_broker: String,
        copies: Arc<Copies>,
    ) -> (Arc<Self>, mpsc::Receiver<LoadRequest>) {
        let (requests, receiver) = mpsc::channel(MAX_WAITING_LOOKUPS);
        let load = Self {
            lane_broker,
            remaining: copies.len().into(),
            copies,
            progress: Mutex::default(),
            metadata: Mutex::new(MetadataStage::Started),
            stage: Mutex::new(LoadStage::Started),
            wants_all: AtomicBool::new(false),
            unloaded: TopicCounter::default(),
            requests,
            scans: Arc::new(Semaphore::new(1)),
            is_abandoned: AtomicBool::new(false),
            lookup_misses: AtomicU64::new(0),
            list_misses: AtomicU64::new(0),
        };
        (Arc::new(load), receiver)
    }

    pub(crate) fn stage(&self) -> LoadStage {
        *self.stage.lock()
    }

    pub(crate) fn advance_to(&self, stage: LoadStage) {
        let previous = std::mem::replace(&mut *self.stage.lock(), stage);
        assert!(previous <= stage, "a load does not go back");
    }

    pub(crate) fn has_reached(&self, stage: MetadataStage) -> bool {
        *self.metadata.lock() >= stage
    }

    /// Makes the load store every copy now.
    pub(crate) fn load_all(&self) {
        self.wants_all.store(true, Ordering::Release);
    }

    pub(crate) fn wants_all(&self) -> bool {
        self.wants_all.load(Ordering::Acquire)
    }

    /// Whether the load is idle, apart from storing copies that are due soon or are looked up.
    pub(crate) fn is_deferred(&self) -> bool {
        self.stage() == LoadStage::Paused
            && !self.wants_all()
            && self.has_reached(MetadataStage::HistoryLoaded)
            && self.misses(Extent::Overview).is_some()
    }

    pub(crate) fn count_as_loaded(&self, hold: &Hold) {
        self.unloaded.add(&hold.lane.topic, std::iter::once(hold.due_ms), -1);
        self.remaining.fetch_sub(1, Ordering::AcqRel);
    }

    /// A failure only counts as a miss. The lookup proceeds: the store may have other matches.
    async fn search<T: Default>(
        &self,
        name_count: usize,
        search: impl Future<Output = anyhow::Result<T>>,
    ) -> T {
        let wait = LOOKUP_WAIT.get() + Duration::from_millis(name_count as u64);
        timeout(wait, search).await.map_err(anyhow::Error::new).flatten().unwrap_or_else(|cause| {
            tracing::debug!(%cause, "cannot load the standby copies for a lookup");
            self.lookup_misses.fetch_add(1, Ordering::AcqRel);
            T::default()
        })
    }

    async fn load_matches(&self, names: Arc<LookupHashes>) {
        let count = names.ids.len().max(names.hashes.len());
        let places = self.copies.run(move |copies| copies.find(&names, MAX_MATCHES));
        self.search(count, async { self.request(places.await?).await }).await;
    }

    async fn find_history(self: Arc<Self>, hashes: Arc<[u64]>) -> Vec<HistoryRecord> {
        let count = hashes.len();
        let find = move |it: &Copies| it.find_history(&hashes, MAX_HISTORY_MATCHES + count);
        self.search(count, self.copies.run(find)).await
    }

    async fn find_migration_markers(self: Arc<Self>, hashes: Arc<[u64]>) -> Vec<CancelRecord> {
        let count = hashes.len();
        let find = move |it: &Copies| it.find_migration_markers(&hashes, MAX_MATCHES);
        self.search(count, self.copies.run(find)).await
    }

    /// Loads the copies for one page. Returns the due time from which matches may be unloaded.
    async fn load_page(self: Arc<Self>, filter: Filter, limit: usize) -> Option<EpochMs> {
        if filter.due_ms.end <= self.progress.lock().unloaded_from_ms() {
            return None;
        }
        // Each further page would scan the whole index again.
        self.load_all();
        let count = limit.saturating_add(SPARE_MESSAGES).min(MAX_MATCHES);
        let load = async {
            let places = timeout(SCAN_WAIT.get(), self.first_unloaded(filter, count)).await??;
            let last = if places.len() == count { places.last() } else { None };
            let unloaded_from_ms = last.map(|(due_ms, _)| *due_ms);
            let wait = PAGE_WAIT.get() + Duration::from_millis(places.len() as u64);
            timeout(wait, self.request(places)).await??;
            anyhow::Ok(unloaded_from_ms)
        };
        load.await.unwrap_or_else(|cause| {
            tracing::debug!(%cause, "cannot load the standby copies for a list");
            self.list_misses.fetch_add(1, Ordering::AcqRel);
            None
        })
    }

    /// The first `count` copies that `filter` selects, of those that are not in the store.
    async fn first_unloaded(
        self: &Arc<Self>,
        filter: Filter,
        count: usize,
    ) -> anyhow::Result<BTreeSet<CopyPlace>> {
        let permit = Arc::clone(&self.scans).acquire_owned().await?;
        let load = Arc::clone(self);
        let scan = move |copies: &Copies| {
            let mut first = BTreeSet::new();
            copies.for_each(|place, topic| {
                let is_selected = filter.due_ms.contains(&place.0) && filter.has_topic(topic);
                let is_among_first = first.len() < count || Some(&place) < first.last();
                if is_selected && is_among_first && !load.progress.lock().has(&place) {
                    first.insert(place);
                }
                if first.len() > count {
                    first.pop_last();
                }
            })?;
            drop(permit);
            Ok(first)
        };
        self.copies.run_on(&SCANS, scan).await
    }

    /// Counts all copies. The load concurrently subtracts those that it stores.
    pub(crate) async fn count_copies(&self) -> anyhow::Result<()> {
        let count = |copies: &Copies| {
            let mut histogram = DueHistogram::default();
            copies.for_each(|(due_ms, _), topic| histogram.add(topic, due_ms, 1))?;
            Ok(histogram)
        };
        self.unloaded.add_baseline(&self.copies.run_on(&COUNTS, count).await?);
        Ok(())
    }

    /// How many requests of this kind proceeded before their matches were loaded. `None` if the
    /// load cannot serve such requests yet.
    fn misses(&self, extent: Extent) -> Option<u64> {
        if !self.has_reached(MetadataStage::OverridesLoaded) {
            return None;
        }
        match extent {
            Extent::Cancels if !self.has_reached(MetadataStage::CancelsLoaded) => None,
            Extent::Names | Extent::Cancels => Some(self.lookup_misses.load(Ordering::Acquire)),
            Extent::Overview => self.unloaded.read(|_| self.list_misses.load(Ordering::Acquire)),
            Extent::AllMessages => None,
        }
    }

    /// Returns once the load has stored these copies.
    pub(crate) async fn request(&self, mut places: BTreeSet<CopyPlace>) -> anyhow::Result<()> {
        self.remove_stored(&mut places);
        if places.is_empty() {
            return Ok(());
        }
        let (on_drop, dropped) = oneshot::channel();
        // Ignore channel errors: `progress` shows the result even if the load has ended.
        drop(self.requests.send(LoadRequest { places: places.clone(), _on_drop: on_drop }).await);
        drop(dropped.await);
        self.remove_stored(&mut places);
        ensure!(places.is_empty(), "the takeover has not loaded them yet");
        Ok(())
    }

    pub(crate) fn remove_stored(&self, places: &mut BTreeSet<CopyPlace>) {
        let progress = self.progress.lock();
        places.retain(|place| !progress.has(place));
    }
}

/// The loads of all queues.
#[derive(Default)]
pub(crate) struct RunningLoads(Arc<ArcSwap<Vec<Arc<RunningLoad>>>>);

/// Lookups use the load until this is dropped.
pub(crate) struct LoadRegistration {
    all: Arc<ArcSwap<Vec<Arc<RunningLoad>>>>,
    load: Arc<RunningLoad>,
}

/// A load that can serve one kind of request, with its miss count before the request.
pub(crate) struct SearchableLoad {
    load: Arc<RunningLoad>,
    extent: Extent,
    misses: u64,
}

impl RunningLoads {
    pub(crate) fn register(&self, load: Arc<RunningLoad>) -> LoadRegistration {
        self.0.rcu(|all| all.iter().chain([&load]).cloned().collect::<Vec<_>>());
        LoadRegistration { all: Arc::clone(&self.0), load }
    }

    /// See [`crate::store::Replicator::load_matches`].
    pub(crate) fn load_matches(
        &self,
        names: &dyn Fn() -> LookupHashes,
    ) -> Option<BoxFuture<'static, ()>> {
        let loads = self.unfinished()?;
        let names = Arc::new(names());
        let load_all = async move {
            join_all(loads.iter().map(|load| load.load_matches(Arc::clone(&names)))).await;
        };
        Some(load_all.boxed())
    }

    /// See [`crate::store::Replicator::is_loading_history`].
    pub(crate) fn is_loading_history(&self) -> bool {
        self.0.load().iter().any(|load| !load.has_reached(MetadataStage::HistoryLoaded))
    }

    /// See [`crate::store::Replicator::find_history`].
    pub(crate) fn find_history(&self, query: &HistoryQuery) -> HistorySearch {
        let mut loads = Vec::clone(&self.0.load());
        loads.retain(|load| !load.has_reached(MetadataStage::HistoryLoaded));
        if query.is_list() {
            // The index cannot serve a list, so the list is incomplete.
            for load in loads.drain(..) {
                load.list_misses.fetch_add(1, Ordering::AcqRel);
            }
        }
        let hashes = Arc::from(query.hashes());
        let searches = loads.into_iter().map(|load| load.find_history(Arc::clone(&hashes)));
        join_all(searches).map(|found| found.concat()).boxed()
    }

    /// See [`crate::store::Replicator::find_migration_markers`].
    pub(crate) fn find_migration_markers(
        &self,
        hashes: &[u64],
    ) -> BoxFuture<'static, Vec<CancelRecord>> {
        let mut loads = Vec::clone(&self.0.load());
        loads.retain(|load| !load.has_reached(MetadataStage::CancelsLoaded));
        let hashes = Arc::<[u64]>::from(hashes);
        let find = |load: Arc<RunningLoad>| load.find_migration_markers(Arc::clone(&hashes));
        join_all(loads.into_iter().map(find)).map(|found| found.concat()).boxed()
    }

    /// See [`crate::store::Replicator::load_page`].
    pub(crate) fn load_page(
        &self,
        filter: &Filter,
        limit: usize,
    ) -> Option<BoxFuture<'static, PageCheck>> {
        let loads = self.unfinished()?;
        let filter = filter.clone();
        let load_all = async move {
            let pages = loads.iter().map(|it| Arc::clone(it).load_page(filter.clone(), limit));
            let unloaded_from = join_all(pages).await;
            let check = move |last_due_ms: Option<EpochMs>| {
                for (load, from_ms) in loads.iter().zip(unloaded_from) {
                    // A copy with the last due time gets a later position, so it is on a later page.
                    if from_ms.is_some_and(|from| last_due_ms.is_none_or(|last| last > from)) {
                        load.list_misses.fetch_add(1, Ordering::AcqRel);
                    }
                }
            };
            Box::new(check) as PageCheck
        };
        Some(load_all.boxed())
    }

    /// See [`crate::store::Replicator::unloaded_counts`].
    pub(crate) fn unloaded_counts(&self) -> Option<DueHistogram> {
        let loads = self.unfinished()?;
        let mut all = DueHistogram::default();
        for load in loads {
            load.unloaded.read(|counts| all.merge(counts));
        }
        Some(all)
    }

    /// See [`crate::store::Replicator::load_all`].
    pub(crate) fn load_all(&self) {
        self.0.load().iter().for_each(|load| load.load_all());
    }

    /// Like [`Self::load_all`], for one queue.
    pub(crate) fn load_all_of(&self, lane_broker: &str) {
        let all = self.0.load();
        all.iter().filter(|it| it.lane_broker == lane_broker).for_each(|load| load.load_all());
    }

    pub(crate) fn is_deferred(&self, lane_broker: &str) -> bool {
        self.0.load().iter().any(|it| it.lane_broker == lane_broker && it.is_deferred())
    }

    /// How many messages each load that was deferred has left in its copies, by lane.
    pub(crate) fn deferred_counts(&self) -> Vec<(String, u64)> {
        let all = self.0.load();
        let deferred = all.iter().filter(|load| load.stage() == LoadStage::Paused);
        deferred.map(|it| (it.lane_broker.clone(), it.remaining.load(Ordering::Acquire))).collect()
    }

    /// How many messages all loads have left in their copies.
    pub(crate) fn remaining(&self) -> u64 {
        self.0.load().iter().map(|load| load.remaining.load(Ordering::Acquire)).sum()
    }

    /// The loads that have not stored all their copies. `None` if there is none.
    fn unfinished(&self) -> Option<Vec<Arc<RunningLoad>>> {
        let mut loads = Vec::clone(&self.0.load());
        loads.retain(|load| load.stage() < LoadStage::Stored);
        Some(loads).filter(|loads| !loads.is_empty())
    }

    pub(crate) fn searchable(&self, extent: Extent) -> Vec<SearchableLoad> {
        let observe = |load: &Arc<RunningLoad>| {
            Some(SearchableLoad { load: Arc::clone(load), extent, misses: load.misses(extent)? })
        };
        self.0.load().iter().filter_map(observe).collect()
    }
}

impl Drop for LoadRegistration {
    fn drop(&mut self) {
        let load = &self.load;
        // Set the flag before unregistering, because later lookups do not see the load.
        let has_all =
            load.stage() == LoadStage::Stored && load.has_reached(MetadataStage::HistoryLoaded);
        load.is_abandoned.store(!has_all, Ordering::Release);
        self.all
            .rcu(|all| all.iter().filter(|it| !Arc::ptr_eq(it, load)).cloned().collect::<Vec<_>>());
    }
}

impl SearchableLoad {
    pub(crate) fn lane_broker(&self) -> &str {
        &self.load.lane_broker
    }

    /// Whether a request may have missed a copy since [`RunningLoads::searchable`].
    pub(crate) fn has_missed(&self) -> bool {
        self.load.misses(self.extent) != Some(self.misses)
            || self.load.is_abandoned.load(Ordering::Acquire)
    }
}
