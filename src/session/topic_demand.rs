//! How much frame memory each topic has asked for recently.
//!
//! In a flood over many topics, each has at most one frame in memory, as a quiet topic does. Only
//! their history tells them apart.

use std::collections::HashMap;

use tokio::time::Instant;

use super::buffer_pool::CHUNK_BYTES;
use crate::util::slowdown::RequestTimeout;
use crate::util::weighted_mean::WeightedMean;

/// Covers several frames of a flood over slow links.
const HALF_LIFE: RequestTimeout = RequestTimeout::from_secs(5);
/// Further topics are not quiet.
const MAX_TOPICS: usize = 10_000;

#[derive(Debug)]
pub(super) struct TopicDemand {
    /// By the hash of the topic's name.
    bytes: HashMap<u64, u64>,
    mean: WeightedMean,
    halved_at: Instant,
}

impl TopicDemand {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes: HashMap::new(), mean: WeightedMean::default(), halved_at: now }
    }

    pub(super) fn record(&mut self, topic_hash: u64, len: usize, now: Instant) {
        self.decay(now);
        if self.bytes.len() < MAX_TOPICS || self.bytes.contains_key(&topic_hash) {
            let bytes = self.bytes.entry(topic_hash).or_default();
            self.mean.remove(*bytes);
            *bytes += len as u64;
            self.mean.add(*bytes);
        }
    }

    /// Whether a recorded topic has at most half the mean demand.
    pub(super) fn is_quiet(&self, topic_hash: u64) -> bool {
        self.bytes.get(&topic_hash).is_some_and(|bytes| self.mean.compare_with_half(*bytes).is_le())
    }

    fn decay(&mut self, now: Instant) {
        let halvings = now.duration_since(self.halved_at).div_duration_f64(HALF_LIFE.get()) as u32;
        if halvings == 0 {
            return;
        }
        self.halved_at = now;
        self.bytes.retain(|_, bytes| {
            *bytes = bytes.unbounded_shr(halvings);
            *bytes >= CHUNK_BYTES as u64
        });
        self.mean = WeightedMean::default();
        self.bytes.values().for_each(|bytes| self.mean.add(*bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_quiet_beside_larger_ones_until_they_are_forgotten() {
        let (start, len) = (Instant::now(), 4_000_000);
        let mut demand = TopicDemand::new(start);
        (0..180).for_each(|it| demand.record(it % 60, len, start));
        demand.record(99, len, start);
        assert_eq!([0, 99].map(|it| demand.is_quiet(it)), [false, true]);

        demand.record(99, len, start + 1_000 * HALF_LIFE.get());
        assert_eq!((demand.is_quiet(99), demand.bytes.len()), (false, 1));
    }
}
