//! The keys and values of the key index, and its write batches.
//!
//! ```text
//! key entry:   u64 hash │ u64 LSN
//!              ─► i32 due time, in ten minutes since the epoch │ u32 slot file offset / 8
//! id group:    u64 prefix of the LSN range │ u64 first LSN │ u64 write sequence number
//!              ─► per message: u16 low bits of the LSN │ i32 due time │ u32 offset / 8
//! "applied-2": indexing progress, see [`AppliedState`]
//! "topics":    per topic: u16 length │ topic
//! ```
//!
//! Integers in keys are big-endian, so that they sort numerically. A hash is a key hash from
//! [`crate::store::log::segment_index`], or the id of a rescheduled message. Hashes can collide, so
//! lookups verify each hit by reading the message. Offsets are not updated when a day file is
//! split.
//!
//! Early releases wrote one entry per id, keyed by the id alone, and stored progress in "applied".

use std::collections::BTreeMap;
use std::ops::Range;

use crate::clock::EpochMs;
use crate::store::encoding::{Put, u16_at, u32_at, u64_at};
use crate::store::far::Entry;
use crate::store::level::{Slot, TEN_MINUTES};
use crate::store::log::record::ALIGN;
use crate::store::message::Lsn;

/// Maximum entries per write, at 24 bytes each. Enough for a full checkpoint of 1 KiB messages.
const BATCH: usize = 600_000;

pub(super) const APPLIED: &[u8] = b"applied-2";
pub(super) const FORMER_APPLIED: &[u8] = b"applied";
pub(super) const TOPICS: &[u8] = b"topics";

/// Messages whose LSNs differ only in this many low bits share an id group entry.
pub(super) const STRETCH_BITS: u32 = 16;
/// Bytes per message in an id group. No other entry's value length is a multiple of this.
const MEMBER: usize = 10;
/// Low bits of the write sequence number, which count the writes within one checkpoint.
const WRITE_BITS: u32 = 24;

/// Locates a message in the slot files: its due time selects the file, its LSN the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) lsn: Lsn,
    /// The due time, in units of ten minutes since the epoch.
    pub(crate) ten_minutes: i32,
    /// The record's file offset when it was indexed, in units of [`ALIGN`]. `None` in entries from
    /// early releases.
    pub(crate) at: Option<u32>,
}

impl Place {
    /// Returns the file offset in bytes.
    pub(crate) fn offset(&self) -> Option<u64> {
        self.at.map(|at| u64::from(at) * ALIGN as u64)
    }

    /// Returns the due time, rounded down to ten minutes.
    fn start_ms(&self) -> EpochMs {
        i64::from(self.ten_minutes) * TEN_MINUTES
    }

    /// Returns the `locations` that fall into `slot`. They must be sorted by time. Uses binary
    /// search, because each lookup calls this for hundreds of files.
    pub(crate) fn all_in<'a>(places: &'a [Self], slot: &Slot) -> &'a [Self] {
        let first = places.partition_point(|place| place.start_ms() < slot.start_ms);
        let behind = &places[first..];
        &behind[..behind.partition_point(|place| place.start_ms() < slot.end_ms())]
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
pub(super) struct Applied {
    pub(super) store_id: u64,
    /// The generation of the last indexed checkpoint.
    pub(super) generation: u64,
    /// Far messages before this LSN are indexed.
    pub(super) position: Lsn,
    /// The number of messages in slot files removed since the last sweep.
    pub(super) gone: u64,
    /// For each slot file: its number, indexed bytes and message count.
    pub(super) files: Vec<(u32, u64, u64)>,
}

impl Applied {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64s([self.store_id, self.generation, self.position.0, self.gone]);
        for (number, len, messages) in &self.files {
            out.put_u32s([*number]);
            out.put_u64s([*len, *messages]);
        }
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let files = bytes.get(32..)?.chunks(20);
        let file = |it| Some((u32_at(it, 0)?, u64_at(it, 4)?, u64_at(it, 12)?));
        Some(Self {
            store_id: u64_at(bytes, 0)?,
            generation: u64_at(bytes, 8)?,
            position: Lsn(u64_at(bytes, 16)?),
            gone: u64_at(bytes, 24)?,
            files: files.map(file).collect::<Option<_>>()?,
        })
    }
}

/// Returns the LSN in an entry's key, or `None` for a metadata key.
pub(super) fn lsn_of(key: &[u8]) -> Option<Lsn> {
    let lsn = match key.len() {
        8 => key.first_chunk(),
        16 | 24 => key[8..].first_chunk(),
        _ => None,
    };
    lsn.map(|lsn| Lsn(u64::from_be_bytes(*lsn)))
}

/// Returns the key prefix of an id group. Inverted, so that it cannot equal a 62-bit id.
pub(super) fn stretch_of(lsn: Lsn) -> u64 {
    !(lsn.0 >> STRETCH_BITS)
}

/// Decodes the locations in an entry's value. `lsn` comes from the entry's key.
pub(super) fn members(lsn: Lsn, value: &[u8]) -> impl Iterator<Item = Place> {
    let (many, one) = match value.len() % MEMBER {
        0 => (value, None),
        _ => (&value[..0], u32_at(value, 0).map(|due| (lsn, due, u32_at(value, 4)))),
    };
    let member = move |it| {
        let last = u64::from(u16_at(it, 0)?);
        Some((Lsn(lsn.0 >> STRETCH_BITS << STRETCH_BITS | last), u32_at(it, 2)?, u32_at(it, 6)))
    };
    let all = many.chunks(MEMBER).filter_map(member).chain(one);
    all.map(|(lsn, due, at)| Place { lsn, ten_minutes: due.cast_signed(), at })
}

/// Entries that are written together.
#[derive(Default)]
pub(super) struct Batch {
    /// The sequence number of the next write. Part of an id group can be indexed again from another
    /// file or checkpoint, and must not overwrite the earlier entry.
    number: u64,
    /// Hash, LSN, due time in ten minutes, and scaled offset.
    names: Vec<(u64, Lsn, i32, u32)>,
    ids: Vec<(Lsn, i32, u32)>,
    others: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Batch {
    /// Creates a batch for indexing checkpoint `generation`.
    pub(super) fn new(generation: u64) -> Self {
        Self { number: generation << WRITE_BITS, ..Self::default() }
    }

    /// Indexes a message by its LSN and by each of `hashes`.
    pub(super) fn add(&mut self, entry: &Entry, names: &[u64]) {
        let Entry { due_ms, lsn, at, .. } = *entry;
        let due = ten_minutes_of(due_ms);
        self.ids.push((lsn, due, at));
        self.names.extend(names.iter().map(|name| (*name, lsn, due, at)));
    }

    pub(super) fn len(&self) -> usize {
        self.names.len() + self.ids.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() >= BATCH
    }

    pub(super) fn set_topics<'a>(&mut self, topics: impl Iterator<Item = &'a [u8]>) {
        let mut out = Vec::new();
        for topic in topics {
            let len = u16::try_from(topic.len()).unwrap_or(u16::MAX);
            out.extend(len.to_le_bytes());
            out.extend(topic);
        }
        self.others.insert(TOPICS.into(), out);
    }

    pub(super) fn set_applied(&mut self, applied: &Applied) {
        self.others.insert(APPLIED.into(), applied.encode());
    }

    fn put_ids_together(&mut self) {
        self.ids.sort_unstable();
        self.ids.dedup_by_key(|(lsn, ..)| *lsn);
        for stretch in self.ids.chunk_by(|(a, ..), (b, ..)| stretch_of(*a) == stretch_of(*b)) {
            let Some((first, ..)) = stretch.first() else { continue };
            let key = [stretch_of(*first), first.0, self.number].map(u64::to_be_bytes);
            let mut all = Vec::with_capacity(stretch.len() * MEMBER);
            for (lsn, due, at) in stretch {
                all.extend((lsn.0 as u16).to_le_bytes());
                all.extend(due.to_le_bytes());
                all.extend(at.to_le_bytes());
            }
            self.others.insert(key.concat(), all);
        }
        self.ids.clear();
        self.number += 1;
    }

    /// Passes all entries to `put` in key order and clears the batch, keeping its capacity.
    pub(super) fn drain<E>(
        &mut self,
        mut put: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.put_ids_together();
        self.names.sort_unstable();
        // Two keys of one message may have the same hash.
        self.names.dedup_by_key(|(name, lsn, ..)| (*name, *lsn));
        let mut others = std::mem::take(&mut self.others).into_iter().peekable();
        for (name, lsn, due, at) in self.names.drain(..) {
            let key = [name, lsn.0].map(u64::to_be_bytes);
            let key = key.as_flattened();
            while let Some((other, value)) = others.next_if(|(other, _)| other.as_slice() < key) {
                put(&other, &value)?;
            }
            let mut place = [0; 8];
            place[..4].copy_from_slice(&due.to_le_bytes());
            place[4..].copy_from_slice(&at.to_le_bytes());
            put(key, &place)?;
        }
        others.try_for_each(|(other, value)| put(&other, &value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_it_has_reads_back() {
        let applied = Applied {
            store_id: 5,
            generation: 6,
            position: Lsn(7),
            gone: 8,
            files: vec![(1, 64, 2), (9, 1 << 40, 3)],
        };
        assert_eq!(Applied::decode(&applied.encode()), Some(applied.clone()));
        assert_eq!(Applied::decode(&applied.encode()[..50]), None);
    }
}
