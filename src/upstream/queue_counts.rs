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
use crate::remoting::route::queue_count;
use crate::util::slowdown::RequestTimeout;

const MAX_CACHED_TOPICS: usize = 10_000;
/// Maximum age of a count that is used to reject a message.
const MAX_COUNT_AGE: Duration = Duration::from_secs(1);
/// Kept short because messages wait for the refresh.
const REFRESH_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(500);

pub(super) struct QueueCounts {
    broker: String,
    nameservers: NameServers,
    counts: DashMap<Bytes, (i32, Instant)>,
}

impl QueueCounts {
    pub(super) fn new(broker: String, nameservers: NameServers) -> Self {
        Self { broker, nameservers, counts: DashMap::new() }
    }

    /// Updates a topic's count from a route response body.
    pub(super) fn update(&self, topic: &Bytes, route: &[u8]) {
        if self.counts.len() >= MAX_CACHED_TOPICS {
            self.counts.clear();
        }
        match queue_count(route, &self.broker) {
            Some(count) => drop(self.counts.insert(topic.clone(), (count, Instant::now()))),
            None => drop(self.counts.remove(topic)),
        }
    }

    /// Whether `queue` is out of range according to the cached count.
    pub(super) fn may_be_out_of_range(&self, topic: &Bytes, queue: i32) -> bool {
        self.counts.get(topic).is_some_and(|counted| queue >= counted.0)
    }

    /// Returns the current queue count if `queue` is out of range.
    pub(super) async fn count_if_out_of_range(&self, topic: &Bytes, queue: i32) -> Option<i32> {
        let is_fresh =
            self.counts.get(topic).is_some_and(|counted| counted.1.elapsed() < MAX_COUNT_AGE);
        if !is_fresh {
            let route =
                timeout(REFRESH_TIMEOUT.get(), self.nameservers.route(topic)).await.ok()?.ok()?;
            self.update(topic, &route.body);
        }
        let count = self.counts.get(topic)?.0;
        (queue >= count).then_some(count)
    }
}
