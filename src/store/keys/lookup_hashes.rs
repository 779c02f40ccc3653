//! The ids and keys to search for in a journal whose messages are not all loaded into the store.

use super::hash::{split_keys, unique_key_hash};
use crate::store::message::{Held, Hold, TimerId};

/// What a lookup searches for, in any topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LookupHashes {
    pub(crate) ids: Vec<TimerId>,
    /// The hashes of unique keys and message keys.
    pub(crate) hashes: Vec<u64>,
}

impl LookupHashes {
    pub(crate) fn new<'a>(
        ids: impl IntoIterator<Item = TimerId>,
        keys: impl IntoIterator<Item = &'a [u8]>,
    ) -> Self {
        let hashes = keys.into_iter().map(unique_key_hash).collect();
        Self { ids: ids.into_iter().collect(), hashes }
    }

    /// The id and hashes by which a lookup can find the message.
    pub(crate) fn of_message(held: &Held) -> impl Iterator<Item = u64> {
        Self::hashes_of(&held.hold).chain([held.public_id().0])
    }

    /// The hashes by which a lookup can find the message.
    pub(crate) fn hashes_of(hold: &Hold) -> impl Iterator<Item = u64> {
        let unique_key = Some(&hold.unique_key[..]).filter(|key| !key.is_empty());
        unique_key.into_iter().chain(split_keys(&hold.keys)).map(unique_key_hash)
    }
}
