//! A migration marker says that a request matches a message in the timer of a stock broker.
//!
//! It is stored as a floor, which release 0.6.0 also keeps and passes on. Its key is the hash of
//! the request's selector, and its time is the message's id with the highest bit set.

use super::{CancelCause, CancelRecord, NO_KEY, lane_hash};
use crate::clock::EpochMs;
use crate::store::keys::message_key::MessageKey;
use crate::store::message::TimerId;

/// No time of a clock has this bit.
const MARKER_BIT: u64 = 1 << 63;

impl CancelRecord {
    pub(in crate::store) fn migration_marker(
        selector_hash: u64,
        id: TimerId,
        until_ms: EpochMs,
        broker: &str,
    ) -> Self {
        let record = Self::without_key(until_ms, CancelCause::floor(id.0 | MARKER_BIT, 0, 0));
        Self { key: Self::migration_key(selector_hash), lane_hash: lane_hash(broker), ..record }
    }

    pub(in crate::store) fn migration_key(selector_hash: u64) -> MessageKey {
        MessageKey { hash: selector_hash, ..NO_KEY }
    }

    /// `None` unless it is a migration marker.
    pub(crate) fn migrated_id(&self) -> Option<TimerId> {
        self.floor_time()?.checked_sub(MARKER_BIT).map(TimerId)
    }
}
