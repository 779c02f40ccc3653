//! Topics that were removed from their home broker but still exist on other brokers.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::config::failover::FailoverAfter;
use rocketmq_timer_proxy::dispatch::dispatcher::Failover;
use rocketmq_timer_proxy::dispatch::lane::LaneConfig;
use rocketmq_timer_proxy::remoting::command::Command;

use super::failover::{deliver_until, route, sharded};
use super::harness::{Harness, lane_config};
use super::{bodies, past, send, until};
use crate::support::client::send_v2;
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer, ack_sends};
use crate::support::with_timeout;

const HOUR: Duration = Duration::from_secs(3_600);

/// A home broker `a` without the topic, a broker `b`, and a name server.
struct MovedTopicCluster {
    a: ScriptedPeer,
    b: ScriptedPeer,
    name_server: ScriptedPeer,
}

impl MovedTopicCluster {
    async fn new(brokers: &[&str]) -> Self {
        let a = ScriptedPeer::start(|seen| match seen.code() {
            310 => Act::Reply(Reply::code(17).remark("topic[Orders] not exist, apply first")),
            _ => ack_sends(seen),
        })
        .await;
        let (b, name_server) = (ScriptedPeer::broker().await, ScriptedPeer::broker().await);
        let cluster = Self { a, b, name_server };
        cluster.set_route(brokers);
        cluster
    }

    fn set_route(&self, brokers: &[&str]) {
        let body = route(&brokers.iter().map(|name| (*name, 4, 6)).collect::<Vec<_>>());
        self.name_server.script(move |_| Act::Reply(Reply::body(body.clone())));
    }

    fn harness(&self, config: LaneConfig) -> Harness {
        let failover =
            Failover { after: FailoverAfter::default(), refresh: Duration::from_millis(40) };
        let brokers = [("a", self.a.address()), ("b", self.b.address())];
        let clock = Arc::new(SystemClock::new());
        Harness::start_with_failover(&brokers, &self.name_server, clock, config, failover)
    }
}

fn sends(broker: &ScriptedPeer) -> Vec<ReceivedRequest> {
    broker.requests_of(310)
}

/// Needs no `--failover-after` and does not wait for the retry delay. Each queue maps to one queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_follow_a_moved_topic_and_return() {
    for send in [send as fn(i32, usize) -> Command, sharded] {
        let cluster = MovedTopicCluster::new(&["b"]).await;
        let harness = cluster.harness(LaneConfig { slow: (HOUR, HOUR), ..lane_config() });
        harness.make_due((0..20).map(|n| harness.store.hold(&send(6, n), "a", past())).collect());
        harness.store.until_completed(20).await;
        let received = sends(&cluster.b);
        let expected: Vec<_> = (0..20).map(|n| n.to_string()).collect();
        assert_eq!(bodies(&received), expected);
        assert!(received.iter().all(|seen| seen.ext("e") == "2"));
        assert_eq!(harness.metrics.dispatch_failed_over.get(), 20);
        assert_eq!(harness.metrics.dispatch_possible_duplicates.get(), 0);
        cluster.a.script(ack_sends);
        cluster.set_route(&["a", "b"]);
        let rejected = sends(&cluster.a).len();
        let count = deliver_until(&harness, 20, || sends(&cluster.a).len() > rejected).await;
        let before = sends(&cluster.b).len();
        harness.make_due((0..20).map(|n| harness.store.hold(&send(6, n), "a", past())).collect());
        harness.store.until_completed(count + 20).await;
        assert_eq!(sends(&cluster.b).len(), before);
        harness.assert_idle(count as u64 + 20).await;
    }
}

/// Messages stay parked while the route lists the home broker or no broker. They are delivered once
/// it lists only other brokers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parked_messages_follow_a_moved_topic() {
    for listed in [&["a", "b"][..], &["a"], &[]] {
        let cluster = MovedTopicCluster::new(listed).await;
        let harness =
            cluster.harness(LaneConfig { park_after: Duration::from_millis(30), ..lane_config() });
        harness.make_due((0..10).map(|n| harness.store.hold(&send(1, n), "a", past())).collect());
        harness
            .make_due((10..14).map(|n| harness.store.hold(&sharded(1, n), "a", past())).collect());
        with_timeout("parking", until(|| harness.metrics.dispatch_parked.get() == 14)).await;
        assert!(sends(&cluster.b).is_empty(), "{listed:?}");
        cluster.set_route(&["b"]);
        harness.store.until_completed(14).await;
        assert_eq!(sends(&cluster.b).len(), 14);
        harness.assert_idle(14).await;
    }
}

/// The new broker may accept messages that the home broker rejected for another reason.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_parked_for_other_reasons_also_follow() {
    let cluster = MovedTopicCluster::new(&["a", "b"]).await;
    cluster.a.script(|_| Act::Reply(Reply::code(16).remark("sending message is forbidden")));
    let harness =
        cluster.harness(LaneConfig { park_after: Duration::from_millis(30), ..lane_config() });
    harness.make_due((0..3).map(|n| harness.store.hold(&send(1, n), "a", past())).collect());
    with_timeout("parking", until(|| harness.metrics.dispatch_parked.get() == 3)).await;
    cluster.a.script(|_| Act::Reply(Reply::code(17).remark("topic[Orders] not exist")));
    cluster.set_route(&["b"]);
    harness.make_due(vec![harness.store.hold(&send(1, 3), "a", past())]);
    harness.store.until_completed(4).await;
    assert_eq!(sends(&cluster.b).len(), 4);
    harness.assert_idle(4).await;
}

/// A route also omits brokers that are down, which does not mean that the topic was removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_broker_is_not_treated_as_a_topic_move() {
    let mut cluster = MovedTopicCluster::new(&["b"]).await;
    let harness = cluster.harness(lane_config());
    cluster.a.stop().await;
    harness.make_due((0..10).map(|n| harness.store.hold(&send(1, n), "a", past())).collect());
    with_timeout("retries", until(|| harness.retries("connect") > 20)).await;
    assert!(cluster.name_server.requests_of(105).len() > 1);
    assert!(sends(&cluster.b).is_empty());
    let restarted = ScriptedPeer::broker().await;
    harness.add_broker("a", restarted.address());
    harness.store.until_completed(10).await;
    assert_eq!(sends(&restarted).len(), 10);
    harness.assert_idle(10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parked_messages_are_retried_once_topic_is_accepted() {
    let broker = ScriptedPeer::start(|seen| {
        Act::Reply(match seen.ext("b").as_str() {
            "Shut" => Reply::code(16).remark("the topic[Shut] sending message is forbidden"),
            _ => Reply::stored(0, 0),
        })
    })
    .await;
    let config = LaneConfig { park_after: Duration::from_millis(30), ..lane_config() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let harness = Harness::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), config);
    let hold_forbidden = |queue| harness.store.hold(&send_v2("Shut", queue, "", "x"), "a", past());
    harness.make_due((0..6).map(|n| hold_forbidden(n % 3)).collect());
    with_timeout("parking", until(|| harness.metrics.dispatch_parked.get() == 6)).await;
    broker.script(|_| Act::Reply(Reply::stored(0, 0)));
    // One accepted message in any queue is enough.
    harness.make_due(vec![hold_forbidden(7)]);
    harness.store.until_completed(7).await;
    harness.assert_idle(7).await;
}
