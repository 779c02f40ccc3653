//! The actors of the records in a history block.
//!
//! ```text
//! entry (varints): record number - that of the previous entry
//!   │ who ended the message │ who last rescheduled it: string table indexes, or 0 for nobody
//!   │ if it was rescheduled: completion time - time of the reschedule
//! ```
//!
//! Only records with an actor have an entry. The table is stored as a string that no record refers
//! to.

use super::varint::{put_signed, put_varint, take_signed, take_varint};

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ActorEntry {
    /// The position of the record in its block.
    pub(super) record: u64,
    pub(super) ended_by: u64,
    pub(super) rescheduled_by: u64,
    /// How long before its completion the message was rescheduled.
    pub(super) rescheduled_before_ms: i64,
}

/// A table under construction.
#[derive(Default)]
pub(super) struct ActorTable {
    bytes: Vec<u8>,
    last_record: u64,
}

impl ActorTable {
    /// Entries must be added in the order of their records.
    pub(super) fn push(&mut self, entry: ActorEntry) {
        put_varint(&mut self.bytes, entry.record - self.last_record);
        self.last_record = entry.record;
        put_varint(&mut self.bytes, entry.ended_by);
        put_varint(&mut self.bytes, entry.rescheduled_by);
        if entry.rescheduled_by != 0 {
            put_signed(&mut self.bytes, entry.rescheduled_before_ms);
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Decodes a table only as far as the records that a query has matched.
#[derive(Default)]
pub(super) struct ActorTableReader<'a> {
    rest: &'a [u8],
    current: Option<ActorEntry>,
}

impl<'a> ActorTableReader<'a> {
    pub(super) fn new(table: &'a [u8]) -> Self {
        Self { rest: table, current: None }
    }

    /// Records must be looked up in ascending order.
    pub(super) fn find(&mut self, record: u64) -> Option<ActorEntry> {
        while self.current.is_none_or(|entry| entry.record < record) {
            self.current = Some(self.take_entry()?);
        }
        self.current.filter(|entry| entry.record == record)
    }

    fn take_entry(&mut self) -> Option<ActorEntry> {
        let previous = self.current.map_or(0, |entry| entry.record);
        let record = previous.checked_add(take_varint(&mut self.rest)?)?;
        let ended_by = take_varint(&mut self.rest)?;
        let rescheduled_by = take_varint(&mut self.rest)?;
        let rescheduled_before_ms =
            if rescheduled_by == 0 { 0 } else { take_signed(&mut self.rest)? };
        Some(ActorEntry { record, ended_by, rescheduled_by, rescheduled_before_ms })
    }
}
