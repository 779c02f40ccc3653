//! In-memory indexes from key hash to offset for timerlog segments. Built on the first lookup,
//! because most stores are never queried.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::store::log::segment::SegmentSeq;
use crate::store::log::segment_index::Contents;
use crate::store::log::segments::Segments;

/// Messages of the active segment indexed per lock acquisition, which blocks the writer.
const PIECE: usize = 4_096;

/// Reduces a hash to 32 bits, which is enough because every hit is verified. Mixes the bits first:
/// ids are their own hashes and differ only in the low bits.
fn short(hash: u64) -> u32 {
    (hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

/// The index of a sealed segment. Uses 8 bytes per key.
#[derive(Debug, Default)]
pub(crate) struct Names {
    pub(crate) topics: Vec<Bytes>,
    /// Sorted pairs of short hash and offset.
    places: Vec<(u32, u32)>,
}

impl Names {
    pub(crate) fn of(contents: &Contents) -> Self {
        let keys = (0..contents.holds.len()).flat_map(|at| {
            let (offset, hashes) = contents.keys_of(at);
            hashes.iter().map(move |hash| (short(*hash), offset))
        });
        let mut places: Vec<_> = keys.collect();
        places.sort_unstable();
        Self { topics: topics(contents, 0), places }
    }

    /// Returns the sorted offsets of the messages that may match any of `hashes`.
    pub(crate) fn find(&self, hashes: impl Iterator<Item = u64>) -> Vec<u32> {
        let mut found = Vec::new();
        for hash in hashes.map(short) {
            let first = self.places.partition_point(|(known, _)| *known < hash);
            let same = self.places.get(first..).unwrap_or_default().iter();
            found.extend(same.take_while(|(known, _)| *known == hash).map(|(_, offset)| *offset));
        }
        found.sort_unstable();
        found.dedup();
        found
    }
}

/// Caches the indexes of the sealed segments that have been searched.
#[derive(Debug, Default)]
pub(crate) struct Full(Mutex<HashMap<SegmentSeq, Arc<Names>>>);

impl Full {
    pub(crate) fn get(&self, seq: SegmentSeq) -> Option<Arc<Names>> {
        self.0.lock().get(&seq).cloned()
    }

    /// Caches a segment's index and evicts those of removed segments.
    pub(crate) fn keep(
        &self,
        seq: SegmentSeq,
        names: Names,
        is_there: impl Fn(SegmentSeq) -> bool,
    ) -> Arc<Names> {
        let names = Arc::new(names);
        let mut known = self.0.lock();
        known.retain(|seq, _| is_there(*seq));
        known.insert(seq, Arc::clone(&names));
        names
    }
}

fn topics(contents: &Contents, from: usize) -> Vec<Bytes> {
    let lanes = contents.lanes.get(from..).unwrap_or_default();
    let mut topics: Vec<_> = lanes.iter().map(|lane| lane.topic.clone()).collect();
    topics.sort_unstable();
    topics.dedup();
    topics
}

/// The index of the active segment, brought up to date by each lookup.
#[derive(Debug, Default)]
pub(crate) struct Growing(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    seq: SegmentSeq,
    holds: usize,
    lanes: usize,
    topics: Vec<Bytes>,
    places: HashMap<u32, Vec<u32>>,
}

impl Growing {
    /// Returns the active segment's number and the candidate offsets in it. `hashes` computes the
    /// hashes to search for from the segment's topics.
    pub(crate) fn find(
        &self,
        segments: &Segments,
        hashes: impl Fn(&[Bytes]) -> Vec<u64>,
    ) -> (SegmentSeq, Vec<u32>) {
        let mut known = self.0.lock();
        while segments.with_open(|seq, contents| known.follow(seq, contents)) {}
        let hashes = hashes(&known.topics).into_iter().map(short);
        let places = hashes.filter_map(|hash| known.places.get(&hash));
        let mut found: Vec<_> = places.flatten().copied().collect();
        found.sort_unstable();
        found.dedup();
        (known.seq, found)
    }
}

impl Known {
    /// Indexes the next batch of new messages. Returns `true` if more remain.
    fn follow(&mut self, seq: SegmentSeq, contents: &Contents) -> bool {
        if seq != self.seq || contents.holds.len() < self.holds {
            *self = Self { seq, ..Self::default() };
        }
        let end = contents.holds.len().min(self.holds + PIECE);
        for at in self.holds..end {
            let (offset, hashes) = contents.keys_of(at);
            hashes
                .iter()
                .for_each(|hash| self.places.entry(short(*hash)).or_default().push(offset));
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
    fn ids_of_one_store_are_told_apart() {
        let ids = (0..10_000).map(|at| 0x4de7_8d1e_4c00_0068 + 432 * at);
        assert!(ids.map(short).collect::<HashSet<_>>().len() > 9_990);
    }
}
