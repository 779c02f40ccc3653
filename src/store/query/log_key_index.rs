//! In-memory indexes from key hash to offset for timerlog segments. Built on the first lookup,
//! because most stores are never queried.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::store::log::segment::SegmentSeq;
use crate::store::log::segment_index::SegmentContents;
use crate::store::log::segments::Segments;
use crate::sync::Mutex;

/// Messages of the active segment indexed per lock acquisition, which blocks the writer.
const MESSAGES_PER_LOCK: usize = 4_096;

/// Reduces a hash to 32 bits, which is enough because every hit is verified. Mixes the bits first:
/// ids are their own hashes and differ only in the low bits.
fn short_hash(hash: u64) -> u32 {
    (hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

/// The index of a sealed segment. Uses 8 bytes per key.
#[derive(Debug, Default)]
pub(crate) struct SealedKeyIndex {
    pub(crate) topics: Vec<Bytes>,
    /// Sorted pairs of short hash and offset.
    offsets: Vec<(u32, u32)>,
}

impl SealedKeyIndex {
    pub(crate) fn of(contents: &SegmentContents) -> Self {
        let keys = (0..contents.holds.len()).flat_map(|at| {
            let (offset, hashes) = contents.keys_of(at);
            hashes.iter().map(move |hash| (short_hash(*hash), offset))
        });
        let mut offsets: Vec<_> = keys.collect();
        offsets.sort_unstable();
        Self { topics: topics(contents, 0), offsets }
    }

    /// Returns the sorted offsets of the messages that may match any of `hashes`.
    pub(crate) fn find(&self, hashes: impl Iterator<Item = u64>) -> Vec<u32> {
        let mut found = Vec::new();
        for hash in hashes.map(short_hash) {
            let first = self.offsets.partition_point(|(known, _)| *known < hash);
            let same = self.offsets.get(first..).unwrap_or_default().iter();
            found.extend(same.take_while(|(known, _)| *known == hash).map(|(_, offset)| *offset));
        }
        found.sort_unstable();
        found.dedup();
        found
    }
}

/// Caches the indexes of the sealed segments that have been searched.
#[derive(Debug, Default)]
pub(crate) struct SealedIndexCache(Mutex<HashMap<SegmentSeq, Arc<SealedKeyIndex>>>);

impl SealedIndexCache {
    pub(crate) fn get(&self, seq: SegmentSeq) -> Option<Arc<SealedKeyIndex>> {
        self.0.lock().get(&seq).cloned()
    }

    /// Caches a segment's index and evicts those of removed segments.
    pub(crate) fn insert(
        &self,
        seq: SegmentSeq,
        index: SealedKeyIndex,
        exists: impl Fn(SegmentSeq) -> bool,
    ) -> Arc<SealedKeyIndex> {
        let index = Arc::new(index);
        let mut cache = self.0.lock();
        cache.retain(|seq, _| exists(*seq));
        cache.insert(seq, Arc::clone(&index));
        index
    }
}

fn topics(contents: &SegmentContents, from: usize) -> Vec<Bytes> {
    let lanes = contents.lanes.get(from..).unwrap_or_default();
    let mut topics: Vec<_> = lanes.iter().map(|lane| lane.topic.clone()).collect();
    topics.sort_unstable();
    topics.dedup();
    topics
}

/// The index of the active segment, brought up to date by each lookup.
#[derive(Debug, Default)]
pub(crate) struct ActiveKeyIndex(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    seq: SegmentSeq,
    holds: usize,
    lanes: usize,
    topics: Vec<Bytes>,
    offsets: HashMap<u32, Vec<u32>>,
}

impl ActiveKeyIndex {
    /// Returns the active segment's number and the candidate offsets in it. `hashes` computes the
    /// hashes to search for from the segment's topics.
    pub(crate) fn find(
        &self,
        segments: &Segments,
        hashes: impl Fn(&[Bytes]) -> Vec<u64>,
    ) -> (SegmentSeq, Vec<u32>) {
        let mut state = self.0.lock();
        while segments.with_open(|seq, contents| state.catch_up(seq, contents)) {}
        let hashes = hashes(&state.topics).into_iter().map(short_hash);
        let offsets = hashes.filter_map(|hash| state.offsets.get(&hash));
        let mut found: Vec<_> = offsets.flatten().copied().collect();
        found.sort_unstable();
        found.dedup();
        (state.seq, found)
    }
}

impl State {
    /// Indexes the next batch of new messages. Returns `true` if more remain.
    fn catch_up(&mut self, seq: SegmentSeq, contents: &SegmentContents) -> bool {
        if seq != self.seq || contents.holds.len() < self.holds {
            *self = Self { seq, ..Self::default() };
        }
        let end = contents.holds.len().min(self.holds + MESSAGES_PER_LOCK);
        for at in self.holds..end {
            let (offset, hashes) = contents.keys_of(at);
            hashes
                .iter()
                .for_each(|hash| self.offsets.entry(short_hash(*hash)).or_default().push(offset));
        }
        if contents.lanes.len() > self.lanes {
            self.topics.extend(topics(contents, self.lanes));
            self.topics.sort_unstable();
            self.topics.dedup();
        }
        (self.holds, self.lanes) = (end, contents.lanes.len());
        end < contents.holds.len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn short_hashes_of_nearby_ids_rarely_collide() {
        let ids = (0..10_000).map(|at| 0x4de7_8d1e_4c00_0068 + 432 * at);
        assert!(ids.map(short_hash).collect::<HashSet<_>>().len() > 9_990);
    }
}
