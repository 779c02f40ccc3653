//! Lookup hashes of a message's unique key and of each of its keys.

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::store::key_marks::original_id;

/// Hashes of the unique key and of each word of the keys. An id is its own hash.
pub(crate) fn key_hashes(
    unique_key: &[u8],
    topic: &[u8],
    keys: &[u8],
) -> impl Iterator<Item = u64> {
    let unique = (!unique_key.is_empty()).then(|| unique_hash(unique_key));
    let hash = |word| original_id(word).map_or_else(|| word_hash(topic, word), |id| id.0);
    unique.into_iter().chain(words(keys).map(hash))
}

/// XXH3 of a unique key.
pub(crate) fn unique_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// XXH3 of `topic 0x01 word`.
pub(crate) fn word_hash(topic: &[u8], word: &[u8]) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(topic);
    hash.update(&[1]);
    hash.update(word);
    hash.digest()
}

/// Splits a space-separated list of keys.
pub(crate) fn words(keys: &[u8]) -> impl Iterator<Item = &[u8]> {
    keys.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}
