//! `--failover-after`: messages go to another broker only where allowed, and only after the delay.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use rocketmq_timer_proxy::clock::{Clock, EpochMs, SystemClock};
use rocketmq_timer_proxy::config::failover::FailoverAfter;
use rocketmq_timer_proxy::dispatch::dispatcher::Failover;
use rocketmq_timer_proxy::dispatch::lane::LaneConfig;
use rocketmq_timer_proxy::remoting::command::Command;
use tokio::time::Instant;

use super::harness::{Harness, RuntimeClock, lane_config};
use super::{bodies, fill, past, send, until};
use crate::support::client::send_v2;
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer, without_acl};
use crate::support::route::Routes;
use crate::support::with_timeout;

const MS: Duration = Duration::from_millis(1);

/// Builds a route body from (broker name, write queues, permission).
pub(super) fn route(brokers: &[(&str, i32, i32)]) -> String {
    let masters: Vec<_> = brokers.iter().map(|&(name, ..)| (name, 0, "127.0.0.1:1")).collect();
    let mut routes = Routes::new(&masters).in_cluster("c");
    for &(name, queues, permission) in brokers {
        routes = routes.with_queues(name, queues, permission);
    }
    routes.route_body()
}

/// A home broker `a` behind a fault relay, a healthy broker `b`, and a name server.
struct FailoverCluster {
    a: ScriptedPeer,
    to_a: FaultRelay,
    b: ScriptedPeer,
    name_server: ScriptedPeer,
}

impl FailoverCluster {
    async fn new() -> Self {
        let a = ScriptedPeer::broker().await;
        let to_a = FaultRelay::start(a.address()).await;
        let name_server =
            ScriptedPeer::name_server(&route(&[("a", 8, 6), ("b", 3, 6)]), "{}").await;
        Self { a, to_a, b: ScriptedPeer::broker().await, name_server }
    }

    fn harness(&self, after: FailoverAfter) -> Harness {
        let brokers = [("a", self.to_a.address()), ("b", self.b.address())];
        self.harness_with(&brokers, after)
    }

    fn harness_with(&self, brokers: &[(&str, String)], after: FailoverAfter) -> Harness {
        let failover = Failover { after, refresh: 40 * MS };
        let clock = Arc::new(RuntimeClock::new());
        Harness::start_with_failover(brokers, &self.name_server, clock, lane_config(), failover)
    }
}

pub(super) fn sharded(queue: i32, number: usize) -> Command {
    let properties = format!("UNIQ_KEY\u{1}{number}\u{2}__SHARDINGKEY\u{1}k");
    send_v2("Orders", queue, &properties, number.to_string())
}

fn sends(broker: &ScriptedPeer) -> Vec<ReceivedRequest> {
    broker.requests_of(310)
}

/// Delivers messages for `a` one at a time until `done`. Returns the total number stored, including
/// the `before` earlier ones.
pub(super) async fn deliver_until(
    harness: &Harness,
    before: usize,
    done: impl Fn() -> bool,
) -> usize {
    let mut count = before;
    with_timeout("deliveries to switch brokers", async {
        while !done() {
            harness.make_due(vec![harness.store.hold(&send(1, count), "a", past())]);
            count += 1;
            harness.store.until_completed(count).await;
        }
    })
    .await;
    count
}

fn now() -> EpochMs {
    SystemClock::new().wall_ms()
}

fn sorted(mut bodies: Vec<String>) -> Vec<usize> {
    let mut numbers: Vec<_> = bodies.drain(..).map(|body| body.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

#[tokio::test(start_paused = true)]
async fn fails_over_only_after_the_delay() {
    const AFTER: Duration = Duration::from_millis(400);
    let cluster = FailoverCluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let harness = cluster.harness(FailoverAfter::all(AFTER));
    let start = Instant::now();
    harness.make_due(fill(&harness.store, "a", 200));
    cluster.b.until_requests(310, 1).await;
    assert!(start.elapsed() >= AFTER, "failed over after {:?}", start.elapsed());
    harness.store.until_completed(200).await;
    let received = sends(&cluster.b);
    // No duplicates, and each queue maps to its id modulo the target's queue count.
    assert_eq!(sorted(bodies(&received)), (0..200).collect::<Vec<_>>());
    for seen in &received {
        let queue = bodies(std::slice::from_ref(seen))[0].parse::<usize>().unwrap() % 4;
        assert_eq!(seen.ext("e"), (queue % 3).to_string());
    }
    assert_eq!(harness.metrics.dispatch_failed_over.get(), 200);
    // Nothing reached the dead broker, so no duplicate is possible.
    assert_eq!(harness.metrics.dispatch_possible_duplicates.get(), 0);
    // A reopened lane does not wait for the failover delay again.
    let start = Instant::now();
    harness.make_due(vec![harness.store.hold(&send(1, 200), "a", past())]);
    harness.store.until_completed(201).await;
    assert!(start.elapsed() < AFTER, "waited again");
    harness.assert_idle(201).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fails_back_when_home_broker_recovers() {
    let cluster = FailoverCluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let harness = cluster.harness(FailoverAfter::all(50 * MS));
    harness.make_due(fill(&harness.store, "a", 40));
    harness.store.until_completed(40).await;
    assert_eq!(sends(&cluster.b).len(), 40);
    cluster.to_a.set(Fault::Pass).await;
    // A health probe precedes any message.
    cluster.a.until_requests(28, 1).await;
    let home = || !sends(&cluster.a).is_empty();
    let count = deliver_until(&harness, 40, home).await;
    assert_eq!(cluster.a.requests()[0].code(), 28, "the probe comes first");
    let before = sends(&cluster.b).len();
    harness.make_due(fill(&harness.store, "a", 100));
    harness.store.until_completed(count + 100).await;
    assert_eq!(sends(&cluster.b).len(), before, "all messages go to the home broker");
    harness.assert_idle(count as u64 + 100).await;
}

/// The lane never closes, because one message stays in flight at the failover target.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_with_message_in_flight_also_fails_back() {
    let cluster = FailoverCluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    cluster.b.script(without_acl(|seen| match bodies(std::slice::from_ref(seen))[0].as_str() {
        "0" => Act::Never,
        _ => Act::Reply(Reply::stored(1, 0)),
    }));
    let harness = cluster.harness(FailoverAfter::all(50 * MS));
    harness.make_due(vec![harness.store.hold(&send(1, 0), "a", past())]);
    let pending = cluster.b.until_requests(310, 1).await;
    // That is the trial message, so later ones wait for its response.
    harness.make_due((1..20).map(|n| harness.store.hold(&send(1, n), "a", past())).collect());
    cluster.to_a.set(Fault::Pass).await;
    harness.store.until_completed(19).await;
    assert_eq!(sorted(bodies(&sends(&cluster.a))), (1..20).collect::<Vec<_>>());
    assert_eq!(cluster.a.requests()[0].code(), 28, "the probe comes first");
    cluster.b.respond(&pending[0], &Reply::stored(1, 0));
    harness.store.until_completed(20).await;
    harness.assert_idle(20).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordered_lane_waits_for_its_broker() {
    let cluster = FailoverCluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let harness = cluster.harness(FailoverAfter::all(30 * MS));
    let ordered = (0..10).map(|n| harness.store.hold(&sharded(1, n), "a", past())).collect();
    harness.make_due(ordered);
    harness.make_due((10..20).map(|n| harness.store.hold(&send(1, n), "a", past())).collect());
    harness.store.until_completed(10).await;
    assert_eq!(sorted(bodies(&sends(&cluster.b))), (10..20).collect::<Vec<_>>());
    let before = harness.retries("connect");
    with_timeout("more retries", until(|| harness.retries("connect") > before + 5)).await;
    assert_eq!(sends(&cluster.b).len(), 10);
    cluster.to_a.set(Fault::Pass).await;
    harness.store.until_completed(20).await;
    let expected: Vec<_> = (0..10).map(|n| n.to_string()).collect();
    assert_eq!(bodies(&sends(&cluster.a)), expected);
    assert_eq!(harness.metrics.dispatch_failed_over.get(), 10);
    harness.assert_idle(20).await;
}

/// Failover can be disabled per topic or globally.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disabled_failover_never_switches_brokers() {
    for (after, other_topics) in [("Orders=off,1s", true), ("off", false)] {
        let cluster = FailoverCluster::new().await;
        cluster.to_a.set(Fault::Refuse).await;
        let harness = cluster.harness(after.parse().unwrap());
        harness.make_due(fill(&harness.store, "a", 20));
        let other = send_v2("Other", 1, "UNIQ_KEY\u{1}x", "other");
        harness.make_due(vec![harness.store.hold(&other, "a", past())]);
        if other_topics {
            harness.store.until_completed(1).await;
            assert_eq!(bodies(&sends(&cluster.b)), ["other"]);
        }
        let before = harness.retries("connect");
        with_timeout("more retries", until(|| harness.retries("connect") > before + 40)).await;
        assert_eq!(sends(&cluster.b).len(), usize::from(other_topics));
        cluster.to_a.set(Fault::Pass).await;
        harness.store.until_completed(21).await;
        harness.assert_idle(21).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_target_is_replaced_by_the_next() {
    let cluster = FailoverCluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let to_b = FaultRelay::start(cluster.b.address()).await;
    to_b.set(Fault::Refuse).await;
    let body = route(&[("a", 8, 6), ("b", 3, 6), ("c", 2, 6), ("shut", 9, 4)]);
    cluster.name_server.script(move |_| Act::Reply(Reply::body(body.clone())));
    let c = ScriptedPeer::broker().await;
    let brokers = [("a", cluster.to_a.address()), ("b", to_b.address()), ("c", c.address())];
    let harness = cluster.harness_with(&brokers, FailoverAfter::all(30 * MS));
    harness.make_due(fill(&harness.store, "a", 80));
    harness.store.until_completed(80).await;
    assert_eq!(sorted(bodies(&sends(&c))), (0..80).collect::<Vec<_>>());
    assert_eq!(harness.metrics.dispatch_failed_over.get(), 80);
    harness.assert_idle(80).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fails_over_at_deadline_even_during_backoff() {
    let cluster = FailoverCluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let hour = Duration::from_secs(3_600);
    let brokers = [("a", cluster.to_a.address()), ("b", cluster.b.address())];
    let failover = Failover { after: FailoverAfter::all(100 * MS), refresh: hour };
    let clock = Arc::new(SystemClock::new());
    let config = LaneConfig { pause: (hour, hour), ..lane_config() };
    let harness =
        Harness::start_with_failover(&brokers, &cluster.name_server, clock, config, failover);
    let start = now();
    harness.make_due(fill(&harness.store, "a", 40));
    harness.store.until_completed(40).await;
    let first = sends(&cluster.b).iter().map(|seen| seen.at_ms).min().unwrap();
    assert!(first >= start + 100, "{} ms", first - start);
    assert_eq!(sorted(bodies(&sends(&cluster.b))), (0..40).collect::<Vec<_>>());
    assert_eq!(cluster.name_server.requests_of(105).len(), 1, "one route lookup per topic");
    harness.assert_idle(40).await;
}

/// The failover target has fewer queues than the cached route lists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remaps_queue_missing_on_failover_target() {
    let cluster = FailoverCluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let body = |queues| Act::Reply(Reply::body(route(&[("a", 8, 6), ("b", queues, 6)])));
    cluster.name_server.script(move |_| body(8));
    cluster.b.script(|seen| {
        Act::Reply(match seen.ext("e").parse() {
            Ok(queue @ ..2) => Reply::stored(queue, 0),
            _ => Reply::code(1).remark("request queueId[3] is illegal, TopicConfig"),
        })
    });
    let harness = cluster.harness(FailoverAfter::all(30 * MS));
    harness.make_due((0..20).map(|n| harness.store.hold(&send(3, n), "a", past())).collect());
    with_timeout("an invalid queue response", until(|| harness.retries("queue") > 0)).await;
    cluster.name_server.script(move |_| body(2));
    harness.store.until_completed(20).await;
    let stored = sends(&cluster.b);
    assert_eq!(stored.iter().filter(|seen| seen.ext("e") == "1").count(), 20);
    assert!(stored.iter().all(|seen| matches!(seen.ext("e").as_str(), "1" | "3")));
    harness.assert_idle(20).await;
}

// === Possible duplicates ===

/// The home broker may have stored a message that it never confirmed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unconfirmed_send_counts_as_possible_duplicate() {
    let cluster = FailoverCluster::new().await;
    cluster.a.script(without_acl(|_| Act::Never));
    let harness = cluster.harness(FailoverAfter::all(50 * MS));
    harness.make_due((0..3).map(|n| harness.store.hold(&send(1, n), "a", past())).collect());
    cluster.a.until_requests(310, 3).await;
    // Close the connection and refuse new ones, so that later messages never reach the broker.
    cluster.to_a.set(Fault::Refuse).await;
    with_timeout("the disconnect", until(|| harness.retries("closed") == 3)).await;
    harness.make_due((3..5).map(|n| harness.store.hold(&send(1, n), "a", past())).collect());
    harness.store.until_completed(5).await;
    assert_eq!(sorted(bodies(&sends(&cluster.b))), [0, 1, 2, 3, 4]);
    assert_eq!(harness.metrics.dispatch_possible_duplicates.get(), 3);
    assert_eq!(harness.metrics.dispatch_failed_over.get(), 5);
    harness.assert_idle(5).await;
}

/// An error response proves that the message was not stored. The home broker still responds to
/// probes, so it gets occasional trial messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_response_is_not_a_possible_duplicate() {
    let cluster = FailoverCluster::new().await;
    cluster.a.script(|seen| {
        Act::Reply(match seen.code() {
            310 => Reply::code(14).remark("service not available now, maybe disk full"),
            _ => Reply::code(0),
        })
    });
    let harness = cluster.harness(FailoverAfter::all(50 * MS));
    harness.make_due(fill(&harness.store, "a", 100));
    harness.store.until_completed(100).await;
    assert_eq!(sorted(bodies(&sends(&cluster.b))), (0..100).collect::<Vec<_>>());
    assert_eq!(harness.metrics.dispatch_possible_duplicates.get(), 0);
    assert_eq!(harness.metrics.dispatch_failed_over.get(), 100);
    assert_eq!(harness.retries("timeout") + harness.retries("closed"), 0);
    harness.assert_idle(100).await;
}

// === Write permission ===

/// Scripts the name server so that the test can change the permission of `a`.
fn with_permission(name_server: &ScriptedPeer) -> Arc<AtomicI32> {
    let perm = Arc::new(AtomicI32::new(6));
    let now = Arc::clone(&perm);
    name_server.script(move |_| {
        let body = route(&[("a", 8, now.load(Ordering::SeqCst)), ("b", 3, 6)]);
        Act::Reply(Reply::body(body))
    });
    perm
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unwritable_home_fails_over_immediately() {
    let cluster = FailoverCluster::new().await;
    let perm = with_permission(&cluster.name_server);
    let harness = cluster.harness(FailoverAfter::all(Duration::from_secs(3_600)));
    harness.make_due(fill(&harness.store, "a", 4));
    harness.store.until_completed(4).await;
    assert_eq!(sends(&cluster.b).len(), 0);
    perm.store(4, Ordering::SeqCst);
    let count = deliver_until(&harness, 4, || !sends(&cluster.b).is_empty()).await;
    let before = sends(&cluster.a).len();
    harness.make_due((0..50).map(|n| harness.store.hold(&send(1, n), "a", past())).collect());
    harness.store.until_completed(count + 50).await;
    assert_eq!(sends(&cluster.a).len(), before);
    assert_eq!(harness.metrics.dispatch_unwritable.get(), 0, "no lane is blocked");
    perm.store(6, Ordering::SeqCst);
    let count = deliver_until(&harness, count + 50, || sends(&cluster.a).len() > before).await;
    assert_eq!(harness.metrics.dispatch_possible_duplicates.get(), 0);
    harness.assert_idle(count as u64).await;
}

/// `brokerPermission=4` and `wipeWritePerm` only change the route.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drained_home_without_failover_gets_its_messages() {
    for (after, send) in [
        (FailoverAfter::default(), send as fn(i32, usize) -> Command),
        (FailoverAfter::all(30 * MS), sharded),
    ] {
        let cluster = FailoverCluster::new().await;
        with_permission(&cluster.name_server).store(4, Ordering::SeqCst);
        let harness = cluster.harness(after);
        // Messages do not wait for route lookups, so continue until several have finished.
        let mut count = 0;
        while cluster.name_server.requests_of(105).len() < 4 {
            harness.make_due(vec![harness.store.hold(&send(1, count), "a", past())]);
            count += 1;
            harness.store.until_completed(count).await;
        }
        assert_eq!((sends(&cluster.a).len(), sends(&cluster.b).len()), (count, 0));
        assert_eq!(harness.metrics.dispatch_unwritable.get(), 0);
        harness.assert_idle(count as u64).await;
    }
}

/// A drained broker rejects the messages of a topic with `order=true`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn home_that_enforces_its_permission_blocks_the_lane_and_alerts() {
    let cluster = FailoverCluster::new().await;
    let perm = with_permission(&cluster.name_server);
    perm.store(4, Ordering::SeqCst);
    cluster.a.script(|_| Act::Reply(Reply::code(16).remark("sending message is forbidden")));
    let harness = cluster.harness(FailoverAfter::all(30 * MS));
    harness.make_due((0..10).map(|n| harness.store.hold(&sharded(1, n), "a", past())).collect());
    let unwritable = &harness.metrics.dispatch_unwritable;
    with_timeout("the unwritable gauge to rise", until(|| unwritable.get() == 1)).await;
    let attempts = sends(&cluster.a).len();
    let lookups = cluster.name_server.requests_of(105).len();
    cluster.a.until_requests(310, attempts + 3).await;
    assert!(cluster.name_server.requests_of(105).len() >= lookups + 2, "one trial per lookup");
    assert!(bodies(&sends(&cluster.a)).iter().all(|body| body == "0"));

    cluster.a.script(|_| Act::Reply(Reply::stored(1, 0)));
    harness.store.until_completed(10).await;
    let mut sent = bodies(&sends(&cluster.a));
    sent.dedup();
    assert_eq!(sent, Vec::from_iter((0..10).map(|n| n.to_string())));
    assert_eq!((sends(&cluster.b).len(), unwritable.get()), (0, 0));
    harness.assert_idle(10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_is_probed_without_the_backoff_of_the_old_one() {
    const HOUR: Duration = Duration::from_secs(3600);
    let cluster = FailoverCluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let brokers = [("a", cluster.to_a.address()), ("b", cluster.b.address())];
    let failover = Failover::new(FailoverAfter::all(MS));
    let (clock, config) =
        (Arc::new(SystemClock::new()), LaneConfig { pause: (HOUR, HOUR), ..lane_config() });
    let harness =
        Harness::start_with_failover(&brokers, &cluster.name_server, clock, config, failover);
    let count = deliver_until(&harness, 0, || !sends(&cluster.b).is_empty()).await;
    harness.add_broker("a", cluster.a.address());
    deliver_until(&harness, count, || !sends(&cluster.a).is_empty()).await;
}
