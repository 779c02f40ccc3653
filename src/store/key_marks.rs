//! Marks: metadata stored as extra words in a message's keys, so that the record format does not
//! change. A mark starts with the byte 0x01, which producers cannot put in a key.
//!
//! ```text
//! 0x01 i {id, hex}   the id that its producer got from another store; indexed like an id
//! 0x01 s             a delivery was attempted and its result is unknown
//! 0x01 j {id, hex}   loaded from a journal, where it has this id; not indexed
//! ```

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::message::{Held, Hold, TimerId};

const ORIGINAL_ID: &[u8] = b"\x01i";
const MAYBE_SENT: &[u8] = b"\x01s";
pub(super) const JOURNAL_ID: &[u8] = b"\x01j";
/// Stores created by release 1e5166b all count from 0, and stay below this (64 TiB of log). Later
/// ones start at a random position below 2^61.
const FIRST_UNIQUE_ID: u64 = 1 << 46;

/// Identifies a message in a journal, whichever proxy owns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct MessageKey {
    /// The id that the producer got.
    pub(crate) id: TimerId,
    /// Tells messages apart if a copied directory has issued the id again.
    pub(crate) hash: u64,
}

impl MessageKey {
    /// The key of a message that has the id `local_id` in this store.
    pub(crate) fn of(local_id: TimerId, hold: &Hold) -> Self {
        let seed = xxh3_64_with_seed(&hold.lane.topic, hold.accepted_ms.cast_unsigned());
        Self {
            id: hold.journal_id().or_else(|| hold.original_id()).unwrap_or(local_id),
            hash: xxh3_64_with_seed(&hold.unique_key, seed),
        }
    }

    /// The local id of the message's completion at another proxy. It is in the upper half, which no
    /// log reaches.
    pub(crate) fn foreign_id(self) -> TimerId {
        TimerId((self.hash ^ self.id.0) >> 3 | 1 << 61)
    }
}

impl TimerId {
    /// Message ids have 62 bits for it.
    pub(crate) const LIMIT: Self = Self(1 << 62);

    /// Whether this id is unique across stores.
    pub(crate) fn is_unique(self) -> bool {
        self.0 >= FIRST_UNIQUE_ID
    }
}

impl Held {
    /// The id that users know the message by.
    pub(crate) fn public_id(&self) -> TimerId {
        self.hold.original_id().unwrap_or(self.id)
    }

    pub(crate) fn has_id(&self, id: TimerId) -> bool {
        self.id == id || self.hold.original_id() == Some(id)
    }
}

impl Hold {
    pub(crate) fn original_id(&self) -> Option<TimerId> {
        self.split_keys().find_map(original_id)
    }

    /// An id that is not unique is not kept: it could name another message here.
    pub(crate) fn set_original_id(&mut self, id: Option<TimerId>) {
        self.set_id_mark(ORIGINAL_ID, id.filter(|id| id.is_unique()));
    }

    /// Set if the message was loaded from a journal.
    pub(crate) fn journal_id(&self) -> Option<TimerId> {
        self.split_keys().find_map(|word| parse_id(word, JOURNAL_ID))
    }

    pub(crate) fn set_journal_id(&mut self, id: Option<TimerId>) {
        self.set_id_mark(JOURNAL_ID, id);
    }

    fn set_id_mark(&mut self, prefix: &[u8], id: Option<TimerId>) {
        if self.split_keys().any(|word| word.starts_with(prefix)) {
            let others: Vec<_> = self.split_keys().filter(|it| !it.starts_with(prefix)).collect();
            self.keys = others.join(&b' ').into();
        }
        if let Some(id) = id {
            let digits = format!("{:x}", id.0);
            self.keys = [&self.keys, &b" "[..], prefix, digits.as_bytes()].concat().into();
        }
    }

    pub(super) fn is_maybe_sent(&self) -> bool {
        self.split_keys().any(|word| word == MAYBE_SENT)
    }

    pub(crate) fn set_maybe_sent(&mut self) {
        if !self.is_maybe_sent() {
            self.keys = [&self.keys, &b" "[..], MAYBE_SENT].concat().into();
        }
    }

    fn split_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.split(|byte| *byte == b' ')
    }
}

pub(super) fn original_id(word: &[u8]) -> Option<TimerId> {
    parse_id(word, ORIGINAL_ID)
}

fn parse_id(word: &[u8], prefix: &[u8]) -> Option<TimerId> {
    let digits = std::str::from_utf8(word.strip_prefix(prefix)?).ok()?;
    u64::from_str_radix(digits, 16).ok().map(TimerId).filter(|id| *id < TimerId::LIMIT)
}
