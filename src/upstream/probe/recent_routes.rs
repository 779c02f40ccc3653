//! Shares one route lookup of a topic between the topic probes of all brokers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::remoting::route::{QueueData, QueueMapping, find_queue_count, queues_with_counts};
use crate::upstream::nameservers::NameServers;

/// No caller accepts an older route.
pub(in crate::upstream) const MAX_ROUTE_AGE: Duration = Duration::from_secs(5);
/// The lookups of further topics are not shared.
const MAX_TOPICS: usize = 10_000;

/// A name server's response for one topic.
pub(in crate::upstream) struct TopicRoute {
    pub(in crate::upstream) code: i32,
    queues: Vec<(QueueData, i32)>,
    pub(in crate::upstream) mapping: QueueMapping,
    pub(in crate::upstream) requested: Instant,
}

/// Filled by the first caller that gets a response.
type Lookup = Arc<OnceCell<Arc<TopicRoute>>>;

pub(in crate::upstream) struct RecentRoutes {
    nameservers: NameServers,
    state: Mutex<State>,
}

struct State {
    /// The latest lookup of each topic, and when it began.
    lookups: HashMap<Bytes, (Instant, Lookup)>,
    next_sweep: Instant,
}

impl TopicRoute {
    pub(in crate::upstream) fn new(code: i32, body: &[u8], requested: Instant) -> Self {
        let queues = queues_with_counts(body).unwrap_or_default();
        Self { code, queues, mapping: QueueMapping::read(body).unwrap_or_default(), requested }
    }

    /// The number of queues for which the broker accepts sends. All logical queues of a static
    /// topic count, because a delivery goes to the leader of its queue.
    pub(in crate::upstream) fn queue_count(&self, broker: &str) -> Option<i32> {
        self.mapping.queue_count(broker).or_else(|| find_queue_count(&self.queues, broker))
    }

    /// A route without any queues passes too.
    pub(in crate::upstream) fn is_writable_on(&self, broker: &str) -> bool {
        let mut all = self.queues.iter();
        self.queues.is_empty() || all.any(|(data, _)| data.broker == broker && data.is_writable())
    }

    pub(in crate::upstream) fn has_no_write_queues(&self) -> bool {
        !self.queues.is_empty() && self.queues.iter().all(|(data, _)| data.write_queues <= 0)
    }
}

impl RecentRoutes {
    pub(in crate::upstream) fn new(nameservers: NameServers) -> Self {
        let state = State { lookups: HashMap::new(), next_sweep: Instant::now() };
        Self { nameservers, state: Mutex::new(state) }
    }

    /// The result of a lookup that began less than `max_age` ago. `None` if no name server responds.
    pub(in crate::upstream) async fn get(
        &self,
        topic: &Bytes,
        max_age: Duration,
    ) -> Option<Arc<TopicRoute>> {
        let (requested, lookup) = self.state.lock().lookup_of(topic, max_age, Instant::now());
        let request = async || {
            let response = self.nameservers.route(topic).await;
            response.map(|it| Arc::new(TopicRoute::new(it.header.code, &it.body, requested)))
        };
        lookup.get_or_try_init(request).await.ok().cloned()
    }
}

impl State {
    fn lookup_of(&mut self, topic: &Bytes, max_age: Duration, now: Instant) -> (Instant, Lookup) {
        if now >= self.next_sweep {
            self.lookups.retain(|_, (began, _)| now < *began + MAX_ROUTE_AGE);
            self.next_sweep = now + MAX_ROUTE_AGE;
        }
        if let Some(recent) = self.lookups.get(topic).filter(|(began, _)| now < *began + max_age) {
            return recent.clone();
        }
        let new = (now, Lookup::default());
        if self.lookups.len() < MAX_TOPICS || self.lookups.contains_key(topic) {
            self.lookups.insert(Bytes::copy_from_slice(topic), new.clone());
        }
        new
    }
}
