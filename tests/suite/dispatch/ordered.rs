//! Ordered lanes: messages are stored in order, regardless of the broker's responses.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::dispatch::lane::{Pace, Parked};
use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{Rig, pace};
use super::{past, send, until};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, Seen};
use crate::support::soon;

/// A message with a sharding key, which makes it ordered.
fn sharded(queue: i32, number: usize) -> Command {
    let properties = format!("UNIQ_KEY\u{1}{number}\u{2}DELAY\u{1}3\u{2}__SHARDINGKEY\u{1}k");
    send_v2("Orders", queue, &properties, number.to_string())
}

fn number(seen: &Seen) -> usize {
    std::str::from_utf8(&seen.request.body).unwrap().parse().unwrap()
}

/// Starts a broker that replies with `respond(message number, earlier attempts)`. Also returns the
/// numbers of the stored messages, in order.
async fn broker(
    answer: impl Fn(usize, usize) -> Reply + Send + Sync + 'static,
) -> (ScriptedPeer, Arc<Mutex<Vec<usize>>>) {
    let stored = Arc::new(Mutex::new(Vec::new()));
    let (log, tries) = (Arc::clone(&stored), Mutex::new(HashMap::new()));
    let peer = ScriptedPeer::start(move |seen| {
        if seen.code() != 310 {
            return Act::Reply(Reply::code(0));
        }
        let number = number(seen);
        let mut tries = tries.lock().unwrap();
        let before = tries.entry(number).or_insert(0);
        let reply = answer(number, *before);
        *before += 1;
        if reply.code == 0 {
            log.lock().unwrap().push(number);
        }
        Act::Reply(reply)
    });
    (peer.await, stored)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_message_that_is_not_taken_is_stored_first_all_the_same() {
    let neighbour_is_through = Arc::new(AtomicBool::new(false));
    let (broker, stored) = broker({
        let through = Arc::clone(&neighbour_is_through);
        move |number, _| match number {
            0 if !through.load(Ordering::SeqCst) => Reply::code(2).remark("[OVERLOAD]"),
            _ => Reply::stored(1, 0),
        }
    })
    .await;
    let rig = Rig::start(&[("a", broker.address())]).await;
    let due_ms = past();
    let due = [
        rig.shelf.hold(&sharded(1, 0), "a", due_ms),
        rig.shelf.hold(&sharded(1, 1), "a", due_ms),
        // An unordered message in the same queue does not wait.
        rig.shelf.hold(&send(1, 2), "a", due_ms),
    ];
    rig.fall_due(due.to_vec());
    rig.shelf.until_completed(1).await;
    soon("more retries", until(|| rig.retries("busy") > 2)).await;
    assert_eq!(*stored.lock().unwrap(), [2]);
    neighbour_is_through.store(true, Ordering::SeqCst);
    rig.shelf.until_completed(3).await;
    assert_eq!(*stored.lock().unwrap(), [2, 0, 1]);
    let sent: Vec<_> = broker.requests_of(310).iter().map(number).collect();
    assert_eq!(sent.iter().filter(|number| **number == 1).count(), 1, "{sent:?}");
    rig.assert_idle(3);
}

/// Mixes busy, unavailable and rejection responses throughout the lane.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lane_is_stored_in_order_through_failures_of_every_kind() {
    const COUNT: usize = 300;
    let (broker, stored) = broker(|number, before| match number % 7 {
        2 if before < 2 => Reply::code(2),
        3 if before < 1 => Reply::code(17).remark("topic not exist"),
        5 if before < 1 => Reply::code(14),
        _ => Reply::stored(1, 0),
    })
    .await;
    let rig = Rig::start(&[("a", broker.address())]).await;
    let first = past() - 100;
    let due: Vec<_> = (0..COUNT)
        .map(|n| {
            let due_ms = first + i64::try_from(n / 50).unwrap();
            rig.shelf.hold(&sharded(1, n), "a", due_ms)
        })
        .collect();
    for part in due.chunks(11) {
        rig.fall_due(part.to_vec());
    }
    rig.shelf.until_completed(COUNT).await;
    assert_eq!(*stored.lock().unwrap(), (0..COUNT).collect::<Vec<_>>());
    rig.assert_idle(COUNT as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_message_holds_the_lane_until_it_is_parked() {
    let (broker, stored) = broker(|number, _| match number {
        0 => Reply::code(13).remark("the message is illegal"),
        _ => Reply::stored(1, 0),
    })
    .await;
    let pace = Pace { park_after: Duration::from_millis(60), ..pace() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    let brokers = [("a", broker.address())];
    let rig = Rig::start_with(&brokers, &name_server, Arc::new(SystemClock::new()), pace);
    let due = [0, 1, 2].map(|n| rig.shelf.hold(&sharded(1, n), "a", past()));
    rig.fall_due(due.to_vec());
    rig.shelf.until_completed(2).await;
    assert_eq!(*stored.lock().unwrap(), [1, 2]);
    let parked = rig.controls.parked().await;
    assert_eq!(parked.len(), 1);
    assert_eq!((parked[0].due, parked[0].why), (due[0], Parked::Refused(13)));
    let sent: Vec<_> = broker.requests_of(310).iter().map(number).collect();
    let refused = sent.iter().take_while(|number| **number == 0).count();
    assert!(refused >= 3, "{sent:?}");
    assert_eq!(sent[refused..], [1, 2]);
}
