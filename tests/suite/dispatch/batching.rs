//! Late messages are sent in batches, and a bad message does not affect the rest of its batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rocketmq_timer_proxy::clock::{Clock, ManualClock, SystemClock};
use rocketmq_timer_proxy::dispatch::lane::{LaneConfig, Parked};
use rocketmq_timer_proxy::remoting::batch::Entries;
use rocketmq_timer_proxy::store::Due;

use super::harness::{Harness, lane_config};
use super::{bodies, past, send, until};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, ack_sends};
use crate::support::with_timeout;

/// The test settings, with batching once a lane is one second late.
fn with_batches() -> LaneConfig {
    LaneConfig { batches_after: Some(Duration::from_secs(1)), ..lane_config() }
}

async fn start_harness_with(
    broker: &ScriptedPeer,
    clock: Arc<dyn Clock>,
    config: LaneConfig,
) -> Harness {
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    Harness::start_with(&[("a", broker.address())], &name_server, clock, config)
}

async fn start_harness(broker: &ScriptedPeer) -> Harness {
    start_harness_with(broker, Arc::new(SystemClock::new()), with_batches()).await
}

/// Holds `count` messages across `queues` queues, about ten seconds overdue, in due order.
fn hold_overdue(harness: &Harness, queues: i32, count: usize) -> Vec<Due> {
    let first = past() - 10_000;
    (0..count)
        .map(|number| {
            let queue = i32::try_from(number).unwrap() % queues;
            harness.store.hold(
                &send(queue, number),
                "a",
                first + i64::try_from(number / 10).unwrap(),
            )
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_messages_are_batched_in_order() {
    let broker = ScriptedPeer::broker().await;
    let harness = start_harness(&broker).await;
    harness.make_due(hold_overdue(&harness, 4, 2_000));
    harness.store.until_completed(2_000).await;
    let batches = broker.requests_of(320);
    assert!(batches.len() < 60, "{}", batches.len());
    assert!(bodies(&batches).len() > 1_700);
    let mut queues = BTreeMap::<String, Vec<usize>>::new();
    for seen in &batches {
        let numbers =
            bodies(std::slice::from_ref(seen)).into_iter().map(|b| b.parse::<usize>().unwrap());
        queues.entry(seen.ext("e")).or_default().extend(numbers);
        let entry = Entries::new(&seen.request.body).next().unwrap().unwrap();
        assert_eq!(entry.properties.get("BORN_TIMESTAMP"), Some(&b"1700000000000"[..]));
        assert_eq!(entry.properties.get("DELAY"), Some(&b"3"[..]));
    }
    assert!(queues.len() == 4 && queues.values().all(|numbers| numbers.is_sorted()));
    assert_eq!(bodies(&broker.requests()).len(), 2_000, "no duplicates");
    harness.assert_idle(2_000).await;
}

/// Makes `count` messages of one queue due together, each with a born time of its own.
async fn deliver_with_own_born_times(harness: &Harness, count: usize) {
    let due_ms = past() - 10_000;
    let before = harness.store.completed().len();
    let hold = |number: usize| {
        let mut send = send(0, number);
        send.header.ext.set("g".into(), number.to_string().into());
        harness.store.hold(&send, "a", due_ms)
    };
    harness.make_due((0..count).map(hold).collect());
    harness.store.until_completed(before + count).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_share_a_born_time_only_during_a_burst() {
    let broker = ScriptedPeer::broker().await;
    let harness = start_harness(&broker).await;
    for _ in 0..2 {
        deliver_with_own_born_times(&harness, 10).await;
        let born: Vec<_> = broker.requests().iter().map(|seen| seen.ext("g")).collect();
        assert_eq!(born, Vec::from_iter((0..10).map(|number| number.to_string())));
        broker.clear_requests();

        deliver_with_own_born_times(&harness, 1_000).await;
        assert!(broker.requests().len() <= 6, "{}", broker.requests().len());
        broker.clear_requests();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_combined_once_single_sends_turn_out_slow() {
    let slow = |_: &_| Act::Later(Duration::from_millis(60), Reply::stored(0, 0));
    let broker = ScriptedPeer::start(slow).await;
    let harness = start_harness(&broker).await;
    deliver_with_own_born_times(&harness, 40).await;
    let sizes: Vec<_> = broker.requests().iter().map(|seen| seen.bodies().len()).collect();
    assert!(sizes == [1, 39] || sizes == [40], "{sizes:?}");
    let expected: Vec<_> = (0..40).map(|number| number.to_string()).collect();
    assert_eq!(bodies(&broker.requests()), expected);
}

/// Only the invalid message is parked, and the rest of its batch is stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_batch_is_split() {
    let broker = ScriptedPeer::start(|seen| match seen.bodies().iter().any(|b| b == "bad") {
        true => Act::Reply(Reply::code(13).remark("the message is illegal")),
        false => ack_sends(seen),
    })
    .await;
    let config = LaneConfig { park_after: Duration::from_millis(30), ..with_batches() };
    let harness = start_harness_with(&broker, Arc::new(SystemClock::new()), config).await;
    let mut due = hold_overdue(&harness, 1, 1_000);
    let bad = harness.store.hold(&send_v2("Orders", 0, "", "bad"), "a", due[500].due_ms);
    due.push(bad);
    due.sort();
    harness.make_due(due);
    harness.store.until_completed(1_000).await;
    with_timeout("parking", until(|| harness.metrics.dispatch_parked.get() == 1)).await;
    let parked = harness.controls.parked().await;
    assert_eq!((parked[0].due, parked[0].why), (bad, Parked::Refused(13)));
    // The others stayed in batches. Only the bad message needed a plain send.
    let plain = bodies(&broker.requests_of(310));
    assert!(plain.len() > 1 && plain.iter().all(|body| body == "bad"), "{plain:?}");
    // The metric counts the messages of each rejected half, plus one for each retry of the bad one.
    let batches = usize::try_from(harness.retries("batch")).unwrap() - plain.len();
    assert!((2..512).contains(&batches), "{batches}");
    assert!(broker.requests_of(320).len() - plain.len() < 30, "halving needs few requests");
}

/// The fallback works however the batch fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_without_batch_support_gets_plain_sends() {
    for act in [Act::Reply(Reply::code(3)), Act::Close, Act::Reply(Reply::code(1))] {
        let broker = ScriptedPeer::start(move |seen| match seen.code() {
            320 => act.clone(),
            _ => ack_sends(seen),
        })
        .await;
        let harness = start_harness(&broker).await;
        harness.make_due(hold_overdue(&harness, 4, 2_000));
        harness.store.until_completed(2_000).await;
        assert!(!broker.requests_of(320).is_empty());
        harness.assert_idle(2_000).await;
    }
}

/// The clock is set back after the timer wheel fires but before the send.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_set_back_postpones_the_batch() {
    let clock = ManualClock::new(1_000_000);
    let broker = ScriptedPeer::broker().await;
    let harness = start_harness_with(&broker, Arc::new(clock.clone()), with_batches()).await;
    harness.make_due(vec![harness.store.hold(&send(0, 0), "a", 900_000)]);
    harness.store.until_completed(1).await;
    let armed = Arc::new(AtomicBool::new(true));
    harness.store.on_read({
        let clock = clock.clone();
        move || {
            if armed.swap(false, Ordering::Relaxed) {
                clock.set_wall(998_000);
            }
        }
    });
    let due = [(990_000, 1), (998_000, 2), (998_001, 3)]
        .map(|(due_ms, number)| harness.store.hold(&send(0, number), "a", due_ms));
    harness.make_due(due.to_vec());
    harness.store.until_completed(3).await;
    assert_eq!(harness.retries("clock"), 3);
    assert_eq!(bodies(&broker.requests()), ["0", "1", "2"]);
    clock.advance(Duration::from_millis(1));
    harness.store.until_completed(4).await;
    assert_eq!(bodies(&broker.requests()), ["0", "1", "2", "3"]);
}

/// Batches shrink after each backoff, and all messages are eventually delivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_broker_gets_smaller_batches() {
    let broker = ScriptedPeer::start(|seen| match seen.bodies().len() {
        ..=16 => ack_sends(seen),
        _ => Act::Reply(Reply::code(2).remark("[OVERLOAD]")),
    })
    .await;
    let harness = start_harness(&broker).await;
    harness.make_due(hold_overdue(&harness, 1, 1_000));
    harness.store.until_completed(1_000).await;
    let sizes = broker.requests_of(320).into_iter().map(|seen| seen.bodies().len());
    assert!(sizes.filter(|size| (2..=16).contains(size)).count() > 5);
    harness.assert_idle(1_000).await;
}

/// A burst in many lanes must not starve another lane of the same broker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn burst_does_not_starve_other_lanes() {
    let broker = ScriptedPeer::broker().await;
    let harness = start_harness(&broker).await;
    harness.make_due(hold_overdue(&harness, 40, 8_000));
    harness.store.until_completed(500).await;
    let seen = bodies(&broker.requests()).len();
    harness.make_due(vec![harness.store.hold(&send_v2("Punctual", 0, "", "now"), "a", past())]);
    harness.store.until_completed(8_001).await;
    let position = bodies(&broker.requests()).iter().position(|body| body == "now").unwrap();
    // It waits at most for the in-flight messages and one wave of each lane.
    assert!(position - seen < 5_000, "{position} - {seen}");
}
