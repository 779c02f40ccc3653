//! The identity of a message, which stays the same when it is rescheduled or changes its owner.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::clock::EpochMs;
use crate::store::marks::{Mark, kind};
use crate::store::message::{Hold, TimerId};

/// Identifies a message in a journal and in cancel records, whichever proxy owns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct MessageKey {
    /// The id that the producer got.
    pub(crate) id: TimerId,
    /// Tells messages apart if a copied directory has issued the id again.
    pub(crate) hash: u64,
}

/// The fields of a message that its key is derived from.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyFields<'a> {
    pub(crate) local_id: TimerId,
    pub(crate) accepted_ms: EpochMs,
    pub(crate) topic: &'a [u8],
    pub(crate) unique_key: &'a [u8],
    pub(crate) keys: &'a [u8],
}

impl<'a> KeyFields<'a> {
    pub(in crate::store) fn of(local_id: TimerId, hold: &'a Hold) -> Self {
        Self {
            local_id,
            accepted_ms: hold.accepted_ms,
            topic: &hold.lane.topic,
            unique_key: &hold.unique_key,
            keys: &hold.keys,
        }
    }

    pub(in crate::store) fn key(&self) -> MessageKey {
        let journal_id = Mark::id_of_kind(kind::JOURNAL_ID, self.keys);
        let id = journal_id.or_else(|| Mark::id_of_kind(kind::ORIGINAL_ID, self.keys));
        let seed = xxh3_64_with_seed(self.topic, self.accepted_ms.cast_unsigned());
        MessageKey {
            id: id.unwrap_or(self.local_id),
            hash: xxh3_64_with_seed(self.unique_key, seed),
        }
    }
}

impl MessageKey {
    /// The key of a message that has the id `local_id` in this store.
    pub(crate) fn of(local_id: TimerId, hold: &Hold) -> Self {
        KeyFields::of(local_id, hold).key()
    }

    /// The local id under which a completion at another proxy is recorded. It is in the upper half
    /// of the id range, which no log reaches.
    pub(crate) fn foreign_id(self) -> TimerId {
        TimerId((self.hash ^ self.id.0) >> 3 | 1 << 61)
    }
}
