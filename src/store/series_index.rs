//! Orders the series by their registration, so that a page of them needs no scan of all.
//!
//! The index is in memory. It has every pending series, and keeps an ended one until the next scan.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use super::handle::Store;
use super::message::{Hold, Lsn, Place, TimerId};
use super::query::page::{PAGE_RECORDS, PageRequest};
use super::query::{KeyQuery, LookupError};
use crate::sync::Mutex;

const SCAN_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A scan is due once this many entries, and a twentieth of all, may have ended.
const MIN_ENDED_FOR_SCAN: usize = 1_000;

/// The acceptance time and the public id, then the local id, by which two copies differ.
pub(crate) type SeriesPosition = (Place, TimerId);

#[derive(Default)]
pub(crate) struct SeriesIndex(Mutex<State>);

#[derive(Default)]
struct State {
    entries: BTreeMap<SeriesPosition, Entry>,
    started_scans: u64,
    is_complete: bool,
    maybe_ended: usize,
}

struct Entry {
    topic_hash: u64,
    broker_hash: u64,
    /// [`State::started_scans`] when the series was last seen.
    scan: u64,
}

impl SeriesIndex {
    /// The writer calls it once lookups find the record.
    pub(super) fn register(&self, id: TimerId, hold: &Hold) {
        if hold.is_series() {
            let mut state = self.0.lock();
            state.insert(id, hold);
            state.maybe_ended += 1;
        }
    }
}

impl State {
    fn insert(&mut self, id: TimerId, hold: &Hold) {
        let place = (hold.accepted_ms, Lsn(hold.original_id().unwrap_or(id).0));
        let entry = Entry {
            topic_hash: xxh3_64(&hold.lane.topic),
            broker_hash: xxh3_64(hold.lane.broker.as_bytes()),
            scan: self.started_scans,
        };
        self.entries.insert((place, id), entry);
    }

    fn start_scan(&mut self) -> u64 {
        self.maybe_ended = 0;
        self.started_scans += 1;
        self.started_scans
    }

    fn needs_scan(&self) -> bool {
        !self.is_complete || self.maybe_ended >= MIN_ENDED_FOR_SCAN.max(self.entries.len() / 20)
    }
}

impl Store {
    /// Some of the series may have ended.
    pub(crate) async fn list_series(
        &self,
        topic: Option<&[u8]>,
        lane_broker: Option<&str>,
        after: Option<SeriesPosition>,
        limit: usize,
    ) -> Result<Vec<SeriesPosition>, LookupError> {
        self.load_matches(|| KeyQuery::series(topic).lookup_hashes()).await;
        if !self.series_index().lock().is_complete {
            self.scan_series().await?;
        }
        let topic_hash = topic.map(xxh3_64);
        let broker_hash = lane_broker.map(|it| xxh3_64(it.as_bytes()));
        let state = self.series_index().lock();
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let later = state.entries.range((start, Bound::Unbounded));
        let matches = later.filter(|(_, it)| {
            topic_hash.is_none_or(|hash| hash == it.topic_hash)
                && broker_hash.is_none_or(|hash| hash == it.broker_hash)
        });
        Ok(matches.map(|(position, _)| *position).take(limit).collect())
    }

    /// Reports how many results of [`Self::list_series`] have ended.
    pub(crate) fn count_ended_series(&self, count: usize) {
        self.series_index().lock().maybe_ended += count;
    }

    pub(crate) async fn maintain_series_index(self) {
        loop {
            sleep(SCAN_CHECK_INTERVAL).await;
            let needs_scan = self.series_index().lock().needs_scan();
            if needs_scan && let Err(err) = self.scan_series().await {
                tracing::debug!(%err, "cannot index the series");
            }
        }
    }

    pub(super) async fn scan_series(&self) -> Result<(), LookupError> {
        let scan = self.series_index().lock().start_scan();
        let mut from = Lsn(0);
        loop {
            let first = PageRequest::first(KeyQuery::series(None), PAGE_RECORDS);
            let request = PageRequest { from, skips_completed: true, ..first };
            let page = self.shared.finder.read_page_of(request).await?;
            let mut state = self.series_index().lock();
            page.found.iter().for_each(|it| state.insert(it.held.id, &it.held.hold));
            // A skipped record may have been replaced since the page was located.
            if page.is_last && (page.skipped == 0 || page.next == from) {
                state.entries.retain(|_, it| it.scan >= scan);
                state.is_complete = true;
                return Ok(());
            }
            from = page.next;
        }
    }

    fn series_index(&self) -> &Mutex<State> {
        &self.shared.queue.series.0
    }
}
