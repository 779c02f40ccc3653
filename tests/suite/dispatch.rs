//! Due messages reach their brokers unchanged, despite broker failures.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed step fails the test")]

mod batching;
mod busy;
mod dledger;
mod election;
mod failover;
mod fake_store;
mod harness;
mod levels;
mod mixed_bursts;
mod moved_topics;
mod ordered;
mod queues;
mod round_trip;
mod single_in_flight;
mod spilled_lanes;
mod static_topics;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rocketmq_timer_proxy::clock::{Clock, EpochMs, ManualClock, SystemClock};
use rocketmq_timer_proxy::dispatch::dispatcher::DispatchError;
use rocketmq_timer_proxy::dispatch::lane::{LaneConfig, Parked};
use rocketmq_timer_proxy::metrics::count;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::shutdown::Stage;
use rocketmq_timer_proxy::store::{Due, ReadError};

use self::fake_store::FakeStore;
use self::harness::{Harness, lane_config};
use crate::support::client::send_v2;
use crate::support::fault::{BlackHole, Fault, FaultRelay};
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer, without_acl};
use crate::support::with_timeout;

fn send(queue: i32, number: usize) -> Command {
    let properties = format!("UNIQ_KEY\u{1}{number}\u{2}DELAY\u{1}3");
    send_v2("Orders", queue, &properties, number.to_string())
}

fn past() -> EpochMs {
    SystemClock::new().wall_ms() - 5
}

/// Holds `count` messages across four queues, with ascending due times.
fn fill(store: &FakeStore, broker: &str, count: usize) -> Vec<Due> {
    let first = past() - i64::try_from(count).unwrap();
    (0..count)
        .map(|number| {
            let queue = i32::try_from(number % 4).unwrap();
            let due_ms = first + i64::try_from(number).unwrap();
            store.hold(&send(queue, number), broker, due_ms)
        })
        .collect()
}

fn bodies(requests: &[ReceivedRequest]) -> Vec<String> {
    let bodies = requests.iter().flat_map(ReceivedRequest::bodies);
    bodies.map(|body| String::from_utf8(body.to_vec()).unwrap()).collect()
}

// === Broker failures ===

/// A failed delivery is retried regardless of what happens to adjacent messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_messages_arrive_despite_periodic_failures() {
    const COUNT: usize = 2_000;
    let sends = Arc::new(Mutex::new((0, [0u64; 3], HashSet::new())));
    let broker = ScriptedPeer::start({
        let sends = Arc::clone(&sends);
        move |seen| {
            if seen.request.header.code != 310 {
                return Act::Reply(Reply::code(0));
            }
            let (send_count, failed, stored) = &mut *sends.lock().unwrap();
            *send_count += 1;
            let faults_are_over = *send_count > 4 * COUNT;
            let mut fail = |which: usize, act| {
                failed[which] += 1;
                act
            };
            match *send_count {
                _ if faults_are_over => {}
                n if n % 13 == 0 => return fail(2, Act::Close),
                n if n % 11 == 0 => {
                    return fail(1, Act::Reply(Reply::code(2).remark("[OVERLOAD]")));
                }
                n if n % 7 == 0 => return fail(0, Act::Reply(Reply::code(1).remark("?"))),
                _ => {}
            }
            stored.insert(seen.request.body.clone());
            Act::Reply(Reply::stored(0, 0))
        }
    })
    .await;
    let harness = Harness::start(&[("a", broker.address())]).await;
    harness.make_due(fill(&harness.store, "a", COUNT));
    harness.store.until_completed(COUNT).await;
    harness.assert_idle(u64::try_from(COUNT).unwrap()).await;
    let (_, [rejected, busy, _], stored) = &*sends.lock().unwrap();
    assert_eq!(stored.len(), COUNT);
    // A disconnect can lose responses, so the broker's counts are upper bounds.
    let counted = [harness.retries("refused"), harness.retries("busy")];
    assert!(counted[0] > 0 && counted[0] <= *rejected, "{counted:?}");
    assert!(counted[1] > 0 && counted[1] <= *busy, "{counted:?}");
    assert!(harness.retries("closed") > 0);
}

/// Without disconnects every response arrives, so the metrics are exact.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_metrics_count_every_failed_send() {
    const COUNT: usize = 1_000;
    let sends = Arc::new(Mutex::new((0, [0u64; 2])));
    let broker = ScriptedPeer::start(without_acl({
        let sends = Arc::clone(&sends);
        move |_| {
            let (send_count, failed) = &mut *sends.lock().unwrap();
            *send_count += 1;
            if *send_count % 11 == 0 {
                failed[1] += 1;
                return Act::Reply(Reply::code(2));
            }
            if *send_count % 7 == 0 {
                failed[0] += 1;
                return Act::Reply(Reply::code(13));
            }
            Act::Reply(Reply::stored(0, 0))
        }
    }))
    .await;
    let harness = Harness::start(&[("a", broker.address())]).await;
    harness.make_due(fill(&harness.store, "a", COUNT));
    harness.store.until_completed(COUNT).await;
    let (sends, [rejected, busy]) = *sends.lock().unwrap();
    assert_eq!([harness.retries("refused"), harness.retries("busy")], [rejected, busy]);
    assert_eq!(u64::try_from(sends - COUNT).unwrap(), rejected + busy);
    harness.assert_idle(1_000).await;
}

/// No message is lost during the outage, and recovery needs no restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivers_all_after_refused_and_half_open_connections() {
    const COUNT: usize = 400;
    let broker = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(broker.address()).await;
    relay.set(Fault::Refuse).await;
    let harness = Harness::start(&[("a", relay.address())]).await;
    let due = fill(&harness.store, "a", COUNT * 3);
    let mut parts = due.chunks(COUNT).map(<[Due]>::to_vec);
    harness.make_due(parts.next().unwrap());
    with_timeout("a refused connection", until(|| harness.retries("connect") > 3)).await;
    relay.set(Fault::Pass).await;
    harness.store.until_completed(COUNT).await;
    relay.set(Fault::BlackHole).await;
    harness.make_due(parts.next().unwrap());
    with_timeout("a timeout", until(|| harness.retries("timeout") > 0)).await;
    assert_eq!(harness.metrics.dispatch_overdue.get(), 400);
    assert_eq!(harness.metrics.dispatch_delivered.get(), 400);
    relay.set(Fault::Pass).await;
    harness.make_due(parts.next().unwrap());
    harness.store.until_completed(COUNT * 3).await;
    // Count only sends; the broker may also have received probes.
    let stored: HashSet<_> = bodies(&broker.requests_of(310)).into_iter().collect();
    assert_eq!(stored.len(), COUNT * 3);
    harness.assert_idle(1_200).await;
}

/// Codes 10, 11 and 12 mean that the message was stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unconfirmed_flush_is_counted_and_not_retried() {
    let broker = ScriptedPeer::start(without_acl(|seen| {
        let number: i32 = std::str::from_utf8(&seen.request.body).unwrap().parse().unwrap();
        Act::Reply(Reply::code(10 + number % 3))
    }))
    .await;
    let harness = Harness::start(&[("a", broker.address())]).await;
    harness.make_due(fill(&harness.store, "a", 300));
    harness.store.until_completed(300).await;
    for code in ["10", "11", "12"] {
        assert_eq!(count(&harness.metrics.dispatch_stored_less, code), 100);
    }
    assert_eq!(broker.requests().len(), 300);
    harness.assert_idle(300).await;
}

/// Covers brokers that never respond, drop packets, refuse connections or are unknown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_brokers_do_not_delay_a_healthy_one() {
    let healthy = ScriptedPeer::broker().await;
    let silent = ScriptedPeer::start(without_acl(|_| Act::Never)).await;
    let hole = BlackHole::new();
    let mut gone = ScriptedPeer::broker().await;
    gone.stop().await;
    let dead = [("mute", silent.address()), ("hole", hole.address()), ("gone", gone.address())];
    let harness = Harness::start(&dead).await;
    harness.add_broker("healthy", healthy.address());
    let mut due = Vec::new();
    for name in ["mute", "hole", "gone", "unknown"] {
        due.extend(fill(&harness.store, name, 2_000));
    }
    let healthy_due = fill(&harness.store, "healthy", 2_000);
    due.extend(&healthy_due);
    due.sort();
    harness.make_due(due);
    harness.store.until_completed(2_000).await;
    // All were delivered before any request to a dead broker timed out.
    assert_eq!(harness.retries("timeout"), 0);
    let completed: BTreeSet<_> = harness.store.completed().into_iter().collect();
    assert_eq!(completed, healthy_due.into_iter().collect());
    assert_eq!(harness.metrics.dispatch_overdue.get(), 8_000);
    // The unknown broker joins the cluster and gets its messages promptly.
    with_timeout("unknown", until(|| harness.retries("no_master") > 3)).await;
    harness.add_broker("unknown", healthy.address());
    harness.store.until_completed(4_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backoff_ends_when_broker_recovers() {
    let hour = Duration::from_secs(3_600);
    let config = LaneConfig { pause: (hour, hour), ..lane_config() };
    let broker = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(broker.address()).await;
    relay.set(Fault::Refuse).await;
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", relay.address())];
    let harness = Harness::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), config);
    harness.make_due(fill(&harness.store, "a", 40));
    harness.make_due(fill(&harness.store, "b", 40));
    // One failure per queue.
    with_timeout("failures", until(|| harness.retries("connect") == 4)).await;
    with_timeout("failures", until(|| harness.retries("no_master") == 4)).await;
    // A success in another lane of the broker wakes the lanes in backoff.
    relay.set(Fault::Pass).await;
    // A delivery would share a connect attempt that has already been refused.
    let connect = async { while harness.pool.client(&relay.address()).await.is_err() {} };
    with_timeout("a connection", connect).await;
    harness.make_due(vec![harness.store.hold(&send(9, 0), "a", past())]);
    harness.store.until_completed(41).await;
    // The other broker appears in the cluster.
    harness.add_broker("b", broker.address());
    harness.store.until_completed(81).await;
    harness.assert_idle(81).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_topic_is_parked_without_blocking_others() {
    let broker = ScriptedPeer::start(|seen| {
        Act::Reply(match seen.ext("b").as_str() {
            "Gone" => Reply::code(17).remark("topic[Gone] not exist"),
            _ => Reply::stored(0, 0),
        })
    })
    .await;
    let config = LaneConfig { park_after: Duration::from_millis(30), ..lane_config() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let harness = Harness::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), config);
    let gone: Vec<_> = (0..20)
        .map(|n| harness.store.hold(&send_v2("Gone", n % 2, "", "x"), "a", past()))
        .collect();
    harness.make_due(gone.clone());
    harness.make_due(fill(&harness.store, "a", 500));
    harness.store.until_completed(500).await;
    with_timeout("parking", until(|| harness.metrics.dispatch_parked.get() == 20)).await;
    assert!(harness.retries("refused") >= 20);
    let mut parked = harness.controls.parked().await;
    parked.sort_by_key(|parked| parked.due.lsn);
    assert_eq!(parked.iter().map(|p| p.due).collect::<Vec<_>>(), gone);
    assert!(parked.iter().all(|p| p.why == Parked::Refused(17)));
    assert_eq!(parked[0].lane.topic, "Gone");
    assert_eq!(harness.metrics.dispatch_overdue.get(), 20);
    // Parked messages are not retried until the redrive.
    let attempts = broker.requests().len();
    broker.script(|_| Act::Reply(Reply::stored(0, 0)));
    assert_eq!(harness.controls.redrive().await, 20);
    harness.store.until_completed(520).await;
    assert_eq!(broker.requests().len(), attempts + 20);
    harness.assert_idle(520).await;
}

/// The layout of a poison message and the healthy messages around it.
struct PoisonCase {
    /// Number of lanes with healthy messages. If 1, the poison message shares that lane.
    lanes: usize,
    healthy: usize,
    /// Number of healthy messages due before the poison message.
    before: usize,
    park_after: Duration,
    batches: bool,
}

/// The broker disconnects whenever it receives the poison message. Checks that this message is
/// parked, and that all others are stored with few duplicates.
async fn assert_only_poison_is_parked(case: PoisonCase) {
    let broker = ScriptedPeer::start(|seen| match seen.bodies().iter().any(|b| b == "poison") {
        true => Act::Close,
        false => Act::Reply(Reply::stored(0, 0)),
    })
    .await;
    let batches_after = case.batches.then_some(Duration::from_secs(1));
    let config = LaneConfig { park_after: case.park_after, batches_after, ..lane_config() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let harness = Harness::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), config);
    let lane = |n: usize| i32::try_from(n % case.lanes).unwrap();
    let poison = if case.lanes == 1 { "Orders" } else { "Poison" };
    let first = past() - 10_000;
    let mut due: Vec<_> = (0..case.before).map(|n| (send(lane(n), n), first)).collect();
    due.push((send_v2(poison, 0, "", "poison"), first + 1));
    due.extend((case.before..case.healthy).map(|n| (send(lane(n), n), first + 2)));
    let due: Vec<_> = due.iter().map(|(send, due)| harness.store.hold(send, "a", *due)).collect();
    let poison = due[case.before];
    harness.make_due(due);
    with_timeout("parking", until(|| harness.metrics.dispatch_parked.get() == 1)).await;
    with_timeout("the healthy messages", harness.store.until_completed(case.healthy)).await;
    let parked = harness.controls.parked().await;
    assert_eq!((parked.len(), parked[0].due, parked[0].why), (1, poison, Parked::HungUp));
    assert!(harness.retries("hung_up") > 0);
    let mut sends = BTreeMap::<_, u32>::new();
    for seen in broker.requests() {
        seen.bodies().into_iter().for_each(|body| *sends.entry(body).or_default() += 1);
    }
    sends.remove(&b"poison"[..]);
    assert_eq!(sends.len(), case.healthy);
    // Twice in flight during a disconnect, then once in isolation.
    assert!(sends.values().all(|sends| *sends <= 3), "{sends:?}");
    let before = bodies(&broker.requests()).len();
    harness.make_due(fill(&harness.store, "a", 200));
    harness.store.until_completed(case.healthy + 200).await;
    assert_eq!(bodies(&broker.requests()).len(), before + 200, "no further duplicates");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_poison_message_is_parked() {
    let layouts = [(1, 0, 0), (1, 500, 0), (1, 500, 250), (4, 500, 0), (4, 500, 250)];
    for (lanes, healthy, before) in layouts {
        for (park_after_ms, batches) in [(1, false), (40, false), (400, false), (40, true)] {
            let park_after = Duration::from_millis(park_after_ms);
            let case = PoisonCase { lanes, healthy, before, park_after, batches };
            assert_only_poison_is_parked(case).await;
        }
    }
}

/// The server accepts and closes connections for longer than `park_after`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_that_always_disconnects_parks_nothing() {
    let broker = ScriptedPeer::start(without_acl(|_| Act::Close)).await;
    let config = LaneConfig { park_after: Duration::from_millis(1), ..lane_config() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let harness = Harness::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), config);
    harness.make_due(fill(&harness.store, "a", 400));
    // First disconnects with a message in flight, then disconnects before a suspect is sent.
    let many = || harness.retries("closed") == 8 && harness.retries("connect") > 40;
    with_timeout("retries", until(many)).await;
    broker.script(|_| Act::Reply(Reply::stored(0, 0)));
    harness.store.until_completed(400).await;
    assert_eq!(harness.retries("hung_up"), 0);
    harness.assert_idle(400).await;
}

// === Time ===

/// The clock is set back after the timer wheel fires but before the send.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_set_back_postpones_the_send() {
    let clock = ManualClock::new(1_000_000);
    let broker = ScriptedPeer::broker().await;
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let harness =
        Harness::start_with(&brokers, &name_server, Arc::new(clock.clone()), lane_config());
    harness.store.on_read({
        let clock = clock.clone();
        let mut first = true;
        move || {
            if std::mem::take(&mut first) {
                clock.set_wall(999_500);
            }
        }
    });
    let due = [(999_400, 1), (999_990, 2), (1_000_000, 3)]
        .map(|(due_ms, queue)| harness.store.hold(&send(queue, queue as usize), "a", due_ms));
    harness.make_due(due.to_vec());
    harness.store.until_completed(1).await;
    with_timeout("two requeued messages", until(|| harness.retries("clock") == 2)).await;
    assert_eq!(bodies(&broker.requests()), ["1"]);
    clock.advance(Duration::from_millis(499));
    harness.store.until_completed(2).await;
    assert_eq!(bodies(&broker.requests()), ["1", "2"]);
    clock.advance(Duration::from_millis(1));
    harness.store.until_completed(3).await;
    assert_eq!(bodies(&broker.requests()), ["1", "2", "3"]);
}

/// The order is by due time, then by acceptance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_queue_is_delivered_in_order() {
    let broker = ScriptedPeer::broker().await;
    let harness = Harness::start(&[("a", broker.address())]).await;
    let first = past() - 1_000;
    let due: Vec<_> = (0..1_000usize)
        .map(|n| {
            let due_ms = first + i64::try_from(n / 10).unwrap();
            harness.store.hold(&send(1, n), "a", due_ms)
        })
        .collect();
    for part in due.chunks(37) {
        harness.make_due(part.to_vec());
    }
    harness.store.until_completed(1_000).await;
    let expected: Vec<_> = (0..1_000).map(|n| n.to_string()).collect();
    assert_eq!(bodies(&broker.requests()), expected);
}

// === Local failures and shutdown ===

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_record_is_parked() {
    let broker = ScriptedPeer::broker().await;
    let harness = Harness::start(&[("a", broker.address())]).await;
    let due = fill(&harness.store, "a", 100);
    let damaged = ReadError::Damaged { file: "log/7".into(), offset: 4_096, why: "crc" };
    harness.store.fail_read(due[40], damaged);
    harness.make_due(due.clone());
    harness.store.until_completed(99).await;
    with_timeout("parking", until(|| harness.metrics.dispatch_parked.get() == 1)).await;
    let parked = harness.controls.parked().await;
    assert_eq!((parked[0].due, parked[0].why), (due[40], Parked::Unreadable));
    assert!(!harness.store.completed().contains(&due[40]));
    assert_eq!(harness.metrics.dispatch_overdue.get(), 1);
}

/// The process must not keep running without delivering.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_stops_dispatch_with_an_error() {
    let broker = ScriptedPeer::broker().await;
    let harness = Harness::start(&[("a", broker.address())]).await;
    harness.store.on_read(|| panic!("out of memory"));
    harness.make_due(fill(&harness.store, "a", 1));
    let outcome = with_timeout("dispatch to stop", harness.task).await.unwrap();
    let Err(DispatchError::Panicked(message)) = outcome else { panic!("{outcome:?}") };
    assert_eq!(message, "out of memory");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dispatch_stops_when_the_store_stops() {
    let harness = Harness::start(&[]).await;
    drop(harness.due);
    let outcome = with_timeout("dispatch to stop", harness.task).await.unwrap();
    assert!(matches!(outcome, Err(DispatchError::StoreGone)), "{outcome:?}");
}

/// In-flight messages complete, and no new delivery starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_waits_for_responses() {
    let broker = ScriptedPeer::start(without_acl(|_| Act::Never)).await;
    let harness = Harness::start(&[("a", broker.address())]).await;
    let due = fill(&harness.store, "a", 2_000);
    harness.make_due(due);
    let seen = broker.until_requests(310, 16).await;
    harness.stop.enter(Stage::Draining);
    harness.make_due(fill(&harness.store, "a", 10));
    for seen in &seen {
        broker.respond(seen, &Reply::stored(0, 0));
    }
    harness.store.until_completed(seen.len()).await;
    with_timeout("dispatch to stop", harness.task).await.unwrap().unwrap();
    assert_eq!(harness.store.completed().len(), seen.len());
    assert_eq!(broker.requests().len(), seen.len());
}

/// Polls until `done` returns true, because metrics have no change notification.
async fn until(mut done: impl FnMut() -> bool) {
    while !done() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
