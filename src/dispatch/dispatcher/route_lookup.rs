//! Caches the routes of topics that have lanes, and schedules their background lookups.
//!
//! The cache has no clock and does no I/O. The dispatcher runs the lookups that
//! [`RouteCache::next`] returns.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::dispatch::failover::Route;
use crate::remoting::code::response;
use crate::store::LaneId;
use crate::upstream::nameservers::NameServers;

const MAX_CONCURRENT_LOOKUPS: usize = 8;
/// Maximum number of cached topics without a lane. The largest supported cluster has 5,000.
const MAX_IDLE_TOPICS: usize = 8_192;

#[derive(Default)]
pub(super) struct RouteCache {
    topics: HashMap<Bytes, TopicRoute>,
    /// Topics queued for a lookup.
    waiting: VecDeque<Bytes>,
    in_flight: usize,
    refresh: Duration,
    /// Number of topics without a lane.
    idle: usize,
    /// Number of lookups started, used as their sequence number.
    last_seq: u64,
    /// By topic and broker name.
    missing: HashMap<Bytes, HashMap<String, MissingReport>>,
}

/// A broker's report that it lacks a topic.
///
/// A route alone does not prove that a topic was removed from a broker, because routes also omit
/// brokers that are down. The proof is the broker's report plus a route requested after it.
struct MissingReport {
    /// Sequence number of the last lookup started before the report.
    after_seq: u64,
    /// A later route still lists the broker.
    refuted: bool,
}

#[derive(Default)]
struct TopicRoute {
    route: Option<Arc<Route>>,
    /// Sequence number of the lookup that returned `route`.
    route_seq: u64,
    /// Sequence number of the topic's latest lookup.
    lookup_seq: u64,
    lanes: BTreeSet<LaneId>,
    fresh_until: Duration,
    lookup: LookupState,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum LookupState {
    #[default]
    Idle,
    Queued,
    InFlight,
    /// A lookup is in flight, and another must follow it.
    InFlightStale,
}

impl RouteCache {
    pub(super) fn new(refresh: Duration) -> Self {
        Self { refresh, ..Self::default() }
    }

    pub(super) fn add_lane(&mut self, topic: &Bytes, lane: LaneId) {
        match self.topics.get_mut(topic) {
            Some(topic) => {
                self.idle -= usize::from(topic.lanes.is_empty());
                topic.lanes.insert(lane);
            }
            None => {
                let lanes = BTreeSet::from([lane]);
                self.topics.insert(topic.clone(), TopicRoute { lanes, ..TopicRoute::default() });
            }
        }
    }

    pub(super) fn has_lanes(&self, topic: &Bytes) -> bool {
        self.topics.get(topic).is_some_and(|topic| !topic.lanes.is_empty())
    }

    /// Unregisters a closed lane, and evicts idle topics if there are too many.
    pub(super) fn remove_lane(&mut self, topic: &Bytes, lane: LaneId) {
        if let Some(topic) = self.topics.get_mut(topic) {
            let removed = topic.lanes.remove(&lane);
            self.idle += usize::from(removed && topic.lanes.is_empty());
        }
        if self.idle > MAX_IDLE_TOPICS {
            let is_in_flight = |topic: &TopicRoute| {
                matches!(topic.lookup, LookupState::InFlight | LookupState::InFlightStale)
            };
            self.topics.retain(|_, topic| !topic.lanes.is_empty() || is_in_flight(topic));
            self.missing.retain(|name, _| self.topics.contains_key(name));
            self.waiting.retain(|name| self.topics.contains_key(name));
            self.idle = self.topics.values().filter(|topic| topic.lanes.is_empty()).count();
        }
    }

    /// Returns the cached route and its expiry time. Queues a lookup if it has expired.
    pub(super) fn get(&mut self, name: &Bytes, now: Duration) -> (Option<Arc<Route>>, Duration) {
        let refresh = self.refresh;
        let Some(topic) = self.topics.get_mut(name) else {
            return (None, now + refresh);
        };
        if topic.fresh_until <= now {
            topic.fresh_until = now + refresh;
            if topic.lookup == LookupState::Idle {
                topic.lookup = LookupState::Queued;
                self.waiting.push_back(name.clone());
            }
        }
        (topic.route.clone(), topic.fresh_until)
    }

    /// Queues a priority lookup for a stale route, unless one is already queued or in flight.
    pub(super) fn request_refresh(&mut self, name: &Bytes) {
        let Some(topic) = self.topics.get_mut(name) else {
            return;
        };
        if topic.lookup == LookupState::Idle {
            topic.lookup = LookupState::Queued;
            self.waiting.push_front(name.clone());
        }
    }

    /// Records that a broker reported the topic as missing. Only a lookup started after this can
    /// confirm the report.
    pub(super) fn on_topic_missing(&mut self, name: &Bytes, broker: &str) {
        let report = MissingReport { after_seq: self.last_seq, refuted: false };
        let reports = self.missing.entry(name.clone()).or_default();
        if let Some(earlier) = reports.get_mut(broker) {
            if earlier.refuted {
                *earlier = report;
            }
            // Name servers can lag behind brokers, so wait for the next periodic lookup.
            return;
        }
        reports.insert(broker.to_owned(), report);
        match self.topics.get_mut(name) {
            Some(topic) if topic.lookup == LookupState::InFlight => {
                topic.lookup = LookupState::InFlightStale
            }
            _ => self.request_refresh(name),
        }
    }

    /// Records that a broker stored a message of the topic.
    pub(super) fn on_stored(&mut self, name: &Bytes, broker: &str) {
        let Some(reports) = self.missing.get_mut(name) else { return };
        reports.remove(broker);
        if reports.is_empty() {
            self.missing.remove(name);
        }
    }

    pub(super) fn is_missing(&self, name: &Bytes, broker: &str) -> bool {
        self.missing.get(name).is_some_and(|reports| reports.contains_key(broker))
    }

    /// Whether the topic now exists only on other brokers, according to both this broker and a
    /// later route.
    pub(super) fn has_moved(&self, name: &Bytes, broker: &str) -> bool {
        let report = self.missing.get(name).and_then(|reports| reports.get(broker));
        let Some((report, topic)) = report.zip(self.topics.get(name)) else { return false };
        report.after_seq < topic.route_seq && topic.route.iter().any(|it| it.has_moved_from(broker))
    }

    /// Returns the next topic to look up, within the concurrency limit.
    pub(super) fn next(&mut self) -> Option<Bytes> {
        while self.in_flight < MAX_CONCURRENT_LOOKUPS {
            let name = self.waiting.pop_front()?;
            if let Some(topic) = self.topics.get_mut(&name)
                && topic.lookup == LookupState::Queued
            {
                topic.lookup = LookupState::InFlight;
                self.in_flight += 1;
                self.last_seq += 1;
                topic.lookup_seq = self.last_seq;
                return Some(name);
            }
        }
        None
    }

    /// Stores a lookup result and returns the affected lanes. After a failure (`None`), the cached
    /// route is kept and the next lookup comes sooner.
    pub(super) fn on_result(
        &mut self,
        name: &Bytes,
        route: Option<Route>,
        now: Duration,
    ) -> Vec<LaneId> {
        self.in_flight = self.in_flight.saturating_sub(1);
        let Some(topic) = self.topics.get_mut(name) else {
            return Vec::new();
        };
        if std::mem::take(&mut topic.lookup) == LookupState::InFlightStale {
            topic.lookup = LookupState::Queued;
            self.waiting.push_front(name.clone());
        }
        match route {
            Some(route) => {
                for (broker, report) in self.missing.get_mut(name).into_iter().flatten() {
                    report.refuted |=
                        report.after_seq < topic.lookup_seq && route.has_broker(broker);
                }
                topic.route_seq = topic.lookup_seq;
                topic.route = Some(Arc::new(route));
                topic.fresh_until = now + self.refresh;
            }
            None => topic.fresh_until = now + self.refresh / 6,
        }
        topic.lanes.iter().copied().collect()
    }
}

/// Fetches a topic's route from a name server.
pub(super) async fn fetch(nameservers: &NameServers, topic: &[u8]) -> Result<Route, String> {
    let response = nameservers.route(topic).await.map_err(|err| err.to_string())?;
    if response.header.code != response::SUCCESS {
        return Err(format!("the name server returned code {}", response.header.code));
    }
    Route::read(&response.body).map_err(|err| err.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn topic(number: usize) -> Bytes {
        number.to_string().into()
    }

    #[test]
    fn route_is_fetched_once_and_again_after_expiry() {
        let mut routes = RouteCache::new(30 * S);
        routes.add_lane(&topic(1), LaneId(7));
        assert_eq!(routes.get(&topic(1), S), (None, 31 * S));
        routes.get(&topic(1), S);
        assert_eq!((routes.next(), routes.next()), (Some(topic(1)), None));
        let lanes = routes.on_result(&topic(1), Some(Route::default()), 2 * S);
        assert_eq!(lanes, [LaneId(7)]);
        assert_eq!(routes.get(&topic(1), 31 * S), (Some(Arc::default()), 32 * S));
        assert_eq!(routes.next(), None);
        routes.get(&topic(1), 32 * S);
        assert_eq!(routes.next(), Some(topic(1)));
        // A failed lookup keeps the cached route.
        routes.on_result(&topic(1), None, 33 * S);
        assert_eq!(routes.get(&topic(1), 34 * S), (Some(Arc::default()), 38 * S));
    }

    #[test]
    fn stale_route_is_fetched_first_and_only_once() {
        let mut routes = RouteCache::new(30 * S);
        for number in [1, 2] {
            routes.add_lane(&topic(number), LaneId(7));
            routes.get(&topic(number), S);
            routes.next();
            routes.on_result(&topic(number), None, S);
        }
        routes.get(&topic(1), 90 * S);
        routes.request_refresh(&topic(2));
        routes.request_refresh(&topic(2));
        assert_eq!(routes.next(), Some(topic(2)));
        routes.request_refresh(&topic(2));
        assert_eq!((routes.next(), routes.next()), (Some(topic(1)), None));
    }

    #[test]
    fn topic_move_needs_broker_report_and_later_route() {
        let queue =
            |broker: &str| format!(r#"{{"brokerName":"{broker}","perm":6,"writeQueueNums":4}}"#);
        let route = |brokers: [&str; 2]| {
            let data = brokers.map(|broker| {
                format!(r#"{{"brokerAddrs":{{0:"h:1"}},"brokerName":"{broker}","cluster":"c"}}"#)
            });
            let (data, queues) = (data.join(","), brokers.map(queue).join(","));
            let body = format!(r#"{{"brokerDatas":[{data}],"queueDatas":[{queues}]}}"#);
            Some(Route::read(body.as_bytes()).unwrap())
        };
        let (topic, mut routes) = (topic(1), RouteCache::new(30 * S));
        let resolve = |routes: &mut RouteCache, response| {
            assert_eq!(routes.next(), Some(topic.clone()));
            routes.on_result(&topic, response, S);
            routes.has_moved(&topic, "a")
        };
        routes.add_lane(&topic, LaneId(7));
        routes.get(&topic, S);
        assert!(!resolve(&mut routes, route(["b", "c"])), "the broker may just be down");
        routes.get(&topic, 31 * S);
        assert_eq!(routes.next(), Some(topic.clone()));
        routes.on_topic_missing(&topic, "a");
        routes.on_result(&topic, route(["b", "c"]), 31 * S);
        assert!(!routes.has_moved(&topic, "a"), "the lookup predates the report");
        assert!(!resolve(&mut routes, None) && routes.is_missing(&topic, "a"));
        routes.request_refresh(&topic);
        assert!(resolve(&mut routes, route(["b", "c"])));
        // The topic is recreated and removed again, and the name servers lag behind.
        routes.request_refresh(&topic);
        assert!(!resolve(&mut routes, route(["a", "b"])));
        routes.on_topic_missing(&topic, "a");
        assert_eq!(routes.next(), None, "repeated reports trigger no lookup");
        routes.request_refresh(&topic);
        assert!(resolve(&mut routes, route(["b", "c"])));
        routes.on_stored(&topic, "a");
        assert!(!routes.has_moved(&topic, "a") && !routes.is_missing(&topic, "a"));
    }

    #[test]
    fn lookups_and_memory_are_bounded() {
        let mut routes = RouteCache::new(30 * S);
        // Lanes open and close while no lookup finishes.
        for number in 0..10 * MAX_IDLE_TOPICS {
            routes.add_lane(&topic(number), LaneId(0));
            routes.get(&topic(number), S);
            while routes.next().is_some() {}
            routes.remove_lane(&topic(number), LaneId(0));
        }
        assert_eq!(routes.in_flight, MAX_CONCURRENT_LOOKUPS);
        assert!(routes.topics.len() <= 2 * MAX_IDLE_TOPICS, "{}", routes.topics.len());
        assert!(routes.waiting.len() <= 2 * MAX_IDLE_TOPICS, "{}", routes.waiting.len());
        for number in 0..MAX_CONCURRENT_LOOKUPS {
            routes.on_result(&topic(number), None, S);
        }
        // Topics with lanes are never evicted.
        for number in 0..4 * MAX_IDLE_TOPICS {
            routes.add_lane(&topic(number), LaneId(0));
        }
        for number in 4 * MAX_IDLE_TOPICS..8 * MAX_IDLE_TOPICS {
            routes.add_lane(&topic(number), LaneId(0));
            routes.remove_lane(&topic(number), LaneId(0));
        }
        assert!((0..4 * MAX_IDLE_TOPICS).all(|number| routes.topics.contains_key(&topic(number))));
        assert!(routes.topics.len() <= 6 * MAX_IDLE_TOPICS, "{}", routes.topics.len());
    }
}
