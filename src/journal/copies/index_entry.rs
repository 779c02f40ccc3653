//! What is needed to count, find and remove a pending message without reading its record.

use anyhow::Context;
use bytes::Bytes;

use crate::clock::EpochMs;
use crate::store::{Hold, LookupHashes};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IndexEntry {
    pub(super) due_ms: EpochMs,
    topic: Bytes,
    /// The sorted hashes of the lookup keys.
    pub(super) hashes: Vec<u64>,
}

impl IndexEntry {
    pub(super) fn of(hold: &Hold) -> Self {
        let mut hashes: Vec<_> = LookupHashes::hashes_of(hold).collect();
        hashes.sort_unstable();
        hashes.dedup();
        Self { due_ms: hold.due_ms, topic: hold.lane.topic.clone(), hashes }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        // No topic is that long. If one were, the entry would be rejected as corrupt.
        let topic_len = u32::try_from(self.topic.len()).unwrap_or(u32::MAX);
        let mut encoded = Vec::with_capacity(12 + self.topic.len() + 8 * self.hashes.len());
        encoded.extend(self.due_ms.to_be_bytes());
        encoded.extend(topic_len.to_be_bytes());
        encoded.extend_from_slice(&self.topic);
        encoded.extend(self.hashes.iter().flat_map(|hash| hash.to_be_bytes()));
        encoded
    }

    pub(super) fn decode(encoded: &[u8]) -> anyhow::Result<Self> {
        let (due_ms, topic, hashes) = split(encoded).context("a copy is corrupt")?;
        let hashes = hashes.as_chunks().0.iter().map(|hash| u64::from_be_bytes(*hash)).collect();
        Ok(Self { due_ms, topic: Bytes::copy_from_slice(topic), hashes })
    }
}

/// Returns the due time, the topic and the encoded hashes.
pub(super) fn split(encoded: &[u8]) -> Option<(EpochMs, &[u8], &[u8])> {
    let (due, rest) = encoded.split_first_chunk()?;
    let (topic_len, rest) = rest.split_first_chunk()?;
    let topic_len = usize::try_from(u32::from_be_bytes(*topic_len)).ok()?;
    let (topic, hashes) = rest.split_at_checked(topic_len)?;
    Some((EpochMs::from_be_bytes(*due), topic, hashes))
}
