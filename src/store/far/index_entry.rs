//! One far message in 32 bytes, as the blocks and the indexes of slot files have it, and the table
//! that its lane is a position in.
//!
//! ```text
//! entry: i64 due │ u64 LSN │ u32 place in the slot file, in units of 8 bytes │ u32 length │ u32 lane │ u32 names
//! lane:  as in the index of a segment
//! ```

use std::collections::HashMap;

use crate::clock::EpochMs;
use crate::store::corruption::Damage;
use crate::store::encoding::{Put, i64_at, u32_at, u32_of, u64_at};
use crate::store::log::lane_encoding::{decode_lane, encode_lane};
use crate::store::log::record::ALIGN;
use crate::store::message::{LaneKey, Lsn};

/// Bytes of an entry.
pub(in super::super) const ENTRY_LEN: usize = 32;

/// See the module. Ordered as messages leave: by (due, LSN).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) struct Entry {
    pub(in super::super) due_ms: EpochMs,
    pub(in super::super) lsn: Lsn,
    /// Place of its record, divided by [`ALIGN`].
    pub(in super::super) at: u32,
    /// Bytes of its record.
    pub(in super::super) len: u32,
    /// Position in the lane table beside it.
    pub(in super::super) lane: u32,
    /// How many of the names in its block are its own.
    pub(in super::super) names: u32,
}

impl Entry {
    /// Offset of its record.
    pub(in super::super) fn offset(&self) -> u64 {
        u64::from(self.at) * ALIGN as u64
    }

    /// By which messages leave.
    pub(in super::super) fn key(&self) -> (EpochMs, Lsn) {
        (self.due_ms, self.lsn)
    }

    /// Its record, where that is not as written.
    pub(super) fn bad(&self) -> Damage {
        Damage {
            offset: self.offset(),
            len: self.len.into(),
            why: "not the record that was written",
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64(self.due_ms);
        out.put_u64s([self.lsn.0]);
        out.put_u32s([self.at, self.len, self.lane, self.names]);
    }

    /// Of at least [`ENTRY_LEN`] bytes.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            due_ms: i64_at(bytes, 0)?,
            lsn: Lsn(u64_at(bytes, 8)?),
            at: u32_at(bytes, 16)?,
            len: u32_at(bytes, 20)?,
            lane: u32_at(bytes, 24)?,
            names: u32_at(bytes, 28)?,
        })
    }
}

/// Lanes by position.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(in super::super) struct LaneTable {
    lanes: Vec<LaneKey>,
    positions: HashMap<LaneKey, u32>,
}

impl LaneTable {
    /// The position of a lane, which is added if it is new.
    pub(super) fn position(&mut self, key: &LaneKey) -> u32 {
        if let Some(position) = self.positions.get(key) {
            return *position;
        }
        let position = u32_of(self.lanes.len());
        self.lanes.push(key.clone());
        self.positions.insert(key.clone(), position);
        position
    }

    /// By position.
    pub(in super::super) fn lanes(&self) -> &[LaneKey] {
        &self.lanes
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for lane in &self.lanes {
            encode_lane(lane, out);
        }
    }

    /// `count` lanes from the front of `bytes`.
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
pub(super) type Numbered = Vec<(u64, Entry)>;
