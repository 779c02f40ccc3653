//! Topics that were removed from their home broker but still exist on other brokers.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::config::failover::FailoverAfter;
use rocketmq_timer_proxy::dispatch::dispatcher::Failover;
use rocketmq_timer_proxy::dispatch::lane::Pace;
use rocketmq_timer_proxy::remoting::command::Command;

use super::failover::{one_by_one, route, sharded};
use super::harness::{Rig, pace};
use super::{bodies, past, send, until};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, Seen, stores};
use crate::support::soon;

const HOUR: Duration = Duration::from_secs(3_600);

/// A home broker `a` without the topic, a broker `b`, and a name server.
struct Cluster {
    a: ScriptedPeer,
    b: ScriptedPeer,
    names: ScriptedPeer,
}

impl Cluster {
    async fn new(brokers: &[&str]) -> Self {
        let a = ScriptedPeer::start(|seen| match seen.code() {
            310 => Act::Reply(Reply::code(17).remark("topic[Orders] not exist, apply first")),
            _ => stores(seen),
        })
        .await;
        let (b, names) = (ScriptedPeer::broker().await, ScriptedPeer::broker().await);
        let cluster = Self { a, b, names };
        cluster.route_names(brokers);
        cluster
    }

    fn route_names(&self, brokers: &[&str]) {
        let body = route(&brokers.iter().map(|name| (*name, 4, 6)).collect::<Vec<_>>());
        self.names.script(move |_| Act::Reply(Reply::body(body.clone())));
    }

    fn rig(&self, pace: Pace) -> Rig {
        let failover =
            Failover { after: FailoverAfter::default(), refresh: Duration::from_millis(40) };
        let brokers = [("a", self.a.address()), ("b", self.b.address())];
        let clock = Arc::new(SystemClock::new());
        Rig::start_failing_over(&brokers, &self.names, clock, pace, failover)
    }
}

fn sends(broker: &ScriptedPeer) -> Vec<Seen> {
    broker.requests_of(310)
}

/// Needs no `--failover-after` and does not wait for the retry delay. Each queue maps to one queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_go_where_their_topic_is_and_home_when_it_is_there_again() {
    for send in [send as fn(i32, usize) -> Command, sharded] {
        let cluster = Cluster::new(&["b"]).await;
        let rig = cluster.rig(Pace { slow: (HOUR, HOUR), ..pace() });
        rig.fall_due((0..20).map(|n| rig.shelf.hold(&send(6, n), "a", past())).collect());
        rig.shelf.until_completed(20).await;
        let taken = sends(&cluster.b);
        let expected: Vec<_> = (0..20).map(|n| n.to_string()).collect();
        assert_eq!(bodies(&taken), expected);
        assert!(taken.iter().all(|seen| seen.ext("e") == "2"));
        assert_eq!(rig.metrics.dispatch_failed_over.get(), 20);
        assert_eq!(rig.metrics.dispatch_possible_duplicates.get(), 0);
        cluster.a.script(stores);
        cluster.route_names(&["a", "b"]);
        let refused = sends(&cluster.a).len();
        let count = one_by_one(&rig, 20, || sends(&cluster.a).len() > refused).await;
        let before = sends(&cluster.b).len();
        rig.fall_due((0..20).map(|n| rig.shelf.hold(&send(6, n), "a", past())).collect());
        rig.shelf.until_completed(count + 20).await;
        assert_eq!(sends(&cluster.b).len(), before);
        rig.assert_idle(count as u64 + 20);
    }
}

/// Messages stay parked while the route lists the home broker or no broker. They are delivered once
/// it lists only other brokers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parked_messages_go_too() {
    for named in [&["a", "b"][..], &["a"], &[]] {
        let cluster = Cluster::new(named).await;
        let rig = cluster.rig(Pace { park_after: Duration::from_millis(30), ..pace() });
        rig.fall_due((0..10).map(|n| rig.shelf.hold(&send(1, n), "a", past())).collect());
        rig.fall_due((10..14).map(|n| rig.shelf.hold(&sharded(1, n), "a", past())).collect());
        soon("parking", until(|| rig.metrics.dispatch_parked.get() == 14)).await;
        assert!(sends(&cluster.b).is_empty(), "{named:?}");
        cluster.route_names(&["b"]);
        rig.shelf.until_completed(14).await;
        assert_eq!(sends(&cluster.b).len(), 14);
        rig.assert_idle(14);
    }
}

/// The new broker may accept messages that the home broker rejected for another reason.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_parked_before_the_topic_went_goes_too() {
    let cluster = Cluster::new(&["a", "b"]).await;
    cluster.a.script(|_| Act::Reply(Reply::code(16).remark("sending message is forbidden")));
    let rig = cluster.rig(Pace { park_after: Duration::from_millis(30), ..pace() });
    rig.fall_due((0..3).map(|n| rig.shelf.hold(&send(1, n), "a", past())).collect());
    soon("parking", until(|| rig.metrics.dispatch_parked.get() == 3)).await;
    cluster.a.script(|_| Act::Reply(Reply::code(17).remark("topic[Orders] not exist")));
    cluster.route_names(&["b"]);
    rig.fall_due(vec![rig.shelf.hold(&send(1, 3), "a", past())]);
    rig.shelf.until_completed(4).await;
    assert_eq!(sends(&cluster.b).len(), 4);
    rig.assert_idle(4);
}

/// A route also omits brokers that are down, which does not mean that the topic was removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_broker_keeps_what_is_its_own() {
    let mut cluster = Cluster::new(&["b"]).await;
    let rig = cluster.rig(pace());
    cluster.a.stop().await;
    rig.fall_due((0..10).map(|n| rig.shelf.hold(&send(1, n), "a", past())).collect());
    soon("retries", until(|| rig.retries("connect") > 20)).await;
    assert!(cluster.names.requests_of(105).len() > 1);
    assert!(sends(&cluster.b).is_empty());
    let back = ScriptedPeer::broker().await;
    rig.meet("a", back.address());
    rig.shelf.until_completed(10).await;
    assert_eq!(sends(&back).len(), 10);
    rig.assert_idle(10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_parked_for_its_topics_sake_comes_when_the_topic_is_taken_again() {
    let broker = ScriptedPeer::start(|seen| {
        Act::Reply(match seen.ext("b").as_str() {
            "Shut" => Reply::code(16).remark("the topic[Shut] sending message is forbidden"),
            _ => Reply::stored(0, 0),
        })
    })
    .await;
    let pace = Pace { park_after: Duration::from_millis(30), ..pace() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let rig = Rig::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), pace);
    let shut = |queue| rig.shelf.hold(&send_v2("Shut", queue, "", "x"), "a", past());
    rig.fall_due((0..6).map(|n| shut(n % 3)).collect());
    soon("parking", until(|| rig.metrics.dispatch_parked.get() == 6)).await;
    broker.script(|_| Act::Reply(Reply::stored(0, 0)));
    // One accepted message in any queue is enough.
    rig.fall_due(vec![shut(7)]);
    rig.shelf.until_completed(7).await;
    rig.assert_idle(7);
}
