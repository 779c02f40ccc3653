//! Keeps different messages apart in a RocksDB timer, which stores one message for each unique key
//! and time. A Java producer that reuses a `Message` sends the same unique key again.

use std::collections::HashMap;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::clock::EpochMs;
use crate::remoting::properties::{Properties, name};

/// The hash of the first message's content, by the hash of its broker, slot and unique key.
#[derive(Default)]
pub(super) struct TimerKeys(HashMap<u64, u64>);

impl TimerKeys {
    /// Returns `properties`, with another unique key if a different message has taken theirs. The
    /// copies of one send keep sharing a key, by which consumers recognize them.
    pub(super) fn make_distinct(
        &mut self,
        (address, slot): (&str, EpochMs),
        topic: &[u8],
        properties: Vec<u8>,
        body: &[u8],
    ) -> Vec<u8> {
        let given = Properties::new(&properties);
        let Some(unique_key) = given.get(name::UNIQ_KEY) else { return properties };
        let key_hash = xxh3_64(unique_key);
        // These differ between the copies of a send with a relative delay.
        let times = [name::TIMER_DELIVER_MS, name::START_DELIVER_TIME, name::DUE_TIMESTAMP];
        let content = hash(key_hash, [topic, &given.without(&times), body]);
        let place = hash(key_hash, [address.as_bytes(), &slot.to_be_bytes()]);
        if *self.0.entry(place).or_insert(content) == content {
            return properties;
        }
        // In the layout of `super::new_unique_key`.
        let new_key = format!("{:08X}FFFF{:08X}000000000000", content >> 32, content as u32);
        Properties::new(&given.without(&[name::UNIQ_KEY]))
            .with_entries(&[(name::UNIQ_KEY, &new_key)])
    }
}

fn hash<const N: usize>(seed: u64, parts: [&[u8]; N]) -> u64 {
    parts.into_iter().fold(seed, |seed, part| xxh3_64_with_seed(part, seed))
}
