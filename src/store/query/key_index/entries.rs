//! The keys and values of the key index, and its write batches.
//!
//! ```text
//! key entry:   u64 hash │ u64 LSN
//!              ─► i32 due time, in ten minutes since the epoch │ u32 slot file offset / 8
//!                 │ u32 checkpoint generation
//! id group:    u64 prefix of the LSN range │ u64 first LSN │ u64 write sequence number
//!              ─► per message: u16 low bits of the LSN │ i32 due time │ u32 offset / 8
//! "applied-2": indexing progress, see [`AppliedState`]
//! "first-generations": u64 generation │ per slot file: u32 number │ u32 first generation
//! "topics":    per topic: u16 length │ topic
//! ```
//!
//! Integers in keys are big-endian, so that they sort numerically. A hash is a key hash from
//! [`crate::store::log::segment_index`], or the id of a rescheduled message. Hashes can collide, so
//! lookups verify each hit by reading the message. A message is indexed again when it moves to
//! another file.
//!
//! Releases before 0.2.0 wrote shorter entries, and no "first-generations". An index is rebuilt if
//! they have indexed any of its slot files. Their entries for other files are obsolete, and ignored.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::clock::EpochMs;
use crate::store::encoding::{PutFields, u16_at, u32_at, u64_at};
use crate::store::far::SlotEntry;
use crate::store::level::{Slot, TEN_MINUTES};
use crate::store::log::record::ALIGN;
use crate::store::message::Lsn;

/// Maximum entries per write, at 24 bytes each. Enough for a full checkpoint of 1 KiB messages.
const MAX_BATCH_ENTRIES: usize = 600_000;

pub(super) const APPLIED_KEY: &[u8] = b"applied-2";
pub(super) const FIRST_GENERATIONS_KEY: &[u8] = b"first-generations";
pub(super) const TOPICS_KEY: &[u8] = b"topics";

/// Messages whose LSNs differ only in this many low bits share an id group entry.
pub(super) const GROUP_BITS: u32 = 16;
/// Bytes per message in an id group. No other entry's value length is a multiple of this.
const MEMBER_BYTES: usize = 10;
/// Bytes in the value of a key entry.
const KEY_VALUE_BYTES: usize = 12;
/// Low bits of the write sequence number, which count the writes within one checkpoint.
const WRITE_BITS: u32 = 24;

/// Locates a message in the slot files: its due time selects the file, its LSN the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SlotLocation {
    pub(crate) lsn: Lsn,
    /// The due time, in units of ten minutes since the epoch.
    pub(crate) ten_minutes: i32,
    /// The record's file offset when it was indexed, in units of [`ALIGN`].
    pub(crate) scaled_offset: u32,
}

impl SlotLocation {
    /// Returns the file offset in bytes.
    pub(crate) fn offset(&self) -> u64 {
        u64::from(self.scaled_offset) * ALIGN as u64
    }

    /// Returns the due time, rounded down to ten minutes.
    pub(crate) fn start_ms(&self) -> EpochMs {
        i64::from(self.ten_minutes) * TEN_MINUTES
    }

    /// Returns the `locations` that fall into `slot`. They must be sorted by time. Uses binary
    /// search, because each lookup calls this for hundreds of files.
    pub(crate) fn in_slot<'a>(locations: &'a [Self], slot: &Slot) -> &'a [Self] {
        let first = locations.partition_point(|location| location.start_ms() < slot.start_ms);
        let tail = &locations[first..];
        &tail[..tail.partition_point(|location| location.start_ms() < slot.end_ms())]
    }
}

pub(super) fn ten_minutes(slot: &Slot) -> Range<i32> {
    ten_minutes_of(slot.start_ms)..ten_minutes_of(slot.end_ms())
}

fn ten_minutes_of(due_ms: EpochMs) -> i32 {
    let number = due_ms.div_euclid(TEN_MINUTES);
    i32::try_from(number).unwrap_or(if due_ms < 0 { i32::MIN } else { i32::MAX })
}

/// Indexing progress, stored in the database with the entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AppliedState {
    pub(super) store_id: u64,
    /// The generation of the last indexed checkpoint.
    pub(super) generation: u64,
    /// Far messages before this LSN are indexed.
    pub(super) position: Lsn,
    /// The number of messages in slot files removed since the last sweep.
    pub(super) obsolete: u64,
    /// For each slot file: its number, indexed bytes and message count.
    pub(super) files: Vec<(u32, u64, u64)>,
    /// For each slot file, the generation at which it was first indexed.
    pub(super) first_generations: BTreeMap<u32, u32>,
}

impl AppliedState {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64s([self.store_id, self.generation, self.position.0, self.obsolete]);
        for (number, len, messages) in &self.files {
            out.put_u32s([*number]);
            out.put_u64s([*len, *messages]);
        }
        out
    }

    fn encode_first_generations(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64s([self.generation]);
        self.first_generations.iter().for_each(|(number, first)| out.put_u32s([*number, *first]));
        out
    }

    /// `None` unless `first_generations` is of the same checkpoint, and has every slot file.
    pub(super) fn decode(bytes: &[u8], first_generations: &[u8]) -> Option<Self> {
        let pairs = first_generations.get(8..)?.chunks(8);
        let files = bytes.get(32..)?.chunks(20);
        let file = |it| Some((u32_at(it, 0)?, u64_at(it, 4)?, u64_at(it, 12)?));
        let state = Self {
            store_id: u64_at(bytes, 0)?,
            generation: u64_at(bytes, 8)?,
            position: Lsn(u64_at(bytes, 16)?),
            obsolete: u64_at(bytes, 24)?,
            files: files.map(file).collect::<Option<_>>()?,
            first_generations: pairs.filter_map(|it| u32_at(it, 0).zip(u32_at(it, 4))).collect(),
        };
        let is_complete = u64_at(first_generations, 0) == Some(state.generation)
            && state.files.iter().all(|(number, ..)| state.first_generations.contains_key(number));
        is_complete.then_some(state)
    }
}

/// Returns the LSN in an entry's key, or `None` for a metadata key.
pub(super) fn lsn_of(key: &[u8]) -> Option<Lsn> {
    let lsn = if matches!(key.len(), 16 | 24) { key[8..].first_chunk() } else { None };
    lsn.map(|lsn| Lsn(u64::from_be_bytes(*lsn)))
}

/// Returns the checkpoint generation at which an entry was written, or 0 if it does not say.
pub(super) fn generation_of(key: &[u8], value: &[u8]) -> u32 {
    match key.get(16..).and_then(<[u8]>::first_chunk) {
        Some(sequence) => stored_generation(u64::from_be_bytes(*sequence) >> WRITE_BITS),
        None => u32_at(value, 8).unwrap_or_default(),
    }
}

/// Saturates, after which no entry becomes obsolete by its generation.
pub(super) fn stored_generation(generation: u64) -> u32 {
    u32::try_from(generation).unwrap_or(u32::MAX)
}

/// Returns the key prefix of an id group. Inverted, so that it cannot equal a 62-bit id.
pub(super) fn group_prefix(lsn: Lsn) -> u64 {
    !(lsn.0 >> GROUP_BITS)
}

/// Decodes the locations in an entry's value. `lsn` comes from the entry's key.
pub(super) fn decode_locations(lsn: Lsn, value: &[u8]) -> impl Iterator<Item = SlotLocation> {
    let (many, one) = match value.len() % MEMBER_BYTES {
        0 => (value, None),
        _ => (&value[..0], value.get(..KEY_VALUE_BYTES)),
    };
    let member = move |it| {
        let last = u64::from(u16_at(it, 0)?);
        Some((Lsn(lsn.0 >> GROUP_BITS << GROUP_BITS | last), u32_at(it, 2)?, u32_at(it, 6)?))
    };
    let one = one.and_then(|it| Some((lsn, u32_at(it, 0)?, u32_at(it, 4)?)));
    let all = many.chunks(MEMBER_BYTES).filter_map(member).chain(one);
    all.map(|(lsn, due, at)| SlotLocation {
        lsn,
        ten_minutes: due.cast_signed(),
        scaled_offset: at,
    })
}

/// Entries that are written together.
#[derive(Default)]
pub(super) struct IndexBatch {
    /// The sequence number of the next write. Part of an id group can be indexed again from another
    /// file or checkpoint, and must not overwrite the earlier entry.
    sequence: u64,
    /// Hash, LSN, due time in ten minutes, and scaled offset.
    hashes: Vec<(u64, Lsn, i32, u32)>,
    ids: Vec<(Lsn, i32, u32)>,
    others: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl IndexBatch {
    /// Creates a batch for indexing checkpoint `generation`.
    pub(super) fn new(generation: u64) -> Self {
        Self { sequence: generation << WRITE_BITS, ..Self::default() }
    }

    /// Indexes a message by its LSN and by each of `hashes`.
    pub(super) fn add(&mut self, entry: &SlotEntry, hashes: &[u64]) {
        let SlotEntry { due_ms, lsn, offset_units: at, .. } = *entry;
        let due = ten_minutes_of(due_ms);
        self.ids.push((lsn, due, at));
        self.hashes.extend(hashes.iter().map(|hash| (*hash, lsn, due, at)));
    }

    pub(super) fn len(&self) -> usize {
        self.hashes.len() + self.ids.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() >= MAX_BATCH_ENTRIES
    }

    pub(super) fn set_topics<'a>(&mut self, topics: impl Iterator<Item = &'a [u8]>) {
        let mut out = Vec::new();
        for topic in topics {
            let len = u16::try_from(topic.len()).unwrap_or(u16::MAX);
            out.extend(len.to_le_bytes());
            out.extend(topic);
        }
        self.others.insert(TOPICS_KEY.into(), out);
    }

    pub(super) fn set_applied(&mut self, applied: &AppliedState) {
        self.others.insert(APPLIED_KEY.into(), applied.encode());
        self.others.insert(FIRST_GENERATIONS_KEY.into(), applied.encode_first_generations());
    }

    fn group_ids(&mut self) {
        self.ids.sort_unstable();
        self.ids.dedup_by_key(|(lsn, ..)| *lsn);
        for group in self.ids.chunk_by(|(a, ..), (b, ..)| group_prefix(*a) == group_prefix(*b)) {
            let Some((first, ..)) = group.first() else { continue };
            let key = [group_prefix(*first), first.0, self.sequence].map(u64::to_be_bytes);
            let mut all = Vec::with_capacity(group.len() * MEMBER_BYTES);
            for (lsn, due, at) in group {
                all.extend((lsn.0 as u16).to_le_bytes());
                all.extend(due.to_le_bytes());
                all.extend(at.to_le_bytes());
            }
            self.others.insert(key.concat(), all);
        }
        self.ids.clear();
        self.sequence += 1;
    }

    /// Passes all entries to `put` in key order and clears the batch, keeping its capacity.
    pub(super) fn drain<E>(
        &mut self,
        mut put: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let generation = stored_generation(self.sequence >> WRITE_BITS);
        self.group_ids();
        self.hashes.sort_unstable();
        // Two keys of one message may have the same hash.
        self.hashes.dedup_by_key(|(hash, lsn, ..)| (*hash, *lsn));
        let mut others = std::mem::take(&mut self.others).into_iter().peekable();
        for (hash, lsn, due, at) in self.hashes.drain(..) {
            let key = [hash, lsn.0].map(u64::to_be_bytes);
            let key = key.as_flattened();
            while let Some((other, value)) = others.next_if(|(other, _)| other.as_slice() < key) {
                put(&other, &value)?;
            }
            put(key, [due.cast_unsigned(), at, generation].map(u32::to_le_bytes).as_flattened())?;
        }
        others.try_for_each(|(other, value)| put(&other, &value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied() -> AppliedState {
        AppliedState {
            first_generations: [(1, 2), (9, 6)].into(),
            store_id: 5,
            generation: 6,
            position: Lsn(7),
            obsolete: 8,
            files: vec![(1, 64, 2), (9, 1 << 40, 3)],
        }
    }

    #[test]
    fn applied_state_round_trips() {
        let (bytes, first) = (applied().encode(), applied().encode_first_generations());
        assert_eq!(AppliedState::decode(&bytes, &first), Some(applied()));
        assert_eq!(AppliedState::decode(&bytes[..50], &first), None);
    }

    #[test]
    fn progress_is_unusable_if_release_0_1_0_has_indexed_a_current_file() {
        let (bytes, first) = (applied().encode(), applied().encode_first_generations());
        assert_eq!(AppliedState::decode(&bytes, &[]), None, "it wrote the whole index");
        let partial = AppliedState { first_generations: [(9, 6)].into(), ..applied() };
        let partial = partial.encode_first_generations();
        assert_eq!(AppliedState::decode(&bytes, &partial), None, "a later release went on");
        let advanced = AppliedState { generation: 7, ..applied() }.encode();
        assert_eq!(AppliedState::decode(&advanced, &first), None, "it went on after a downgrade");
    }
}
