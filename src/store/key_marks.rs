//! Marks: metadata stored as extra words in a message's keys, so that the record format does not
//! change. A mark starts with the byte 0x01, which producers cannot put in a key.
//!
//! ```text
//! 0x01 i {id, hex}   the id that its producer got from another store; indexed like an id
//! 0x01 s             a delivery was attempted and its result is unknown
//! ```

use super::message::{Held, Hold, TimerId};

const ORIGINAL_ID: &[u8] = b"\x01i";
const MAYBE_SENT: &[u8] = b"\x01s";
/// Stores created by release 1e5166b all count from 0, and stay below this (64 TiB of log). Later
/// ones start at a random position below 2^61.
const FIRST_UNIQUE_ID: u64 = 1 << 46;

impl TimerId {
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
        if self.original_id().is_some() {
            let others: Vec<_> =
                self.split_keys().filter(|word| original_id(word).is_none()).collect();
            self.keys = others.join(&b' ').into();
        }
        if let Some(id) = id.filter(|id| id.is_unique()) {
            let digits = format!("{:x}", id.0);
            self.keys = [&self.keys, &b" "[..], ORIGINAL_ID, digits.as_bytes()].concat().into();
        }
    }

    pub(super) fn is_maybe_sent(&self) -> bool {
        self.split_keys().any(|word| word == MAYBE_SENT)
    }

    pub(super) fn set_maybe_sent(&mut self) {
        if !self.is_maybe_sent() {
            self.keys = [&self.keys, &b" "[..], MAYBE_SENT].concat().into();
        }
    }

    fn split_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.split(|byte| *byte == b' ')
    }
}

pub(super) fn original_id(word: &[u8]) -> Option<TimerId> {
    let digits = std::str::from_utf8(word.strip_prefix(ORIGINAL_ID)?).ok()?;
    u64::from_str_radix(digits, 16).ok().map(TimerId)
}
