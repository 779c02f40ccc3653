//! The cancel records that are in the timerlog, but not yet in a checkpointed cancel file.
//!
//! They can be those of several minutes. So they are kept in chunks, which readers search without
//! the writer's lock.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::store::cancel_record::{CancelRecord, CancelSearch};
use crate::store::message::Lsn;

const CHUNK_RECORDS: usize = 1_024;

/// The records with their LSNs, sorted by LSN. The writer adds them. The far thread removes them
/// after it has published them in a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct RecentCancels(Mutex<VecDeque<Arc<Chunk>>>);

#[derive(Debug, Clone, Default)]
struct Chunk {
    records: Vec<(Lsn, CancelRecord)>,
    /// The hashes of the searches that find a record. Computed by the first search.
    hashes: OnceLock<HashSet<u64>>,
}

impl Chunk {
    fn count_before(&self, position: Lsn) -> usize {
        self.records.partition_point(|(lsn, _)| *lsn < position)
    }

    fn may_match(&self, wanted: &HashSet<u64>) -> bool {
        let searches = self.records.iter().flat_map(|(_, record)| record.searches());
        !self.hashes.get_or_init(|| searches.map(CancelSearch::hash).collect()).is_disjoint(wanted)
    }
}

impl RecentCancels {
    pub(crate) fn add(&self, records: impl IntoIterator<Item = (Lsn, CancelRecord)>) {
        let mut chunks = self.0.lock();
        for record in records {
            let last = chunks.pop_back_if(|last| last.records.len() < CHUNK_RECORDS);
            let mut last = last.unwrap_or_default();
            let chunk = Arc::make_mut(&mut last);
            chunk.records.push(record);
            chunk.hashes.take();
            chunks.push_back(last);
        }
    }

    /// The records before `position`.
    pub(crate) fn before(&self, position: Lsn) -> Vec<CancelRecord> {
        let chunks = self.0.lock().clone();
        let records = chunks.iter().flat_map(|it| &it.records[..it.count_before(position)]);
        records.map(|(_, record)| *record).collect()
    }

    pub(crate) fn all(&self) -> Vec<CancelRecord> {
        self.before(Lsn(u64::MAX))
    }

    /// The records that `searches` find, and some others.
    pub(in crate::store) fn search(&self, searches: &[CancelSearch]) -> Vec<CancelRecord> {
        let wanted = searches.iter().map(|it| it.hash()).collect();
        let chunks = self.0.lock().clone();
        let matching = chunks.iter().filter(|chunk| chunk.may_match(&wanted));
        matching.flat_map(|it| &it.records).map(|(_, record)| *record).collect()
    }

    pub(crate) fn count_from(&self, position: Lsn) -> usize {
        let chunks = self.0.lock();
        let counts = chunks.iter().rev().map(|it| it.records.len() - it.count_before(position));
        counts.take_while(|count| *count > 0).sum()
    }

    pub(crate) fn remove_before(&self, position: Lsn) {
        let mut chunks = self.0.lock();
        chunks.retain(|it| it.count_before(position) < it.records.len());
        if let Some(first) = chunks.front_mut().map(Arc::make_mut) {
            first.records.drain(..first.count_before(position));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_reads_one_chunk_and_sees_later_changes() {
        let floor = |number: u64| CancelRecord::floor(b"T", &number.to_string(), 1, 0, "");
        let cancels = RecentCancels::default();
        let search = |number| cancels.search(&[CancelSearch::Key(floor(number).key)]);
        cancels.add((0..3_000).map(|number| (Lsn(number), floor(number))));
        assert_eq!(search(1_500), Vec::from_iter((1_024..2_048).map(floor)));
        assert_eq!(search(3_000), []);
        cancels.add([(Lsn(3_000), floor(3_000))]);
        assert_eq!(search(3_000).pop(), Some(floor(3_000)));
        cancels.remove_before(Lsn(1_501));
        assert_eq!(cancels.before(Lsn(2_500)), Vec::from_iter((1_501..2_500).map(floor)));
        assert_eq!(cancels.count_from(Lsn(2_000)), 1_001);
    }
}
