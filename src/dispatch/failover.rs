//! Chooses the broker for a lane: its home broker, a failover target, or none.
//!
//! Pure functions that [`super::dispatcher`] calls whenever an input changes. See
//! `docs/guide/traffic-control.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::remoting::code::response::{NO_PERMISSION, SYSTEM_ERROR};
use crate::remoting::route::{
    BrokerId, QueueData, QueueMapping, RouteError, broker_addresses, queues,
};

/// A topic's route, as returned by a name server.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Route {
    queues: Vec<QueueData>,
    /// Names of brokers whose master has an address.
    masters: BTreeSet<String>,
    mapping: QueueMapping,
}

impl Route {
    /// Parses the response body of a route request (code 105).
    pub fn read(body: &[u8]) -> Result<Self, RouteError> {
        let addresses = broker_addresses(body)?.into_keys();
        let masters = addresses.filter(|broker| broker.id == 0).map(|BrokerId { name, .. }| name);
        let mapping = QueueMapping::read(body)?;
        Ok(Self { queues: queues(body)?, masters: masters.collect(), mapping })
    }

    /// Whether the queue ids of sends to this broker are the logical ones of a static topic.
    pub(super) fn is_static_on(&self, broker: &str) -> bool {
        self.mapping.applies_to(broker)
    }

    /// The topic's number of write queues on this broker.
    pub fn write_queues(&self, broker: &str) -> Option<i32> {
        self.queues_of(broker).map(|queues| queues.write_queues)
    }

    fn queues_of(&self, broker: &str) -> Option<&QueueData> {
        self.queues.iter().find(|queues| queues.broker == broker)
    }

    /// Whether the topic has queues on this broker.
    pub(super) fn has_broker(&self, broker: &str) -> bool {
        self.queues_of(broker).is_some()
    }

    /// Whether the topic has no queues on this broker but is writable on others.
    pub(super) fn has_moved_from(&self, broker: &str) -> bool {
        !self.has_broker(broker) && self.writable_queues().next().is_some()
    }

    /// Whether the route explains a rejection with this code: the broker has no write queues, or
    /// enforces a missing write permission. Brokers do that only for a topic with `order=true`.
    pub(super) fn explains_rejection(&self, broker: &str, code: i32) -> bool {
        match code {
            NO_PERMISSION => self.is_unwritable(broker),
            SYSTEM_ERROR => self.write_queues(broker) == Some(0),
            _ => false,
        }
    }

    /// Whether the route lists the broker as not writable. False for an unlisted broker.
    pub(crate) fn is_unwritable(&self, broker: &str) -> bool {
        self.queues_of(broker).is_some_and(|queues| !queues.is_writable())
    }

    /// The queues of the writable brokers that have a master.
    fn writable_queues(&self) -> impl Iterator<Item = &QueueData> {
        let has_master = |queues: &&QueueData| self.masters.contains(&queues.broker);
        self.queues.iter().filter(|queues| queues.is_writable()).filter(has_master)
    }
}

/// The inputs of a failover decision.
#[derive(Debug, Clone, Copy)]
pub struct Case<'a> {
    /// The broker that the producer chose.
    pub home: &'a str,
    /// The queue that the producer chose; -1 leaves the choice to the broker.
    pub queue: i32,
    /// Whether the lane is ordered.
    pub ordered: bool,
    /// `--failover-after` for the topic.
    pub after: Option<Duration>,
    /// How long the home broker has been failing for this lane.
    pub failing: Option<Duration>,
    /// The topic's cached route.
    pub route: Option<&'a Route>,
    /// The current failover target, unless it has failed.
    pub current: Option<&'a str>,
    /// Number of failover targets that have failed.
    pub round: u32,
}

/// The broker that receives a lane's messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice {
    /// The broker that the producer chose.
    Home,
    /// The route lists the home broker as not writable, and failover is not possible. The
    /// dispatcher still sends there until the broker itself rejects a message.
    Nobody,
    /// A failover or redirect target.
    Other {
        /// The broker's name.
        broker: String,
        /// The queue on that broker; `None` lets the broker choose.
        queue: Option<i32>,
    },
}

/// Chooses a lane's broker. Only unordered lanes of topics with failover enabled can fail over.
/// They do so when the home broker has been failing long enough or is not writable.
pub fn choose(case: &Case<'_>) -> Choice {
    let unwritable = case.route.is_some_and(|route| route.is_unwritable(case.home));
    let allowed = case.after.filter(|_| !case.ordered);
    let other =
        allowed.filter(|after| unwritable || case.failing.is_some_and(|failing| failing >= *after));
    match other.and_then(|_| choose_target(case)) {
        Some(other) => other,
        None if unwritable => Choice::Nobody,
        None => Choice::Home,
    }
}

/// Chooses a broker after the topic was removed from the home broker. The lane switches
/// immediately, even with failover disabled: the home broker can never accept the messages, and
/// consumers follow the route. An ordered lane also switches, to a single queue. The caller keeps
/// it there despite failures, because changing queues would reorder messages.
pub(super) fn choose_after_move(case: &Case<'_>) -> Choice {
    choose_target(case).unwrap_or(Choice::Home)
}

/// Chooses the leader of a static topic's logical queue; `None` for any other topic. No other broker
/// accepts that queue, so such a lane neither fails over nor follows a redirect.
pub(super) fn choose_leader(case: &Case<'_>) -> Option<Choice> {
    let route = case.route.filter(|route| route.is_static_on(case.home))?;
    // A broker that gets the choice may pick a queue that it no longer leads.
    let queue = case.queue.max(0);
    Some(match route.mapping.leader(queue).filter(|leader| *leader != case.home) {
        Some(leader) => Choice::Other { broker: leader.to_owned(), queue: Some(queue) },
        None => choose(&Case { after: None, ..*case }),
    })
}

/// Applies an operator's redirect, unless the target is not writable. The target need not be in the
/// route: a broker's topics disappear with it, and the target may create them automatically.
pub(super) fn redirect(case: &Case<'_>, to: &str) -> Option<Choice> {
    let queues = case.route.and_then(|route| route.queues_of(to));
    if queues.is_some_and(|queues| !queues.is_writable()) {
        return None;
    }
    let count = queues.map(|queues| queues.write_queues).filter(|_| case.queue >= 0);
    let queue = count.map(|count| case.queue.rem_euclid(count));
    Some(Choice::Other { broker: to.to_owned(), queue })
}

/// Keeps the current target, or picks the next in rotation. Lanes of different queues start at
/// different brokers, and all messages of a lane go to one queue.
fn choose_target(case: &Case<'_>) -> Option<Choice> {
    let candidates = case.route?.writable_queues().filter(|queues| queues.broker != case.home);
    let mut candidates: Vec<_> = candidates.collect();
    candidates.sort_unstable_by(|a, b| a.broker.cmp(&b.broker));
    let current = candidates.iter().position(|queues| Some(queues.broker.as_str()) == case.current);
    let rotation = u64::from(case.queue.unsigned_abs()) + u64::from(case.round);
    let rotation = usize::try_from(rotation % u64::try_from(candidates.len()).ok()?.max(1)).ok()?;
    let target = candidates.get(current.unwrap_or(rotation))?;
    let queue = (case.queue >= 0).then(|| case.queue.rem_euclid(target.write_queues));
    Some(Choice::Other { broker: target.broker.clone(), queue })
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn route(queues: &[(&str, i32, i32)], masters: &[&str]) -> Route {
        let queues = queues.iter().map(|(broker, write_queues, perm)| QueueData {
            broker: (*broker).to_owned(),
            write_queues: *write_queues,
            perm: *perm,
        });
        let masters = masters.iter().map(|name| (*name).to_owned());
        Route { queues: queues.collect(), masters: masters.collect(), ..Route::default() }
    }

    fn other(broker: &str, queue: i32) -> Choice {
        Choice::Other { broker: broker.to_owned(), queue: (queue >= 0).then_some(queue) }
    }

    #[test]
    fn redirect_applies_unless_target_is_unwritable() {
        let known = route(&[("a", 8, 6), ("b", 4, 6), ("shut", 4, 4)], &["a", "b", "shut"]);
        let case = |route, queue| Case {
            home: "a",
            queue,
            ordered: true,
            after: None,
            failing: None,
            route,
            current: None,
            round: 0,
        };
        assert_eq!(redirect(&case(Some(&known), 6), "b"), Some(other("b", 2)));
        assert_eq!(redirect(&case(Some(&known), -1), "b"), Some(other("b", -1)));
        assert_eq!(redirect(&case(Some(&known), 6), "shut"), None);
        assert_eq!(redirect(&case(Some(&known), 6), "new"), Some(other("new", -1)));
        assert_eq!(redirect(&case(None, 6), "b"), Some(other("b", -1)));
    }

    #[test]
    fn failover_decision_table() {
        let two = route(&[("a", 8, 6), ("b", 4, 6)], &["a", "b"]);
        let read_only = route(&[("a", 8, 4), ("b", 4, 6)], &["a", "b"]);
        let both_read_only = route(&[("a", 8, 4), ("b", 4, 4)], &["a", "b"]);
        let no_master = route(&[("a", 8, 6), ("b", 4, 6)], &["a"]);
        let no_queues = route(&[("a", 8, 6), ("b", 0, 6)], &["a", "b"]);
        let drained = route(&[("a", 0, 6), ("b", 4, 6)], &["a", "b"]);
        let gone = route(&[("b", 4, 6)], &["b"]);
        let home_only = route(&[("a", 8, 6)], &["a"]);
        let (off, min) = (None, Some(60 * S));
        let (healthy, failing_briefly, failing_long) = (None, Some(59 * S), Some(60 * S));
        let b = || other("b", 6 % 4);
        let table: [(_, _, _, Option<&Route>, _); 26] = [
            // Unordered with failover disabled: the home broker or none.
            (false, off, healthy, None, Choice::Home),
            (false, off, failing_long, Some(&two), Choice::Home),
            (false, off, failing_long, Some(&gone), Choice::Home),
            (false, off, healthy, Some(&read_only), Choice::Nobody),
            (false, off, failing_long, Some(&read_only), Choice::Nobody),
            (false, off, healthy, Some(&drained), Choice::Nobody),
            // Failover enabled: only after the delay.
            (false, min, healthy, Some(&two), Choice::Home),
            (false, min, failing_briefly, Some(&two), Choice::Home),
            (false, min, failing_long, Some(&two), b()),
            (false, min, failing_long, Some(&gone), b()),
            (false, min, failing_briefly, Some(&gone), Choice::Home),
            // The target must be writable and have a master.
            (false, min, failing_long, None, Choice::Home),
            (false, min, failing_long, Some(&home_only), Choice::Home),
            (false, min, failing_long, Some(&no_master), Choice::Home),
            (false, min, failing_long, Some(&no_queues), Choice::Home),
            // An unwritable home broker causes immediate failover.
            (false, min, healthy, Some(&read_only), b()),
            (false, min, failing_briefly, Some(&read_only), b()),
            (false, min, healthy, Some(&drained), b()),
            (false, min, failing_long, Some(&read_only), b()),
            (false, min, healthy, Some(&both_read_only), Choice::Nobody),
            (false, min, failing_long, Some(&both_read_only), Choice::Nobody),
            // Ordered lanes never fail over.
            (true, min, failing_long, Some(&two), Choice::Home),
            (true, min, failing_long, Some(&gone), Choice::Home),
            (true, min, healthy, Some(&read_only), Choice::Nobody),
            (true, min, failing_long, Some(&read_only), Choice::Nobody),
            (true, off, healthy, Some(&two), Choice::Home),
        ];
        for (i, (ordered, after, failing, route, expected)) in table.into_iter().enumerate() {
            let (current, round) = (None, 0);
            let case = Case { home: "a", queue: 6, ordered, after, failing, route, current, round };
            assert_eq!(choose(&case), expected, "row {i}");
        }
    }

    #[test]
    fn moved_topic_switches_broker_even_without_failover() {
        let gone = route(&[("b", 4, 6), ("c", 4, 4), ("d", 4, 6)], &["b", "c"]);
        for (ordered, after) in [(false, None), (true, None), (true, Some(S)), (false, Some(S))] {
            let (route, current, round) = (Some(&gone), None, 0);
            let case =
                Case { home: "a", queue: 6, ordered, after, failing: None, route, current, round };
            assert_eq!(choose(&case), Choice::Home);
            assert_eq!(choose_after_move(&case), other("b", 2));
        }
        let no_writable = route(&[("c", 4, 4), ("d", 4, 6)], &["b", "c"]);
        let homes = [("a", &gone, true), ("b", &gone, false), ("c", &gone, false)];
        for (home, route, has_moved) in homes.into_iter().chain([("a", &no_writable, false)]) {
            assert_eq!(route.has_moved_from(home), has_moved, "{home}");
        }
    }

    #[test]
    fn lanes_spread_over_targets_and_rotate_on_failure() {
        let names = ["a", "d", "b", "c"];
        let route = route(&names.map(|name| (name, 4, 6)), &names);
        let case = |queue, current, round| {
            choose(&Case {
                home: "a",
                queue,
                ordered: false,
                after: Some(S),
                failing: Some(S),
                route: Some(&route),
                current,
                round,
            })
        };
        assert_eq!(
            [0, 1, 2, 3, 4].map(|queue| case(queue, None, 0)),
            [other("b", 0), other("c", 1), other("d", 2), other("b", 3), other("c", 0)]
        );
        assert_eq!(
            [0, 1, 2, 3].map(|round| case(0, None, round)),
            [other("b", 0), other("c", 0), other("d", 0), other("b", 0)]
        );
        assert_eq!(case(0, Some("d"), 0), other("d", 0));
        assert_eq!(case(0, Some("gone"), 0), other("b", 0));
        // If the producer let the broker choose the queue, the target chooses it.
        assert_eq!(case(-1, None, 0), other("c", -1));
        assert_eq!(case(i32::MAX, None, u32::MAX), other("c", 3));
    }

    #[test]
    fn parses_route_with_masters() {
        let body = br#"{"brokerDatas":[{"brokerAddrs":{0:"h:1"},"brokerName":"a","cluster":"c"},
            {"brokerAddrs":{1:"h:2"},"brokerName":"b","cluster":"c"}],"queueDatas":[
            {"brokerName":"a","perm":4,"writeQueueNums":4},
            {"brokerName":"b","perm":6,"writeQueueNums":2}]}"#;
        let read = Route::read(body).unwrap();
        assert_eq!(read, route(&[("a", 4, 4), ("b", 2, 6)], &["a"]));
        assert_eq!((read.write_queues("b"), read.write_queues("c")), (Some(2), None));
        assert!(Route::read(b"[]").is_err());
    }
}
