//! How many queues topics have at one broker. A message for another one is refused when it comes: a broker would
//! only refuse it when it is due.
//!
//! Taken from the routes that [`super::topic_probe`] reads, and read anew before anything is refused: a topic may have
//! got more of them.

use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use tokio::time::{Instant, timeout};

use super::nameservers::NameServers;
use crate::remoting::route::queue_ids;

/// Topics that are remembered.
const TOPICS: usize = 10_000;
/// How long a count is good for a refusal.
const FRESH: Duration = Duration::from_secs(1);
/// For a new one, while messages wait for it.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// See the module.
pub(super) struct Queues {
    broker: String,
    nameservers: NameServers,
    counts: DashMap<Bytes, (i32, Instant)>,
}

impl Queues {
    pub(super) fn new(broker: String, nameservers: NameServers) -> Self {
        Self { broker, nameservers, counts: DashMap::new() }
    }

    /// Reads the route of a topic.
    pub(super) fn note(&self, topic: &Bytes, route: &[u8]) {
        if self.counts.len() >= TOPICS {
            self.counts.clear();
        }
        match queue_ids(route, &self.broker) {
            Some(count) => drop(self.counts.insert(topic.clone(), (count, Instant::now()))),
            None => drop(self.counts.remove(topic)),
        }
    }

    /// Whether the topic had no such queue when its route was read last.
    pub(super) fn may_lack(&self, topic: &Bytes, queue: i32) -> bool {
        self.counts.get(topic).is_some_and(|counted| queue >= counted.0)
    }

    /// How many there are if the topic has no such queue.
    pub(super) async fn lacks(&self, topic: &Bytes, queue: i32) -> Option<i32> {
        let is_fresh = self.counts.get(topic).is_some_and(|counted| counted.1.elapsed() < FRESH);
        if !is_fresh {
            let route = timeout(ANSWER_WITHIN, self.nameservers.route(topic)).await.ok()?.ok()?;
            self.note(topic, &route.body);
        }
        let count = self.counts.get(topic)?.0;
        (queue >= count).then_some(count)
    }
}
