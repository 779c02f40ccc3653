//! Caches the routes of topics that have lanes, and schedules their background lookups.
//!
//! The cache has no clock and does no I/O. The dispatcher runs the lookups that
//! [`RouteCache::next`] returns.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::missing_topics::Denials;
use crate::dispatch::failover::Route;
use crate::remoting::code::response;
use crate::store::LaneId;
use crate::upstream::nameservers::NameServers;

const AT_ONCE: usize = 8;
/// Maximum number of cached topics without a lane.
const REMEMBERED: usize = 1_024;

pub(super) struct Routes {
    topics: HashMap<Bytes, Topic>,
    /// Topics queued for a lookup.
    waiting: VecDeque<Bytes>,
    under_way: usize,
    refresh: Duration,
    /// Number of topics without a lane.
    idle: usize,
    /// Number of lookups started, used as their sequence number.
    asked: u64,
    denials: Denials,
}

#[derive(Default)]
struct Topic {
    route: Option<Arc<Route>>,
    /// Sequence number of the lookup that returned `route`.
    answers: u64,
    /// Sequence number of the topic's latest lookup.
    question: u64,
    lanes: BTreeSet<LaneId>,
    fresh_until: Duration,
    asked: Asked,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Asked {
    #[default]
    No,
    Waiting,
    Now,
    /// A lookup is in flight, and another must follow it.
    Again,
}

impl Routes {
    pub(super) fn new(refresh: Duration) -> Self {
        Self {
            topics: HashMap::new(),
            waiting: VecDeque::new(),
            under_way: 0,
            refresh,
            idle: 0,
            asked: 0,
            denials: Denials::default(),
        }
    }

    pub(super) fn enter(&mut self, topic: &Bytes, lane: LaneId) {
        match self.topics.get_mut(topic) {
            Some(topic) => {
                self.idle -= usize::from(topic.lanes.is_empty());
                topic.lanes.insert(lane);
            }
            None => {
                let lanes = BTreeSet::from([lane]);
                self.topics.insert(topic.clone(), Topic { lanes, ..Topic::default() });
            }
        }
    }

    /// Unregisters a closed lane, and evicts idle topics if there are too many.
    pub(super) fn leave(&mut self, topic: &Bytes, lane: LaneId) {
        if let Some(topic) = self.topics.get_mut(topic) {
            let was_there = topic.lanes.remove(&lane);
            self.idle += usize::from(was_there && topic.lanes.is_empty());
        }
        if self.idle > REMEMBERED {
            let asked = |topic: &Topic| matches!(topic.asked, Asked::Now | Asked::Again);
            self.topics.retain(|_, topic| !topic.lanes.is_empty() || asked(topic));
            self.denials.retain(|name| self.topics.contains_key(name));
            self.waiting.retain(|name| self.topics.contains_key(name));
            self.idle = self.topics.values().filter(|topic| topic.lanes.is_empty()).count();
        }
    }

    /// Returns the cached route and its expiry time. Queues a lookup if it has expired.
    pub(super) fn look(&mut self, name: &Bytes, now: Duration) -> (Option<Arc<Route>>, Duration) {
        let refresh = self.refresh;
        let Some(topic) = self.topics.get_mut(name) else {
            return (None, now + refresh);
        };
        if topic.fresh_until <= now {
            topic.fresh_until = now + refresh;
            if topic.asked == Asked::No {
                topic.asked = Asked::Waiting;
                self.waiting.push_back(name.clone());
            }
        }
        (topic.route.clone(), topic.fresh_until)
    }

    /// Queues a priority lookup for a stale route, unless one is already queued or in flight.
    pub(super) fn want(&mut self, name: &Bytes) {
        let Some(topic) = self.topics.get_mut(name) else {
            return;
        };
        if topic.asked == Asked::No {
            topic.asked = Asked::Waiting;
            self.waiting.push_front(name.clone());
        }
    }

    /// Records that a broker reported the topic as missing. Only a lookup started after this can
    /// confirm the report.
    pub(super) fn denied(&mut self, name: &Bytes, broker: &str) {
        if !self.denials.add(name, broker, self.asked) {
            return;
        }
        match self.topics.get_mut(name) {
            Some(topic) if topic.asked == Asked::Now => topic.asked = Asked::Again,
            _ => self.want(name),
        }
    }

    /// Records that a broker stored a message of the topic.
    pub(super) fn stored(&mut self, name: &Bytes, broker: &str) {
        self.denials.remove(name, broker);
    }

    pub(super) fn is_denied(&self, name: &Bytes, broker: &str) -> bool {
        self.denials.include(name, broker)
    }

    /// Whether the topic now exists only on other brokers, according to both this broker and a
    /// later route.
    pub(super) fn is_elsewhere(&self, name: &Bytes, broker: &str) -> bool {
        self.topics.get(name).is_some_and(|topic| {
            let known = topic.route.as_ref();
            known.is_some_and(|r| self.denials.are_true(name, broker, r, topic.answers))
        })
    }

    /// Returns the next topic to look up, within the concurrency limit.
    pub(super) fn next(&mut self) -> Option<Bytes> {
        while self.under_way < AT_ONCE {
            let name = self.waiting.pop_front()?;
            if let Some(topic) = self.topics.get_mut(&name)
                && topic.asked == Asked::Waiting
            {
                topic.asked = Asked::Now;
                self.under_way += 1;
                self.asked += 1;
                topic.question = self.asked;
                return Some(name);
            }
        }
        None
    }

    /// Stores a lookup result and returns the affected lanes. After a failure (`None`), the cached
    /// route is kept and the next lookup comes sooner.
    pub(super) fn answered(
        &mut self,
        name: &Bytes,
        route: Option<Route>,
        now: Duration,
    ) -> Vec<LaneId> {
        self.under_way = self.under_way.saturating_sub(1);
        let Some(topic) = self.topics.get_mut(name) else {
            return Vec::new();
        };
        if std::mem::take(&mut topic.asked) == Asked::Again {
            topic.asked = Asked::Waiting;
            self.waiting.push_front(name.clone());
        }
        match route {
            Some(route) => {
                self.denials.compare(name, &route, topic.question);
                topic.answers = topic.question;
                topic.route = Some(Arc::new(route));
                topic.fresh_until = now + self.refresh;
            }
            None => topic.fresh_until = now + self.refresh / 6,
        }
        topic.lanes.iter().copied().collect()
    }
}

/// Fetches a topic's route from a name server.
pub(super) async fn ask(nameservers: &NameServers, topic: &[u8]) -> Result<Route, String> {
    let answer = nameservers.route(topic).await.map_err(|err| err.to_string())?;
    if answer.header.code != response::SUCCESS {
        return Err(format!("the name server returned code {}", answer.header.code));
    }
    Route::read(&answer.body).map_err(|err| err.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn topic(number: usize) -> Bytes {
        number.to_string().into()
    }

    #[test]
    fn a_topic_is_asked_once_and_again_when_it_is_too_old() {
        let mut routes = Routes::new(30 * S);
        routes.enter(&topic(1), LaneId(7));
        assert_eq!(routes.look(&topic(1), S), (None, 31 * S));
        routes.look(&topic(1), S);
        assert_eq!((routes.next(), routes.next()), (Some(topic(1)), None));
        let lanes = routes.answered(&topic(1), Some(Route::default()), 2 * S);
        assert_eq!(lanes, [LaneId(7)]);
        assert_eq!(routes.look(&topic(1), 31 * S), (Some(Arc::default()), 32 * S));
        assert_eq!(routes.next(), None);
        routes.look(&topic(1), 32 * S);
        assert_eq!(routes.next(), Some(topic(1)));
        // A failed lookup keeps the cached route.
        routes.answered(&topic(1), None, 33 * S);
        assert_eq!(routes.look(&topic(1), 34 * S), (Some(Arc::default()), 38 * S));
    }

    #[test]
    fn what_is_wrong_is_asked_first_and_once() {
        let mut routes = Routes::new(30 * S);
        for number in [1, 2] {
            routes.enter(&topic(number), LaneId(7));
            routes.look(&topic(number), S);
            routes.next();
            routes.answered(&topic(number), None, S);
        }
        routes.look(&topic(1), 90 * S);
        routes.want(&topic(2));
        routes.want(&topic(2));
        assert_eq!(routes.next(), Some(topic(2)));
        routes.want(&topic(2));
        assert_eq!((routes.next(), routes.next()), (Some(topic(1)), None));
    }

    #[test]
    fn a_topic_is_elsewhere_when_its_broker_says_so_and_then_a_route() {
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
        let (topic, mut routes) = (topic(1), Routes::new(30 * S));
        let ask = |routes: &mut Routes, answer| {
            assert_eq!(routes.next(), Some(topic.clone()));
            routes.answered(&topic, answer, S);
            routes.is_elsewhere(&topic, "a")
        };
        routes.enter(&topic, LaneId(7));
        routes.look(&topic, S);
        assert!(!ask(&mut routes, route(["b", "c"])), "the broker may just be down");
        routes.look(&topic, 31 * S);
        assert_eq!(routes.next(), Some(topic.clone()));
        routes.denied(&topic, "a");
        routes.answered(&topic, route(["b", "c"]), 31 * S);
        assert!(!routes.is_elsewhere(&topic, "a"), "the lookup predates the report");
        assert!(!ask(&mut routes, None) && routes.is_denied(&topic, "a"));
        routes.want(&topic);
        assert!(ask(&mut routes, route(["b", "c"])));
        // The topic is recreated and removed again, and the name servers lag behind.
        routes.want(&topic);
        assert!(!ask(&mut routes, route(["a", "b"])));
        routes.denied(&topic, "a");
        assert_eq!(routes.next(), None, "repeated reports trigger no lookup");
        routes.want(&topic);
        assert!(ask(&mut routes, route(["b", "c"])));
        routes.stored(&topic, "a");
        assert!(!routes.is_elsewhere(&topic, "a") && !routes.is_denied(&topic, "a"));
    }

    #[test]
    fn questions_and_memory_are_bounded() {
        let mut routes = Routes::new(30 * S);
        // Lanes open and close while no lookup finishes.
        for number in 0..10 * REMEMBERED {
            routes.enter(&topic(number), LaneId(0));
            routes.look(&topic(number), S);
            while routes.next().is_some() {}
            routes.leave(&topic(number), LaneId(0));
        }
        assert_eq!(routes.under_way, AT_ONCE);
        assert!(routes.topics.len() <= 2 * REMEMBERED, "{}", routes.topics.len());
        assert!(routes.waiting.len() <= 2 * REMEMBERED, "{}", routes.waiting.len());
        for number in 0..AT_ONCE {
            routes.answered(&topic(number), None, S);
        }
        // Topics with lanes are never evicted.
        for number in 0..4 * REMEMBERED {
            routes.enter(&topic(number), LaneId(0));
        }
        for number in 4 * REMEMBERED..8 * REMEMBERED {
            routes.enter(&topic(number), LaneId(0));
            routes.leave(&topic(number), LaneId(0));
        }
        assert!((0..4 * REMEMBERED).all(|number| routes.topics.contains_key(&topic(number))));
        assert!(routes.topics.len() <= 6 * REMEMBERED, "{}", routes.topics.len());
    }
}
