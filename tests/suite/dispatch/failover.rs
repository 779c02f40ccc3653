//! `--failover-after`: messages go to another broker only where allowed, and only after the delay.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use rocketmq_timer_proxy::clock::{Clock, EpochMs, SystemClock};
use rocketmq_timer_proxy::config::failover::FailoverAfter;
use rocketmq_timer_proxy::dispatch::dispatcher::Failover;
use rocketmq_timer_proxy::dispatch::lane::Pace;
use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{Rig, pace};
use super::{bodies, fill, past, send, until};
use crate::support::client::send_v2;
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::{Act, Reply, ScriptedPeer, Seen};
use crate::support::soon;

const MS: Duration = Duration::from_millis(1);

/// Builds a route body from (broker name, write queues, permission).
pub(super) fn route(brokers: &[(&str, i32, i32)]) -> String {
    let data = brokers.iter().map(|(name, ..)| {
        format!(r#"{{"brokerAddrs":{{0:"127.0.0.1:1"}},"brokerName":"{name}","cluster":"c"}}"#)
    });
    let queues = brokers.iter().map(|(name, queues, perm)| {
        format!(r#"{{"brokerName":"{name}","perm":{perm},"writeQueueNums":{queues}}}"#)
    });
    let (data, queues): (Vec<_>, Vec<_>) = (data.collect(), queues.collect());
    format!(r#"{{"brokerDatas":[{}],"queueDatas":[{}]}}"#, data.join(","), queues.join(","))
}

/// A home broker `a` behind a fault relay, a healthy broker `b`, and a name server.
struct Cluster {
    a: ScriptedPeer,
    to_a: FaultRelay,
    b: ScriptedPeer,
    names: ScriptedPeer,
}

impl Cluster {
    async fn new() -> Self {
        let a = ScriptedPeer::broker().await;
        let to_a = FaultRelay::start(a.address()).await;
        let names = ScriptedPeer::name_server(&route(&[("a", 8, 6), ("b", 3, 6)]), "{}").await;
        Self { a, to_a, b: ScriptedPeer::broker().await, names }
    }

    fn rig(&self, after: FailoverAfter) -> Rig {
        let brokers = [("a", self.to_a.address()), ("b", self.b.address())];
        self.rig_of(&brokers, after)
    }

    fn rig_of(&self, brokers: &[(&str, String)], after: FailoverAfter) -> Rig {
        let failover = Failover { after, refresh: 40 * MS };
        let clock = Arc::new(SystemClock::new());
        Rig::start_failing_over(brokers, &self.names, clock, pace(), failover)
    }
}

pub(super) fn sharded(queue: i32, number: usize) -> Command {
    let properties = format!("UNIQ_KEY\u{1}{number}\u{2}__SHARDINGKEY\u{1}k");
    send_v2("Orders", queue, &properties, number.to_string())
}

fn sends(broker: &ScriptedPeer) -> Vec<Seen> {
    broker.requests_of(310)
}

/// Delivers messages for `a` one at a time until `done`. Returns the total number stored, including
/// the `before` earlier ones.
pub(super) async fn one_by_one(rig: &Rig, before: usize, done: impl Fn() -> bool) -> usize {
    let mut count = before;
    soon("deliveries to switch brokers", async {
        while !done() {
            rig.fall_due(vec![rig.shelf.hold(&send(1, count), "a", past())]);
            count += 1;
            rig.shelf.until_completed(count).await;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_broker_takes_the_messages_of_a_dead_one_after_the_time_and_not_before() {
    const AFTER: i64 = 400;
    let cluster = Cluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let rig = cluster.rig(FailoverAfter::all(Duration::from_millis(AFTER.unsigned_abs())));
    let start = now();
    rig.fall_due(fill(&rig.shelf, "a", 200));
    rig.shelf.until_completed(200).await;
    let taken = sends(&cluster.b);
    // No duplicates, and each queue maps to its id modulo the target's queue count.
    assert_eq!(sorted(bodies(&taken)), (0..200).collect::<Vec<_>>());
    for seen in &taken {
        let queue = bodies(std::slice::from_ref(seen))[0].parse::<usize>().unwrap() % 4;
        assert_eq!(seen.ext("e"), (queue % 3).to_string());
    }
    let first = taken.iter().map(|seen| seen.at_ms).min().unwrap();
    assert!(first >= start + AFTER, "{} ms too early", start + AFTER - first);
    assert_eq!(rig.metrics.dispatch_failed_over.get(), 200);
    // Nothing reached the dead broker, so no duplicate is possible.
    assert_eq!(rig.metrics.dispatch_possible_duplicates.get(), 0);
    // A reopened lane does not wait for the failover delay again.
    let start = now();
    rig.fall_due(vec![rig.shelf.hold(&send(1, 200), "a", past())]);
    rig.shelf.until_completed(201).await;
    assert!(now() < start + AFTER, "waited again");
    rig.assert_idle(201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_go_home_again_when_home_is_back() {
    let cluster = Cluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let rig = cluster.rig(FailoverAfter::all(50 * MS));
    rig.fall_due(fill(&rig.shelf, "a", 40));
    rig.shelf.until_completed(40).await;
    assert_eq!(sends(&cluster.b).len(), 40);
    cluster.to_a.set(Fault::Pass).await;
    // A health probe precedes any message.
    cluster.a.until_requests(28, 1).await;
    let home = || !sends(&cluster.a).is_empty();
    let count = one_by_one(&rig, 40, home).await;
    assert_eq!(cluster.a.requests()[0].code(), 28);
    let before = sends(&cluster.b).len();
    rig.fall_due(fill(&rig.shelf, "a", 100));
    rig.shelf.until_completed(count + 100).await;
    assert_eq!(sends(&cluster.b).len(), before, "all messages go to the home broker");
    rig.assert_idle(count as u64 + 100);
}

/// The lane never closes, because one message stays in flight at the failover target.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_lane_goes_home_again_too() {
    let cluster = Cluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    cluster.b.script(|seen| match bodies(std::slice::from_ref(seen))[0].as_str() {
        "0" => Act::Never,
        _ => Act::Reply(Reply::stored(1, 0)),
    });
    let rig = cluster.rig(FailoverAfter::all(50 * MS));
    rig.fall_due(vec![rig.shelf.hold(&send(1, 0), "a", past())]);
    let kept = cluster.b.until_requests(310, 1).await;
    // That is the trial message, so later ones wait for its response.
    rig.fall_due((1..20).map(|n| rig.shelf.hold(&send(1, n), "a", past())).collect());
    cluster.to_a.set(Fault::Pass).await;
    rig.shelf.until_completed(19).await;
    assert_eq!(sorted(bodies(&sends(&cluster.a))), (1..20).collect::<Vec<_>>());
    assert_eq!(cluster.a.requests()[0].code(), 28, "the probe comes first");
    cluster.b.answer(&kept[0], &Reply::stored(1, 0));
    rig.shelf.until_completed(20).await;
    rig.assert_idle(20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordered_lane_waits_for_its_broker() {
    let cluster = Cluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let rig = cluster.rig(FailoverAfter::all(30 * MS));
    let ordered = (0..10).map(|n| rig.shelf.hold(&sharded(1, n), "a", past())).collect();
    rig.fall_due(ordered);
    rig.fall_due((10..20).map(|n| rig.shelf.hold(&send(1, n), "a", past())).collect());
    rig.shelf.until_completed(10).await;
    assert_eq!(sorted(bodies(&sends(&cluster.b))), (10..20).collect::<Vec<_>>());
    let before = rig.retries("connect");
    soon("more retries", until(|| rig.retries("connect") > before + 5)).await;
    assert_eq!(sends(&cluster.b).len(), 10);
    cluster.to_a.set(Fault::Pass).await;
    rig.shelf.until_completed(20).await;
    let expected: Vec<_> = (0..10).map(|n| n.to_string()).collect();
    assert_eq!(bodies(&sends(&cluster.a)), expected);
    assert_eq!(rig.metrics.dispatch_failed_over.get(), 10);
    rig.assert_idle(20);
}

/// Failover can be disabled per topic or globally.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn off_is_never() {
    for (after, other_topics) in [("Orders=off,1s", true), ("off", false)] {
        let cluster = Cluster::new().await;
        cluster.to_a.set(Fault::Refuse).await;
        let rig = cluster.rig(after.parse().unwrap());
        rig.fall_due(fill(&rig.shelf, "a", 20));
        let other = send_v2("Other", 1, "UNIQ_KEY\u{1}x", "other");
        rig.fall_due(vec![rig.shelf.hold(&other, "a", past())]);
        if other_topics {
            rig.shelf.until_completed(1).await;
            assert_eq!(bodies(&sends(&cluster.b)), ["other"]);
        }
        let before = rig.retries("connect");
        soon("more retries", until(|| rig.retries("connect") > before + 40)).await;
        assert_eq!(sends(&cluster.b).len(), usize::from(other_topics));
        cluster.to_a.set(Fault::Pass).await;
        rig.shelf.until_completed(21).await;
        rig.assert_idle(21);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_one_takes_what_another_one_does_not() {
    let cluster = Cluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let to_b = FaultRelay::start(cluster.b.address()).await;
    to_b.set(Fault::Refuse).await;
    let body = route(&[("a", 8, 6), ("b", 3, 6), ("c", 2, 6), ("shut", 9, 4)]);
    cluster.names.script(move |_| Act::Reply(Reply::body(body.clone())));
    let c = ScriptedPeer::broker().await;
    let brokers = [("a", cluster.to_a.address()), ("b", to_b.address()), ("c", c.address())];
    let rig = cluster.rig_of(&brokers, FailoverAfter::all(30 * MS));
    rig.fall_due(fill(&rig.shelf, "a", 80));
    rig.shelf.until_completed(80).await;
    assert_eq!(sorted(bodies(&sends(&c))), (0..80).collect::<Vec<_>>());
    assert_eq!(rig.metrics.dispatch_failed_over.get(), 80);
    rig.assert_idle(80);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lane_goes_elsewhere_when_it_is_time_though_nothing_is_tried() {
    let cluster = Cluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let hour = Duration::from_secs(3_600);
    let brokers = [("a", cluster.to_a.address()), ("b", cluster.b.address())];
    let failover = Failover { after: FailoverAfter::all(100 * MS), refresh: hour };
    let clock = Arc::new(SystemClock::new());
    let pace = Pace { pause: (hour, hour), ..pace() };
    let rig = Rig::start_failing_over(&brokers, &cluster.names, clock, pace, failover);
    let start = now();
    rig.fall_due(fill(&rig.shelf, "a", 40));
    rig.shelf.until_completed(40).await;
    let first = sends(&cluster.b).iter().map(|seen| seen.at_ms).min().unwrap();
    assert!(first >= start + 100, "{} ms", first - start);
    assert_eq!(sorted(bodies(&sends(&cluster.b))), (0..40).collect::<Vec<_>>());
    assert_eq!(cluster.names.requests_of(105).len(), 1, "one route lookup per topic");
    rig.assert_idle(40);
}

/// The failover target has fewer queues than the cached route lists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_that_is_gone_elsewhere() {
    let cluster = Cluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let body = |queues| Act::Reply(Reply::body(route(&[("a", 8, 6), ("b", queues, 6)])));
    cluster.names.script(move |_| body(8));
    cluster.b.script(|seen| {
        Act::Reply(match seen.ext("e").parse() {
            Ok(queue @ ..2) => Reply::stored(queue, 0),
            _ => Reply::code(1).remark("request queueId[3] is illegal, TopicConfig"),
        })
    });
    let rig = cluster.rig(FailoverAfter::all(30 * MS));
    rig.fall_due((0..20).map(|n| rig.shelf.hold(&send(3, n), "a", past())).collect());
    soon("an invalid queue response", until(|| rig.retries("queue") > 0)).await;
    cluster.names.script(move |_| body(2));
    rig.shelf.until_completed(20).await;
    let stored = sends(&cluster.b);
    assert_eq!(stored.iter().filter(|seen| seen.ext("e") == "1").count(), 20);
    assert!(stored.iter().all(|seen| matches!(seen.ext("e").as_str(), "1" | "3")));
    rig.assert_idle(20);
}

// === Possible duplicates ===

/// The home broker may have stored a message that it never confirmed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_home_did_not_answer_is_counted() {
    let cluster = Cluster::new().await;
    cluster.a.script(|_| Act::Never);
    let rig = cluster.rig(FailoverAfter::all(50 * MS));
    rig.fall_due((0..3).map(|n| rig.shelf.hold(&send(1, n), "a", past())).collect());
    cluster.a.until_requests(310, 3).await;
    // Close the connection and refuse new ones, so that later messages never reach the broker.
    cluster.to_a.set(Fault::Refuse).await;
    soon("the disconnect", until(|| rig.retries("closed") == 3)).await;
    rig.fall_due((3..5).map(|n| rig.shelf.hold(&send(1, n), "a", past())).collect());
    rig.shelf.until_completed(5).await;
    assert_eq!(sorted(bodies(&sends(&cluster.b))), [0, 1, 2, 3, 4]);
    assert_eq!(rig.metrics.dispatch_possible_duplicates.get(), 3);
    assert_eq!(rig.metrics.dispatch_failed_over.get(), 5);
    rig.assert_idle(5);
}

/// An error response proves that the message was not stored. The home broker still responds to
/// probes, so it gets occasional trial messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_home_refused_clearly_is_no_duplicate() {
    let cluster = Cluster::new().await;
    cluster.a.script(|seen| {
        Act::Reply(match seen.code() {
            310 => Reply::code(14).remark("service not available now, maybe disk full"),
            _ => Reply::code(0),
        })
    });
    let rig = cluster.rig(FailoverAfter::all(50 * MS));
    rig.fall_due(fill(&rig.shelf, "a", 100));
    rig.shelf.until_completed(100).await;
    assert_eq!(sorted(bodies(&sends(&cluster.b))), (0..100).collect::<Vec<_>>());
    assert_eq!(rig.metrics.dispatch_possible_duplicates.get(), 0);
    assert_eq!(rig.metrics.dispatch_failed_over.get(), 100);
    assert_eq!(rig.retries("timeout") + rig.retries("closed"), 0);
    rig.assert_idle(100);
}

// === Write permission ===

/// Scripts the name server so that the test can change the permission of `a`.
fn with_permission(names: &ScriptedPeer) -> Arc<AtomicI32> {
    let perm = Arc::new(AtomicI32::new(6));
    let now = Arc::clone(&perm);
    names.script(move |_| {
        let body = route(&[("a", 8, now.load(Ordering::SeqCst)), ("b", 3, 6)]);
        Act::Reply(Reply::body(body))
    });
    perm
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_write_permission_messages_that_may_go_elsewhere_do_so_at_once() {
    let cluster = Cluster::new().await;
    let perm = with_permission(&cluster.names);
    let rig = cluster.rig(FailoverAfter::all(Duration::from_secs(3_600)));
    rig.fall_due(fill(&rig.shelf, "a", 4));
    rig.shelf.until_completed(4).await;
    assert_eq!(sends(&cluster.b).len(), 0);
    perm.store(4, Ordering::SeqCst);
    let count = one_by_one(&rig, 4, || !sends(&cluster.b).is_empty()).await;
    let before = sends(&cluster.a).len();
    rig.fall_due((0..50).map(|n| rig.shelf.hold(&send(1, n), "a", past())).collect());
    rig.shelf.until_completed(count + 50).await;
    assert_eq!(sends(&cluster.a).len(), before);
    assert_eq!(rig.metrics.dispatch_unwritable.get(), 0, "no lane is blocked");
    perm.store(6, Ordering::SeqCst);
    let count = one_by_one(&rig, count + 50, || sends(&cluster.a).len() > before).await;
    assert_eq!(rig.metrics.dispatch_possible_duplicates.get(), 0);
    rig.assert_idle(count as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_write_permission_the_others_wait_and_raise_an_alarm() {
    for (after, send) in [
        (FailoverAfter::default(), send as fn(i32, usize) -> Command),
        (FailoverAfter::all(30 * MS), sharded),
    ] {
        let cluster = Cluster::new().await;
        let perm = with_permission(&cluster.names);
        let rig = cluster.rig(after);
        rig.fall_due((0..5).map(|n| rig.shelf.hold(&send(1, n), "a", past())).collect());
        rig.shelf.until_completed(5).await;
        perm.store(4, Ordering::SeqCst);
        let mut count = 5;
        let alarm = || rig.metrics.dispatch_unwritable.get() > 0;
        // Messages do not wait for route lookups, so they go home until the new route arrives.
        soon("the unwritable gauge to rise", async {
            while !alarm() {
                rig.fall_due(vec![rig.shelf.hold(&send(1, count), "a", past())]);
                count += 1;
                let done = rig.shelf.until_completed(count);
                tokio::select! {
                    () = done => {}
                    () = until(alarm) => {}
                }
            }
        })
        .await;
        // The last response may empty the lane, which clears the gauge.
        soon("responses", until(|| rig.metrics.dispatch_in_flight.get() == 0)).await;
        let before = sends(&cluster.a).len();
        rig.fall_due((0..10).map(|n| rig.shelf.hold(&send(1, count + n), "a", past())).collect());
        let asked = cluster.names.requests_of(105).len();
        cluster.names.until_requests(105, asked + 3).await;
        assert_eq!((sends(&cluster.a).len(), sends(&cluster.b).len()), (before, 0));
        assert_eq!(rig.metrics.dispatch_unwritable.get(), 1);
        perm.store(6, Ordering::SeqCst);
        rig.shelf.until_completed(count + 10).await;
        assert_eq!(sends(&cluster.a).len(), count + 10);
        soon("the gauge to clear", until(|| rig.metrics.dispatch_unwritable.get() == 0)).await;
        assert_eq!(sends(&cluster.b).len(), 0);
        rig.assert_idle(count as u64 + 10);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_is_probed_without_the_backoff_of_the_old_one() {
    const HOUR: Duration = Duration::from_secs(3600);
    let cluster = Cluster::new().await;
    cluster.to_a.set(Fault::Refuse).await;
    let brokers = [("a", cluster.to_a.address()), ("b", cluster.b.address())];
    let failover = Failover::new(FailoverAfter::all(MS));
    let (clock, pace) = (Arc::new(SystemClock::new()), Pace { pause: (HOUR, HOUR), ..pace() });
    let rig = Rig::start_failing_over(&brokers, &cluster.names, clock, pace, failover);
    let count = one_by_one(&rig, 0, || !sends(&cluster.b).is_empty()).await;
    rig.meet("a", cluster.a.address());
    one_by_one(&rig, count, || !sends(&cluster.a).is_empty()).await;
}
