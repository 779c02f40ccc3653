//! Ordered lanes: messages are stored in order, regardless of the broker's responses.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rocketmq_timer_proxy::dispatch::lane::{LaneConfig, Parked};
use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{Harness, RuntimeClock, lane_config};
use super::{past, send, until};
use crate::support::client::send_v2;
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::with_timeout;

/// A message with a sharding key, which makes it ordered.
fn sharded(queue: i32, number: usize) -> Command {
    let properties = format!("UNIQ_KEY\u{1}{number}\u{2}DELAY\u{1}3\u{2}__SHARDINGKEY\u{1}k");
    send_v2("Orders", queue, &properties, number.to_string())
}

fn number(seen: &ReceivedRequest) -> usize {
    std::str::from_utf8(&seen.request.body).unwrap().parse().unwrap()
}

/// Starts a broker that replies with `respond(message number, earlier attempts)`. Also returns the
/// numbers of the stored messages, in order.
async fn broker(
    respond: impl Fn(usize, usize) -> Reply + Send + Sync + 'static,
) -> (ScriptedPeer, Arc<Mutex<Vec<usize>>>) {
    let stored = Arc::new(Mutex::new(Vec::new()));
    let (log, attempts) = (Arc::clone(&stored), Mutex::new(HashMap::new()));
    let peer = ScriptedPeer::start(move |seen| {
        if seen.code() != 310 {
            return Act::Reply(Reply::code(0));
        }
        let number = number(seen);
        let mut attempts = attempts.lock().unwrap();
        let before = attempts.entry(number).or_insert(0);
        let reply = respond(number, *before);
        *before += 1;
        if reply.code == 0 {
            log.lock().unwrap().push(number);
        }
        Act::Reply(reply)
    });
    (peer.await, stored)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_first_message_is_still_stored_first() {
    let accepts_first = Arc::new(AtomicBool::new(false));
    let (broker, stored) = broker({
        let accepts = Arc::clone(&accepts_first);
        move |number, _| match number {
            0 if !accepts.load(Ordering::SeqCst) => Reply::code(2).remark("[OVERLOAD]"),
            _ => Reply::stored(1, 0),
        }
    })
    .await;
    let harness = Harness::start(&[("a", broker.address())]).await;
    let due_ms = past();
    let due = [
        harness.store.hold(&sharded(1, 0), "a", due_ms),
        harness.store.hold(&sharded(1, 1), "a", due_ms),
        // An unordered message in the same queue does not wait.
        harness.store.hold(&send(1, 2), "a", due_ms),
    ];
    harness.make_due(due.to_vec());
    harness.store.until_completed(1).await;
    with_timeout("more retries", until(|| harness.retries("busy") > 2)).await;
    assert_eq!(*stored.lock().unwrap(), [2]);
    accepts_first.store(true, Ordering::SeqCst);
    harness.store.until_completed(3).await;
    assert_eq!(*stored.lock().unwrap(), [2, 0, 1]);
    let sent: Vec<_> = broker.requests_of(310).iter().map(number).collect();
    assert_eq!(sent.iter().filter(|number| **number == 1).count(), 1, "{sent:?}");
    harness.assert_idle(3).await;
}

/// Mixes busy, unavailable and rejection responses throughout the lane.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn order_is_preserved_through_all_failure_kinds() {
    const COUNT: usize = 300;
    let (broker, stored) = broker(|number, before| match number % 7 {
        2 if before < 2 => Reply::code(2),
        3 if before < 1 => Reply::code(17).remark("topic not exist"),
        5 if before < 1 => Reply::code(14),
        _ => Reply::stored(1, 0),
    })
    .await;
    let harness = Harness::start(&[("a", broker.address())]).await;
    let first = past() - 100;
    let due: Vec<_> = (0..COUNT)
        .map(|n| {
            let due_ms = first + i64::try_from(n / 50).unwrap();
            harness.store.hold(&sharded(1, n), "a", due_ms)
        })
        .collect();
    for part in due.chunks(11) {
        harness.make_due(part.to_vec());
    }
    harness.store.until_completed(COUNT).await;
    assert_eq!(*stored.lock().unwrap(), (0..COUNT).collect::<Vec<_>>());
    harness.assert_idle(COUNT as u64).await;
}

#[tokio::test(start_paused = true)]
async fn rejected_message_blocks_the_lane_until_parked() {
    let (broker, stored) = broker(|number, _| match number {
        0 => Reply::code(13).remark("the message is illegal"),
        _ => Reply::stored(1, 0),
    })
    .await;
    let config = LaneConfig { park_after: Duration::from_millis(60), ..lane_config() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let harness =
        Harness::start_with(&brokers, &name_server, Arc::new(RuntimeClock::new()), config);
    let due = [0, 1, 2].map(|n| harness.store.hold(&sharded(1, n), "a", past()));
    harness.make_due(due.to_vec());
    harness.store.until_completed(2).await;
    assert_eq!(*stored.lock().unwrap(), [1, 2]);
    let parked = harness.controls.parked().await;
    assert_eq!(parked.len(), 1);
    assert_eq!((parked[0].due, parked[0].why), (due[0], Parked::Refused(13)));
    let sent: Vec<_> = broker.requests_of(310).iter().map(number).collect();
    let rejected = sent.iter().take_while(|number| **number == 0).count();
    assert!(rejected >= 3, "{sent:?}");
    assert_eq!(sent[rejected..], [1, 2]);
}
