//! An LRU cache of routes by topic, limited by entry count and total size.
//!
//! A body does not name its topic, so topics with the same queues share one.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;

pub(super) const MAX_TOPICS: usize = 10_000;
/// The limit on the total size of topic names and distinct bodies. With 32 masters and their
/// slaves, a body has up to 8 KiB.
pub(super) const MAX_BYTES: usize = 64 << 20;
/// How long a topic must stay unknown before it is evicted. A restarted name server knows no topics
/// until the brokers register again, which they do every 30 s.
const UNKNOWN_TOPIC_EXPIRY: Duration = Duration::from_secs(40);

#[derive(Debug)]
pub(super) struct RouteTable {
    /// Whether the name servers quote ids for standard JSON clients; `None` until observed.
    pub(super) quotes: Option<bool>,
    topics: LruCache<String, CachedRoute>,
    /// The number of topics that have each body.
    bodies: HashMap<Bytes, usize>,
    bytes: usize,
}

#[derive(Debug)]
struct CachedRoute {
    body: Bytes,
    /// Since when the name servers have reported the topic as unknown (monotonic clock).
    unknown_since: Option<Duration>,
}

impl Default for RouteTable {
    fn default() -> Self {
        Self { quotes: None, topics: LruCache::unbounded(), bodies: HashMap::new(), bytes: 0 }
    }
}

impl RouteTable {
    /// Returns whether the table changed.
    pub(super) fn put(&mut self, topic: &str, body: Bytes) -> bool {
        if let Some(cached) = self.topics.get_mut(topic)
            && cached.body == body
        {
            cached.unknown_since = None;
            return false;
        }
        let was_cached = self.remove(topic);
        if topic.len() + body.len() > MAX_BYTES {
            return was_cached;
        }
        let body = self.bodies.get_key_value(&body).map_or(body.clone(), |(it, _)| it.clone());
        let topics = self.bodies.entry(body.clone()).or_default();
        self.bytes += topic.len() + if *topics == 0 { body.len() } else { 0 };
        *topics += 1;
        self.topics.put(topic.to_owned(), CachedRoute { body, unknown_since: None });
        while (self.topics.len() > MAX_TOPICS || self.bytes > MAX_BYTES)
            && let Some((oldest, cached)) = self.topics.pop_lru()
        {
            self.release(&oldest, &cached.body);
        }
        true
    }

    pub(super) fn get(&mut self, topic: &str) -> Option<Bytes> {
        Some(self.topics.get(topic)?.body.clone())
    }

    /// Records that the name servers do not know the topic. Returns whether it was evicted.
    pub(super) fn mark_unknown(&mut self, topic: &str, now: Duration) -> bool {
        let Some(cached) = self.topics.peek_mut(topic) else { return false };
        let since = *cached.unknown_since.get_or_insert(now);
        now.saturating_sub(since) >= UNKNOWN_TOPIC_EXPIRY && self.remove(topic)
    }

    pub(super) fn len(&self) -> usize {
        self.topics.len()
    }

    /// All routes, least recently used first.
    pub(super) fn all(&self) -> Vec<(String, Bytes)> {
        let routes = self.topics.iter().rev();
        routes.map(|(topic, cached)| (topic.clone(), cached.body.clone())).collect()
    }

    fn remove(&mut self, topic: &str) -> bool {
        let Some(cached) = self.topics.pop(topic) else { return false };
        self.release(topic, &cached.body);
        true
    }

    fn release(&mut self, topic: &str, body: &Bytes) {
        self.bytes -= topic.len();
        match self.bodies.get_mut(body) {
            Some(topics) if *topics > 1 => *topics -= 1,
            _ => {
                self.bodies.remove(body);
                self.bytes -= body.len();
            }
        }
    }
}
