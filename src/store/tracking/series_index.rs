//! Orders the series by their registration, so that a page of them needs no scan of all.
//!
//! The index is in memory. It has every pending series, and keeps an ended one until the next scan.

use std::collections::BTreeMap;
use std::ops::Bound;

use xxhash_rust::xxh3::xxh3_64;

use crate::store::message::{Hold, Lsn, Place, TimerId};

/// A scan is due once this many entries, and a twentieth of all, may have ended.
const MIN_ENDED_FOR_SCAN: usize = 1_000;

/// The acceptance time and the public id, then the local id, by which two copies differ.
pub(crate) type SeriesPosition = (Place, TimerId);

#[derive(Default)]
pub(crate) struct SeriesIndex {
    entries: BTreeMap<SeriesPosition, Entry>,
    started_scans: u64,
    pub(in crate::store) is_complete: bool,
    pub(in crate::store) maybe_ended: usize,
}

struct Entry {
    topic_hash: u64,
    broker_hash: u64,
    /// [`SeriesIndex::started_scans`] when the series was last seen.
    scan: u64,
}

impl SeriesIndex {
    /// The writer calls it once lookups find a new series, which may replace another.
    pub(in crate::store) fn register(&mut self, id: TimerId, hold: &Hold) {
        self.insert(id, hold);
        self.maybe_ended += 1;
    }

    pub(in crate::store) fn insert(&mut self, id: TimerId, hold: &Hold) {
        let place = (hold.accepted_ms, Lsn(hold.original_id().unwrap_or(id).0));
        let topic_hash = xxh3_64(&hold.lane.topic);
        let broker_hash = xxh3_64(hold.lane.broker.as_bytes());
        self.entries
            .insert((place, id), Entry { topic_hash, broker_hash, scan: self.started_scans });
    }

    pub(in crate::store) fn select(
        &self,
        topic: Option<&[u8]>,
        lane_broker: Option<&str>,
        after: Option<SeriesPosition>,
    ) -> impl Iterator<Item = SeriesPosition> {
        let (topic, broker) = (topic.map(xxh3_64), lane_broker.map(|it| xxh3_64(it.as_bytes())));
        self.entries
            .range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
            .filter(move |(_, it)| topic.is_none_or(|hash| hash == it.topic_hash))
            .filter(move |(_, it)| broker.is_none_or(|hash| hash == it.broker_hash))
            .map(|(position, _)| *position)
    }

    pub(in crate::store) fn needs_scan(&self) -> bool {
        !self.is_complete || self.maybe_ended >= MIN_ENDED_FOR_SCAN.max(self.entries.len() / 20)
    }

    pub(in crate::store) fn start_scan(&mut self) -> u64 {
        self.maybe_ended = 0;
        self.started_scans += 1;
        self.started_scans
    }

    /// Removes the series that have not been inserted since this scan has started.
    pub(in crate::store) fn finish_scan(&mut self, scan: u64) {
        self.entries.retain(|_, it| it.scan >= scan);
        self.is_complete = true;
    }
}
