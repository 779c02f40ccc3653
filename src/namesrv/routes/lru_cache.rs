//! An LRU cache of routes by topic, limited by entry count and total size.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;

pub(super) const MAX_TOPICS: usize = 10_000;
/// The limit on the total size of topic names and bodies.
pub(super) const MAX_BYTES: usize = 16 << 20;
/// How long a topic must stay unknown before it is evicted. A restarted name server knows no topics
/// until the brokers register again, which they do every 30 s.
const UNKNOWN_TOPIC_EXPIRY: Duration = Duration::from_secs(40);

#[derive(Debug, Default)]
pub(super) struct RouteTable {
    /// Whether the name servers quote ids for standard JSON clients; `None` until observed.
    pub(super) quotes: Option<bool>,
    topics: HashMap<String, CachedRoute>,
    /// Topics, least recently used first.
    by_use: BTreeMap<u64, String>,
    use_counter: u64,
    bytes: usize,
}

#[derive(Debug)]
struct CachedRoute {
    body: Bytes,
    last_use: u64,
    /// Since when the name servers have reported the topic as unknown (monotonic clock).
    unknown_since: Option<Duration>,
}

impl RouteTable {
    /// Returns whether the table changed.
    pub(super) fn put(&mut self, topic: &str, body: Bytes) -> bool {
        if let Some(cached) = self.topics.get_mut(topic)
            && cached.body == body
        {
            cached.unknown_since = None;
            self.touch(topic);
            return false;
        }
        let was_cached = self.remove(topic);
        let size = topic.len() + body.len();
        if size > MAX_BYTES {
            return was_cached;
        }
        while self.topics.len() >= MAX_TOPICS || self.bytes + size > MAX_BYTES {
            match self.by_use.first_key_value().map(|(_, oldest)| oldest.clone()) {
                Some(oldest) => self.remove(&oldest),
                None => break,
            };
        }
        self.use_counter += 1;
        self.by_use.insert(self.use_counter, topic.to_owned());
        let cached = CachedRoute { body, last_use: self.use_counter, unknown_since: None };
        self.topics.insert(topic.to_owned(), cached);
        self.bytes += size;
        true
    }

    pub(super) fn get(&mut self, topic: &str) -> Option<Bytes> {
        let body = self.topics.get(topic)?.body.clone();
        self.touch(topic);
        Some(body)
    }

    /// Records that the name servers do not know the topic. Returns whether it was evicted.
    pub(super) fn mark_unknown(&mut self, topic: &str, now: Duration) -> bool {
        let Some(cached) = self.topics.get_mut(topic) else { return false };
        let since = *cached.unknown_since.get_or_insert(now);
        now.saturating_sub(since) >= UNKNOWN_TOPIC_EXPIRY && self.remove(topic)
    }

    pub(super) fn len(&self) -> usize {
        self.topics.len()
    }

    /// All routes, least recently used first.
    pub(super) fn all(&self) -> Vec<(String, Bytes)> {
        let cached = self.by_use.values().filter_map(|topic| {
            let body = self.topics.get(topic)?.body.clone();
            Some((topic.clone(), body))
        });
        cached.collect()
    }

    fn touch(&mut self, topic: &str) {
        if let Some(cached) = self.topics.get_mut(topic)
            && let Some(name) = self.by_use.remove(&cached.last_use)
        {
            self.use_counter += 1;
            cached.last_use = self.use_counter;
            self.by_use.insert(self.use_counter, name);
        }
    }

    fn remove(&mut self, topic: &str) -> bool {
        let Some(cached) = self.topics.remove(topic) else { return false };
        self.by_use.remove(&cached.last_use);
        self.bytes -= topic.len() + cached.body.len();
        true
    }
}
