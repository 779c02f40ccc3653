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
mod moved_topics;
mod ordered;
mod queues;
mod round_trip;
mod single_in_flight;
mod spilled_lanes;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rocketmq_timer_proxy::clock::{Clock, EpochMs, ManualClock, SystemClock};
use rocketmq_timer_proxy::dispatch::dispatcher::DispatchError;
use rocketmq_timer_proxy::dispatch::lane::{Pace, Parked};
use rocketmq_timer_proxy::metrics::count;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::shutdown::Stage;
use rocketmq_timer_proxy::store::{Due, ReadError};

use self::fake_store::Shelf;
use self::harness::{Rig, pace};
use crate::support::client::send_v2;
use crate::support::fault::{BlackHole, Fault, FaultRelay};
use crate::support::peer::{Act, Reply, ScriptedPeer, Seen};
use crate::support::soon;

fn send(queue: i32, number: usize) -> Command {
    let properties = format!("UNIQ_KEY\u{1}{number}\u{2}DELAY\u{1}3");
    send_v2("Orders", queue, &properties, number.to_string())
}

fn past() -> EpochMs {
    SystemClock::new().wall_ms() - 5
}

/// Holds `count` messages across four queues, with ascending due times.
fn fill(shelf: &Shelf, broker: &str, count: usize) -> Vec<Due> {
    let first = past() - i64::try_from(count).unwrap();
    (0..count)
        .map(|number| {
            let queue = i32::try_from(number % 4).unwrap();
            let due_ms = first + i64::try_from(number).unwrap();
            shelf.hold(&send(queue, number), broker, due_ms)
        })
        .collect()
}

fn bodies(requests: &[Seen]) -> Vec<String> {
    let bodies = requests.iter().flat_map(Seen::bodies);
    bodies.map(|body| String::from_utf8(body.to_vec()).unwrap()).collect()
}

// === Broker failures ===

/// A failed delivery is retried regardless of what happens to adjacent messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_seventh_eleventh_and_thirteenth_forward_fails_and_all_arrive() {
    const COUNT: usize = 2_000;
    let forwards = Arc::new(Mutex::new((0, [0u64; 3], HashSet::new())));
    let broker = ScriptedPeer::start({
        let forwards = Arc::clone(&forwards);
        move |seen| {
            if seen.request.header.code != 310 {
                return Act::Reply(Reply::code(0));
            }
            let (forward, failed, stored) = &mut *forwards.lock().unwrap();
            *forward += 1;
            let faults_are_over = *forward > 4 * COUNT;
            let mut fail = |which: usize, act| {
                failed[which] += 1;
                act
            };
            match *forward {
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
    let rig = Rig::start(&[("a", broker.address())]).await;
    rig.fall_due(fill(&rig.shelf, "a", COUNT));
    rig.shelf.until_completed(COUNT).await;
    let (_, [refused, busy, _], stored) = &*forwards.lock().unwrap();
    assert_eq!(stored.len(), COUNT);
    // A disconnect can lose responses, so the broker's counts are upper bounds.
    let counted = [rig.retries("refused"), rig.retries("busy")];
    assert!(counted[0] > 0 && counted[0] <= *refused, "{counted:?}");
    assert!(counted[1] > 0 && counted[1] <= *busy, "{counted:?}");
    assert!(rig.retries("closed") > 0);
    rig.assert_idle(u64::try_from(COUNT).unwrap());
}

/// Without disconnects every response arrives, so the metrics are exact.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_forwards_are_counted_one_by_one() {
    const COUNT: usize = 1_000;
    let forwards = Arc::new(Mutex::new((0, [0u64; 2])));
    let broker = ScriptedPeer::start({
        let forwards = Arc::clone(&forwards);
        move |_| {
            let (forward, failed) = &mut *forwards.lock().unwrap();
            *forward += 1;
            if *forward % 11 == 0 {
                failed[1] += 1;
                return Act::Reply(Reply::code(2));
            }
            if *forward % 7 == 0 {
                failed[0] += 1;
                return Act::Reply(Reply::code(13));
            }
            Act::Reply(Reply::stored(0, 0))
        }
    })
    .await;
    let rig = Rig::start(&[("a", broker.address())]).await;
    rig.fall_due(fill(&rig.shelf, "a", COUNT));
    rig.shelf.until_completed(COUNT).await;
    let (forwards, [refused, busy]) = *forwards.lock().unwrap();
    assert_eq!([rig.retries("refused"), rig.retries("busy")], [refused, busy]);
    assert_eq!(u64::try_from(forwards - COUNT).unwrap(), refused + busy);
    rig.assert_idle(1_000);
}

/// No message is lost during the outage, and recovery needs no restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_is_refused_then_half_open_then_well_gets_everything() {
    const COUNT: usize = 400;
    let broker = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(broker.address()).await;
    relay.set(Fault::Refuse).await;
    let rig = Rig::start(&[("a", relay.address())]).await;
    let due = fill(&rig.shelf, "a", COUNT * 3);
    let mut parts = due.chunks(COUNT).map(<[Due]>::to_vec);
    rig.fall_due(parts.next().unwrap());
    soon("a refused connection", until(|| rig.retries("connect") > 3)).await;
    relay.set(Fault::BlackHole).await;
    rig.fall_due(parts.next().unwrap());
    soon("a timeout", until(|| rig.retries("timeout") > 0)).await;
    assert_eq!(rig.metrics.dispatch_overdue.get(), 800);
    assert_eq!(rig.metrics.dispatch_delivered.get(), 0);
    relay.set(Fault::Pass).await;
    rig.fall_due(parts.next().unwrap());
    rig.shelf.until_completed(COUNT * 3).await;
    // Count only sends; the broker may also have received probes.
    let stored: HashSet<_> = bodies(&broker.requests_of(310)).into_iter().collect();
    assert_eq!(stored.len(), COUNT * 3);
    rig.assert_idle(1_200);
}

/// Codes 10, 11 and 12 mean that the message was stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lesser_guarantee_is_counted_and_not_repeated() {
    let broker = ScriptedPeer::start(|seen| {
        let number: i32 = std::str::from_utf8(&seen.request.body).unwrap().parse().unwrap();
        Act::Reply(Reply::code(10 + number % 3))
    })
    .await;
    let rig = Rig::start(&[("a", broker.address())]).await;
    rig.fall_due(fill(&rig.shelf, "a", 300));
    rig.shelf.until_completed(300).await;
    for code in ["10", "11", "12"] {
        assert_eq!(count(&rig.metrics.dispatch_stored_less, code), 100);
    }
    assert_eq!(broker.requests().len(), 300);
    rig.assert_idle(300);
}

/// Covers brokers that never respond, drop packets, refuse connections or are unknown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_brokers_beside_a_healthy_one() {
    let healthy = ScriptedPeer::broker().await;
    let mute = ScriptedPeer::start(|_| Act::Never).await;
    let hole = BlackHole::new();
    let mut gone = ScriptedPeer::broker().await;
    gone.stop().await;
    let dead = [("mute", mute.address()), ("hole", hole.address()), ("gone", gone.address())];
    let rig = Rig::start(&dead).await;
    rig.meet("healthy", healthy.address());
    let mut due = Vec::new();
    for name in ["mute", "hole", "gone", "unknown"] {
        due.extend(fill(&rig.shelf, name, 2_000));
    }
    let well = fill(&rig.shelf, "healthy", 2_000);
    due.extend(&well);
    due.sort();
    rig.fall_due(due);
    rig.shelf.until_completed(2_000).await;
    // All were delivered before any request to a dead broker timed out.
    assert_eq!(rig.retries("timeout"), 0);
    let completed: BTreeSet<_> = rig.shelf.completed().into_iter().collect();
    assert_eq!(completed, well.into_iter().collect());
    assert_eq!(rig.metrics.dispatch_overdue.get(), 8_000);
    // The unknown broker joins the cluster and gets its messages promptly.
    soon("unknown", until(|| rig.retries("no_master") > 3)).await;
    rig.meet("unknown", healthy.address());
    rig.shelf.until_completed(4_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pauses_end_when_the_broker_is_back() {
    let hour = Duration::from_secs(3_600);
    let pace = Pace { pause: (hour, hour), ..pace() };
    let broker = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(broker.address()).await;
    relay.set(Fault::Refuse).await;
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", relay.address())];
    let rig = Rig::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), pace);
    rig.fall_due(fill(&rig.shelf, "a", 40));
    rig.fall_due(fill(&rig.shelf, "b", 40));
    // One failure per queue.
    soon("failures", until(|| rig.retries("connect") == 4)).await;
    soon("failures", until(|| rig.retries("no_master") == 4)).await;
    // A success in another lane of the broker wakes the lanes in backoff.
    relay.set(Fault::Pass).await;
    rig.fall_due(vec![rig.shelf.hold(&send(9, 0), "a", past())]);
    rig.shelf.until_completed(41).await;
    // The other broker appears in the cluster.
    rig.meet("b", broker.address());
    rig.shelf.until_completed(81).await;
    rig.assert_idle(81);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_topic_beside_others() {
    let broker = ScriptedPeer::start(|seen| {
        Act::Reply(match seen.ext("b").as_str() {
            "Gone" => Reply::code(17).remark("topic[Gone] not exist"),
            _ => Reply::stored(0, 0),
        })
    })
    .await;
    let pace = Pace { park_after: Duration::from_millis(30), ..pace() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let rig = Rig::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), pace);
    let gone: Vec<_> =
        (0..20).map(|n| rig.shelf.hold(&send_v2("Gone", n % 2, "", "x"), "a", past())).collect();
    rig.fall_due(gone.clone());
    rig.fall_due(fill(&rig.shelf, "a", 500));
    rig.shelf.until_completed(500).await;
    soon("parking", until(|| rig.metrics.dispatch_parked.get() == 20)).await;
    assert!(rig.retries("refused") >= 20);
    let mut parked = rig.controls.parked().await;
    parked.sort_by_key(|parked| parked.due.lsn);
    assert_eq!(parked.iter().map(|p| p.due).collect::<Vec<_>>(), gone);
    assert!(parked.iter().all(|p| p.why == Parked::Refused(17)));
    assert_eq!(parked[0].lane.topic, "Gone");
    assert_eq!(rig.metrics.dispatch_overdue.get(), 20);
    // Parked messages are not retried until the redrive.
    let tries = broker.requests().len();
    broker.script(|_| Act::Reply(Reply::stored(0, 0)));
    assert_eq!(rig.controls.redrive().await, 20);
    rig.shelf.until_completed(520).await;
    assert_eq!(broker.requests().len(), tries + 20);
    rig.assert_idle(520);
}

/// The layout of a poison message and the healthy messages around it.
struct Poisoned {
    /// Number of lanes with healthy messages. If 1, the poison message shares that lane.
    lanes: usize,
    neighbours: usize,
    /// Number of healthy messages due before the poison message.
    before: usize,
    park_after: Duration,
    batches: bool,
}

/// The broker disconnects whenever it receives the poison message. Checks that this message is
/// parked, and that all others are stored with few duplicates.
async fn only_the_poison_is_parked(case: Poisoned) {
    let broker = ScriptedPeer::start(|seen| match seen.bodies().iter().any(|b| b == "poison") {
        true => Act::Close,
        false => Act::Reply(Reply::stored(0, 0)),
    })
    .await;
    let batches_after = case.batches.then_some(Duration::from_secs(1));
    let pace = Pace { park_after: case.park_after, batches_after, ..pace() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let rig = Rig::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), pace);
    let lane = |n: usize| i32::try_from(n % case.lanes).unwrap();
    let poison = if case.lanes == 1 { "Orders" } else { "Poison" };
    let first = past() - 10_000;
    let mut due: Vec<_> = (0..case.before).map(|n| (send(lane(n), n), first)).collect();
    due.push((send_v2(poison, 0, "", "poison"), first + 1));
    due.extend((case.before..case.neighbours).map(|n| (send(lane(n), n), first + 2)));
    let due: Vec<_> = due.iter().map(|(send, due)| rig.shelf.hold(send, "a", *due)).collect();
    let poison = due[case.before];
    rig.fall_due(due);
    soon("parking", until(|| rig.metrics.dispatch_parked.get() == 1)).await;
    soon("the healthy messages", rig.shelf.until_completed(case.neighbours)).await;
    let parked = rig.controls.parked().await;
    assert_eq!((parked.len(), parked[0].due, parked[0].why), (1, poison, Parked::HungUp));
    assert!(rig.retries("hung_up") > 0);
    let mut sends = BTreeMap::<_, u32>::new();
    for seen in broker.requests() {
        seen.bodies().into_iter().for_each(|body| *sends.entry(body).or_default() += 1);
    }
    sends.remove(&b"poison"[..]);
    assert_eq!(sends.len(), case.neighbours);
    // Twice in flight during a disconnect, then once in isolation.
    assert!(sends.values().all(|sends| *sends <= 3), "{sends:?}");
    let before = bodies(&broker.requests()).len();
    rig.fall_due(fill(&rig.shelf, "a", 200));
    rig.shelf.until_completed(case.neighbours + 200).await;
    assert_eq!(bodies(&broker.requests()).len(), before + 200, "no further duplicates");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_on_which_the_broker_hangs_up_is_parked_and_nothing_else() {
    let layouts = [(1, 0, 0), (1, 500, 0), (1, 500, 250), (4, 500, 0), (4, 500, 250)];
    for (lanes, neighbours, before) in layouts {
        for (park_after_ms, batches) in [(1, false), (40, false), (400, false), (40, true)] {
            let park_after = Duration::from_millis(park_after_ms);
            let case = Poisoned { lanes, neighbours, before, park_after, batches };
            only_the_poison_is_parked(case).await;
        }
    }
}

/// The server accepts and closes connections for longer than `park_after`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_hangs_up_on_everybody_is_down() {
    let broker = ScriptedPeer::start(|_| Act::Close).await;
    let pace = Pace { park_after: Duration::from_millis(1), ..pace() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let rig = Rig::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), pace);
    rig.fall_due(fill(&rig.shelf, "a", 400));
    // First disconnects with a message in flight, then disconnects before a suspect is sent.
    let many = || rig.retries("closed") == 8 && rig.retries("connect") > 40;
    soon("retries", until(many)).await;
    broker.script(|_| Act::Reply(Reply::stored(0, 0)));
    rig.shelf.until_completed(400).await;
    assert_eq!(rig.retries("hung_up"), 0);
    rig.assert_idle(400);
}

// === Time ===

/// The clock is set back after the timer wheel fires but before the send.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_set_back_before_sending() {
    let clock = ManualClock::new(1_000_000);
    let broker = ScriptedPeer::broker().await;
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let rig = Rig::start_with(&brokers, &name_server, Arc::new(clock.clone()), pace());
    rig.shelf.on_read({
        let clock = clock.clone();
        let mut first = true;
        move || {
            if std::mem::take(&mut first) {
                clock.set_wall(999_500);
            }
        }
    });
    let due = [(999_400, 1), (999_990, 2), (1_000_000, 3)]
        .map(|(due_ms, queue)| rig.shelf.hold(&send(queue, queue as usize), "a", due_ms));
    rig.fall_due(due.to_vec());
    rig.shelf.until_completed(1).await;
    soon("two requeued messages", until(|| rig.retries("clock") == 2)).await;
    assert_eq!(bodies(&broker.requests()), ["1"]);
    clock.advance(Duration::from_millis(499));
    rig.shelf.until_completed(2).await;
    assert_eq!(bodies(&broker.requests()), ["1", "2"]);
    clock.advance(Duration::from_millis(1));
    rig.shelf.until_completed(3).await;
    assert_eq!(bodies(&broker.requests()), ["1", "2", "3"]);
}

/// The order is by due time, then by acceptance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_queue_leaves_in_order() {
    let broker = ScriptedPeer::broker().await;
    let rig = Rig::start(&[("a", broker.address())]).await;
    let first = past() - 1_000;
    let due: Vec<_> = (0..1_000usize)
        .map(|n| {
            let due_ms = first + i64::try_from(n / 10).unwrap();
            rig.shelf.hold(&send(1, n), "a", due_ms)
        })
        .collect();
    for part in due.chunks(37) {
        rig.fall_due(part.to_vec());
    }
    rig.shelf.until_completed(1_000).await;
    let expected: Vec<_> = (0..1_000).map(|n| n.to_string()).collect();
    assert_eq!(bodies(&broker.requests()), expected);
}

// === Local failures and shutdown ===

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_cannot_be_read_is_set_aside() {
    let broker = ScriptedPeer::broker().await;
    let rig = Rig::start(&[("a", broker.address())]).await;
    let due = fill(&rig.shelf, "a", 100);
    let damaged = ReadError::Damaged { file: "log/7".into(), offset: 4_096, why: "crc" };
    rig.shelf.spoil(due[40], damaged);
    rig.fall_due(due.clone());
    rig.shelf.until_completed(99).await;
    soon("parking", until(|| rig.metrics.dispatch_parked.get() == 1)).await;
    let parked = rig.controls.parked().await;
    assert_eq!((parked[0].due, parked[0].why), (due[40], Parked::Unreadable));
    assert!(!rig.shelf.completed().contains(&due[40]));
    assert_eq!(rig.metrics.dispatch_overdue.get(), 1);
}

/// The process must not keep running without delivering.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_ends_dispatch_with_an_error() {
    let broker = ScriptedPeer::broker().await;
    let rig = Rig::start(&[("a", broker.address())]).await;
    rig.shelf.on_read(|| panic!("out of memory"));
    rig.fall_due(fill(&rig.shelf, "a", 1));
    let outcome = soon("dispatch to stop", rig.task).await.unwrap();
    let Err(DispatchError::Panicked(words)) = outcome else { panic!("{outcome:?}") };
    assert_eq!(words, "out of memory");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_ends_ends_dispatch() {
    let rig = Rig::start(&[]).await;
    drop(rig.due);
    let outcome = soon("dispatch to stop", rig.task).await.unwrap();
    assert!(matches!(outcome, Err(DispatchError::StoreGone)), "{outcome:?}");
}

/// In-flight messages complete, and no new delivery starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_waits_for_answers() {
    let broker = ScriptedPeer::start(|_| Act::Never).await;
    let rig = Rig::start(&[("a", broker.address())]).await;
    let due = fill(&rig.shelf, "a", 2_000);
    rig.fall_due(due);
    let seen = broker.until_requests(310, 16).await;
    rig.stop.enter(Stage::Draining);
    rig.fall_due(fill(&rig.shelf, "a", 10));
    for seen in &seen {
        broker.answer(seen, &Reply::stored(0, 0));
    }
    rig.shelf.until_completed(seen.len()).await;
    soon("dispatch to stop", rig.task).await.unwrap().unwrap();
    assert_eq!(rig.shelf.completed().len(), seen.len());
    assert_eq!(broker.requests().len(), seen.len());
}

/// Polls until `done` returns true, because metrics have no change notification.
async fn until(mut done: impl FnMut() -> bool) {
    while !done() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
