//! Caches each topic's queue count on one broker, so that a message with an invalid queue id is
//! rejected on arrival rather than when it is due.
//!
//! The counts come from the routes that [`super::topic_probe`] reads. A count is refreshed before a
//! rejection, because the topic may have gained queues.

use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use tokio::time::{Instant, timeout};

use super::nameservers::NameServers;
use crate::remoting::route::queue_ids;

const TOPICS: usize = 10_000;
/// Maximum age of a count that is used to reject a message.
const FRESH: Duration = Duration::from_secs(1);
/// Kept short because messages wait for the refresh.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

pub(super) struct Queues {
    broker: String,
    nameservers: NameServers,
    counts: DashMap<Bytes, (i32, Instant)>,
}

impl Queues {
    pub(super) fn new(broker: String, nameservers: NameServers) -> Self {
        Self { broker, nameservers, counts: DashMap::new() }
    }

    /// Updates a topic's count from a route response body.
    pub(super) fn note(&self, topic: &Bytes, route: &[u8]) {
        if self.counts.len() >= TOPICS {
            self.counts.clear();
        }
        match queue_ids(route, &self.broker) {
            Some(count) => drop(self.counts.insert(topic.clone(), (count, Instant::now()))),
            None => drop(self.counts.remove(topic)),
        }
    }

    /// Whether `queue` is out of range according to the cached count.
    pub(super) fn may_lack(&self, topic: &Bytes, queue: i32) -> bool {
        self.counts.get(topic).is_some_and(|counted| queue >= counted.0)
    }

    /// Returns the current queue count if `queue` is out of range.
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
