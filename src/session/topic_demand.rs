//! How much frame memory each topic has asked for recently.
//!
//! In a flood over many topics, each has at most one frame in memory, as a quiet topic does. Only
//! their history tells them apart.

use std::collections::HashMap;

use tokio::time::Instant;

use super::buffer_pool::CHUNK_BYTES;
use crate::util::slowdown::RequestTimeout;

/// Covers several frames of a flood over slow links.
const HALF_LIFE: RequestTimeout = RequestTimeout::from_secs(5);
/// Further topics are not quiet.
const MAX_TOPICS: usize = 10_000;

#[derive(Debug)]
pub(super) struct TopicDemand {
    /// By the hash of the topic's name.
    bytes: HashMap<u64, u128>,
    sum: u128,
    sum_of_squares: u128,
    halved_at: Instant,
}

impl TopicDemand {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes: HashMap::new(), sum: 0, sum_of_squares: 0, halved_at: now }
    }

    pub(super) fn record(&mut self, topic_hash: u64, len: usize, now: Instant) {
        self.decay(now);
        if self.bytes.len() < MAX_TOPICS || self.bytes.contains_key(&topic_hash) {
            let bytes = self.bytes.entry(topic_hash).or_default();
            self.sum_of_squares -= bytes.pow(2);
            *bytes += len as u128;
            self.sum_of_squares += bytes.pow(2);
            self.sum += len as u128;
        }
    }

    /// Whether a recorded topic has at most half the mean demand. That is weighted by demand, so
    /// that many small topics do not lower it.
    pub(super) fn is_quiet(&self, topic_hash: u64) -> bool {
        self.bytes.get(&topic_hash).is_some_and(|bytes| 2 * bytes * self.sum <= self.sum_of_squares)
    }

    fn decay(&mut self, now: Instant) {
        let halvings = now.duration_since(self.halved_at).div_duration_f64(HALF_LIFE.get()) as u32;
        if halvings == 0 {
            return;
        }
        self.halved_at = now;
        self.bytes.retain(|_, bytes| {
            *bytes = bytes.unbounded_shr(halvings);
            *bytes >= CHUNK_BYTES as u128
        });
        self.sum = self.bytes.values().sum();
        self.sum_of_squares = self.bytes.values().map(|it| it.pow(2)).sum();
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
