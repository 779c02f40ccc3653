//! The gap markers for the formats before 4, which had no cancel records.

use super::{CHECK_BACK_WINDOWS_MS, CancelCause, CancelRecord, NO_KEY};
use crate::clock::EpochMs;
use crate::store::keys::message_key::MessageKey;
use crate::store::marks::Origin;
use crate::store::message::TimerId;

/// When [`CancelCause::Unrecorded`] records expire: in 2100. A fixed time keeps them in one file.
/// It is part of the journal's format, whose tombstones have no field for the cause.
pub(super) const UNRECORDED_UNTIL_MS: EpochMs = 4_102_444_800_000;

impl CancelRecord {
    /// A gap marker for transactions that an earlier release cancelled before `upgraded_ms`.
    pub(crate) fn unrecorded_transactions(upgraded_ms: EpochMs) -> Self {
        let [_, longest_ms] = CHECK_BACK_WINDOWS_MS;
        Self::lost_transactions(upgraded_ms.saturating_add(longest_ms))
    }

    /// A gap marker for one store's ids below `end`.
    pub(in crate::store) fn unrecorded_ids(end: TimerId) -> Self {
        Self::unrecorded(MessageKey { id: end, ..NO_KEY })
    }

    /// A gap marker for messages accepted before `accepted_ms`, in a store whose ids are unknown.
    pub(crate) fn unrecorded_before(accepted_ms: EpochMs) -> Self {
        Self::unrecorded(MessageKey { hash: accepted_ms.cast_unsigned(), ..NO_KEY })
    }

    pub(super) fn unrecorded(key: MessageKey) -> Self {
        Self { key, ..Self::without_key(UNRECORDED_UNTIL_MS, CancelCause::Unrecorded) }
    }

    /// Whether this record of [`CancelCause::Unrecorded`] applies to a message.
    pub(in crate::store) fn covers(&self, origin: &Origin) -> bool {
        match self.key.id == NO_KEY.id {
            true => origin.accepted_ms < self.key.hash.cast_signed(),
            false => origin.id.may_precede(self.key.id),
        }
    }
}
