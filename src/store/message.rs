//! Message types and identifiers, shared by the store and its callers.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::clock::EpochMs;

/// A message's position in delivery order: due time, then LSN.
pub type Place = (EpochMs, Lsn);

/// Log sequence number, a position in the timerlog: segment number times segment size plus offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Lsn(pub u64);

/// A message's permanent id: the LSN of its HOLD record. Always below 2^62.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimerId(pub u64);

/// A message's destination: one queue of one topic on one broker.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LaneKey {
    /// Broker name. For a message taken over from another proxy, 0x01 and that proxy's name follow.
    pub broker: String,
    /// Topic, as sent.
    pub topic: Bytes,
    /// The requested queue id; -1 lets the broker choose.
    pub queue: i32,
    /// Whether messages must reach the broker in (due, LSN) order. Decided on acceptance, so one
    /// queue can have both an ordered and an unordered lane.
    pub ordered: bool,
}

/// Separates a broker's name from the name of another proxy's journal.
const JOURNAL_SEPARATOR: char = '\u{1}';

impl LaneKey {
    /// The value of [`LaneKey::broker`] for messages taken over from the proxy named `journal`.
    /// They get their own lanes, because they have their own lease.
    pub(crate) fn taken_over(broker: &str, journal: &str) -> String {
        format!("{broker}{JOURNAL_SEPARATOR}{journal}")
    }

    /// Splits a value of [`LaneKey::broker`] into the arguments of [`LaneKey::taken_over`].
    pub(crate) fn split_broker(field: &str) -> (&str, Option<&str>) {
        field.split_once(JOURNAL_SEPARATOR).map_or((field, None), |(name, of)| (name, Some(of)))
    }

    pub(crate) fn broker_name(&self) -> &str {
        Self::split_broker(&self.broker).0
    }
}

/// A compact in-memory id for a [`LaneKey`], valid while the lane has pending messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LaneId(pub u32);

/// A message to hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The earliest time at which it may be delivered.
    pub due_ms: EpochMs,
    /// When its frame was completely read.
    pub accepted_ms: EpochMs,
    /// Its destination.
    pub lane: LaneKey,
    /// The client's id for it; may be empty and need not be unique.
    pub unique_key: Bytes,
    /// Space-separated message keys; may be empty.
    pub keys: Bytes,
    /// Address of the client, for operators.
    pub client: String,
    /// The send's header fields, opaque to the store.
    pub header: Bytes,
    /// The message body.
    pub body: Bytes,
}

/// A message read back from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// The timer id.
    pub id: TimerId,
    /// The stored message. `header` and `body` share one buffer.
    pub hold: Hold,
}

/// The 32-byte in-memory entry of a pending message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Due {
    /// The earliest time at which it may be delivered.
    pub due_ms: EpochMs,
    /// The LSN of its current record, which identifies it uniquely.
    pub lsn: Lsn,
    /// Size of that record in bytes.
    pub len: u32,
    /// Its destination.
    pub lane: LaneId,
    /// The current location of the record.
    pub home: Home,
}

/// Where a record is stored: in the timerlog at its LSN (the default), or in a slot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Home {
    /// Number of the slot file, from 1; 0 is the timerlog.
    pub(super) file: u32,
    /// Offset in the slot file, in units of 8 bytes.
    pub(super) scaled_offset: u32,
}

impl Home {
    pub(super) fn slot(file: u32, scaled_offset: u32) -> Self {
        Self { file, scaled_offset }
    }

    pub(super) fn is_log(self) -> bool {
        self.file == 0
    }
}

/// Totals for the pending messages of a lane or a level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pending {
    /// Number of messages.
    pub count: u64,
    /// Total size of their records.
    pub bytes: u64,
    /// The earliest due time.
    pub first_ms: EpochMs,
    /// The latest due time.
    pub last_ms: EpochMs,
}

impl Pending {
    pub(super) fn one(due_ms: EpochMs, bytes: u32) -> Self {
        Self { count: 1, bytes: bytes.into(), first_ms: due_ms, last_ms: due_ms }
    }

    /// Adds these totals to the entry for `lane`.
    pub(super) fn add_to(self, lanes: &mut BTreeMap<LaneKey, Self>, lane: &LaneKey) {
        match lanes.get_mut(lane) {
            Some(total) => *total = total.and(self),
            None => drop(lanes.insert(lane.clone(), self)),
        }
    }

    /// Returns the combined totals.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            count: self.count + other.count,
            bytes: self.bytes + other.bytes,
            first_ms: self.first_ms.min(other.first_ms),
            last_ms: self.last_ms.max(other.last_ms),
        }
    }
}
