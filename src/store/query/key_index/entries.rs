//! What stands in the index, and what is written into it at once.
//!
//! ```text
//! a message, by each of its names: u64 name │ u64 LSN
//!                                  ─► i32 ten minutes since 1970 that it is due in │ u32 place in its slot file
//! those accepted one after the other: u64 name of their stretch of the log │ u64 LSN of the first │ u64 number of the write
//!                                  ─► of each: u16 last bits of its LSN │ i32 ten minutes │ u32 place
//! "applied-2": what the index has, see [`Applied`]
//! "topics":    those of all messages: u16 length │ topic
//! ```
//!
//! Integers in keys are big-endian, so that they sort. Names are the key hashes of [`crate::store::log::segment_index`],
//! and the id of a message that was given another time; two of them may be the same number, and whoever looks one up reads
//! the message. Its place is where it was first: a day that was split has left it to the files of hours.
//!
//! The first releases had an entry for each id, whose key is the id alone, and trusted a table with "applied".

use std::collections::BTreeMap;
use std::ops::Range;

use crate::clock::EpochMs;
use crate::store::encoding::{Put, u16_at, u32_at, u64_at};
use crate::store::far::Entry;
use crate::store::level::{Slot, TEN_MINUTES};
use crate::store::log::record::ALIGN;
use crate::store::message::Lsn;

/// Names written at once, at most: more than a checkpoint has of messages of 1 KiB. They take 24 bytes each.
const BATCH: usize = 600_000;

pub(super) const APPLIED: &[u8] = b"applied-2";
pub(super) const FORMER_APPLIED: &[u8] = b"applied";
pub(super) const TOPICS: &[u8] = b"topics";

/// Messages whose LSNs differ in these last bits alone share an entry.
pub(super) const STRETCH_BITS: u32 = 16;
/// Bytes of one of them there. No value of a message alone has a multiple of it.
const MEMBER: usize = 10;
/// Bits for the number of a write among those of one checkpoint.
const WRITE_BITS: u32 = 24;

/// Where a message is: its record in the timerlog had this LSN, and its slot file is one for this time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) lsn: Lsn,
    /// Since 1970.
    pub(crate) ten_minutes: i32,
    /// Where its record stood in the file when it was found there, in units of [`ALIGN`]. The first releases did
    /// not note it.
    pub(crate) at: Option<u32>,
}

impl Place {
    /// The offset in its file.
    pub(crate) fn offset(&self) -> Option<u64> {
        self.at.map(|at| u64::from(at) * ALIGN as u64)
    }

    /// No later than it is due, by less than ten minutes.
    fn start_ms(&self) -> EpochMs {
        i64::from(self.ten_minutes) * TEN_MINUTES
    }

    /// What a file for `slot` may have of `places`, which are in order of time. Asked of hundreds of files for each
    /// message that is looked for.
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

/// What the table has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Applied {
    pub(super) store_id: u64,
    /// Of the checkpoint that it last followed.
    pub(super) generation: u64,
    /// Of far messages before this, the names are here.
    pub(super) position: Lsn,
    /// Messages whose files have gone since the table was last swept.
    pub(super) gone: u64,
    /// By number: bytes that have been read, and messages in them.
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

/// The LSN that a key of messages names; `None` of other keys.
pub(super) fn lsn_of(key: &[u8]) -> Option<Lsn> {
    let lsn = match key.len() {
        8 => key.first_chunk(),
        16 | 24 => key[8..].first_chunk(),
        _ => None,
    };
    lsn.map(|lsn| Lsn(u64::from_be_bytes(*lsn)))
}

/// Ids have 62 bits: none is this number.
pub(super) fn stretch_of(lsn: Lsn) -> u64 {
    !(lsn.0 >> STRETCH_BITS)
}

/// The messages that an entry is for. `lsn` is that in its key.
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

/// What is written at once.
#[derive(Default)]
pub(super) struct Batch {
    /// Of the next write. Some of a stretch may be written again, since a later checkpoint or another file has them, too,
    /// and must not stand for all of it.
    number: u64,
    /// Of messages: ten minutes, and place.
    names: Vec<(u64, Lsn, i32, u32)>,
    ids: Vec<(Lsn, i32, u32)>,
    others: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Batch {
    /// For what is new in a checkpoint.
    pub(super) fn new(generation: u64) -> Self {
        Self { number: generation << WRITE_BITS, ..Self::default() }
    }

    /// A message: its LSN is a name, too.
    pub(super) fn add(&mut self, entry: &Entry, names: &[u64]) {
        let Entry { due_ms, lsn, at, .. } = *entry;
        let due = ten_minutes_of(due_ms);
        self.ids.push((lsn, due, at));
        self.names.extend(names.iter().map(|name| (*name, lsn, due, at)));
    }

    pub(super) fn len(&self) -> usize {
        self.names.len() + self.ids.len()
    }

    /// Whether it is time to write it.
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

    /// Hands over all of it, in order; the memory stays for what comes next.
    pub(super) fn drain<E>(
        &mut self,
        mut put: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.put_ids_together();
        self.names.sort_unstable();
        // Two of a message's names may be one number.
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
