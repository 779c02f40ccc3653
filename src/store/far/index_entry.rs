//! The 32-byte entry that describes a far message in block headers and slot indexes, and the lane
//! table that it refers to.
//!
//! ```text
//! entry: i64 due │ u64 LSN │ u32 record offset / 8 │ u32 length │ u32 lane │ u32 hash count
//! lane:  same encoding as in a segment index
//! ```

use std::collections::HashMap;

use crate::clock::EpochMs;
use crate::store::corruption::Corruption;
use crate::store::encoding::{PutFields, i64_at, u32_at, u32_of, u64_at};
use crate::store::log::lane_encoding::{decode_lane, encode_lane};
use crate::store::log::record::ALIGN;
use crate::store::message::{LaneKey, Lsn};

/// Encoded size of an entry in bytes.
pub(in super::super) const ENTRY_LEN: usize = 32;

/// Describes one message in a slot file. Sorts in delivery order: by (due, LSN).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) struct SlotEntry {
    pub(in super::super) due_ms: EpochMs,
    pub(in super::super) lsn: Lsn,
    /// The record's file offset, divided by [`ALIGN`].
    pub(in super::super) offset_units: u32,
    /// The record's length in bytes.
    pub(in super::super) len: u32,
    /// Index into the accompanying lane table.
    pub(in super::super) lane: u32,
    /// How many of the block's key hashes belong to this message.
    pub(in super::super) hash_count: u32,
}

impl SlotEntry {
    /// An entry with zero for its offset, lane and hash count.
    pub(in super::super) fn new(due_ms: EpochMs, lsn: Lsn, len: u32) -> Self {
        Self { due_ms, lsn, offset_units: 0, len, lane: 0, hash_count: 0 }
    }

    /// Returns the record's file offset in bytes.
    pub(in super::super) fn offset(&self) -> u64 {
        u64::from(self.offset_units) * ALIGN as u64
    }

    /// Returns the key that defines delivery order.
    pub(in super::super) fn key(&self) -> (EpochMs, Lsn) {
        (self.due_ms, self.lsn)
    }

    /// Returns a corruption report for this entry's record.
    pub(super) fn corruption(&self) -> Corruption {
        Corruption::new(self.offset(), self.len.into(), "record is corrupt or unreadable")
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64(self.due_ms);
        out.put_u64s([self.lsn.0]);
        out.put_u32s([self.offset_units, self.len, self.lane, self.hash_count]);
    }

    /// Decodes consecutive entries. Ignores an incomplete one at the end.
    pub(super) fn decode_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let (entries, _) = bytes.as_chunks::<ENTRY_LEN>();
        entries.iter().map(|entry| Self::decode(entry)).collect()
    }

    /// Returns `None` if `bytes` is shorter than [`ENTRY_LEN`].
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            due_ms: i64_at(bytes, 0)?,
            lsn: Lsn(u64_at(bytes, 8)?),
            offset_units: u32_at(bytes, 16)?,
            len: u32_at(bytes, 20)?,
            lane: u32_at(bytes, 24)?,
            hash_count: u32_at(bytes, 28)?,
        })
    }
}

/// Maps lanes to the positions stored in entries.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(in super::super) struct LaneTable {
    lanes: Vec<LaneKey>,
    positions: HashMap<LaneKey, u32>,
}

impl LaneTable {
    /// Returns the position of a lane, adding the lane if it is new.
    pub(super) fn position(&mut self, key: &LaneKey) -> u32 {
        if let Some(position) = self.positions.get(key) {
            return *position;
        }
        let position = u32_of(self.lanes.len());
        self.lanes.push(key.clone());
        self.positions.insert(key.clone(), position);
        position
    }

    /// Returns the lanes, indexed by position.
    pub(in super::super) fn lanes(&self) -> &[LaneKey] {
        &self.lanes
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for lane in &self.lanes {
            encode_lane(lane, out);
        }
    }

    /// Decodes `count` lanes from the start of `bytes`.
    pub(super) fn decode(bytes: &[u8], count: usize) -> Option<Self> {
        let mut rest = bytes;
        let mut table = Self::default();
        for _ in 0..count {
            let lane = decode_lane(&mut rest)?;
            table.positions.insert(lane.clone(), u32_of(table.lanes.len()));
            table.lanes.push(lane);
        }
        Some(table)
    }
}

/// Entries with their ordinals.
pub(super) type OrdinalEntries = Vec<(u64, SlotEntry)>;
