//! A send whose due time has just passed waits behind the due messages of its queue that are not
//! yet delivered. If there are none, it is relayed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{Proxy, START, TestClock, body_of, hold_all, is_from_proxy};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, ack_sends};

fn due_at(due_ms: i64, queue: i32, body: &str) -> Command {
    send_v2("Orders", queue, &format!("__STARTDELIVERTIME\u{1}{due_ms}"), body.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn past_due_send_waits_behind_undelivered_due_messages() {
    let busy = Arc::new(AtomicBool::new(true));
    let broker = ScriptedPeer::start({
        let busy = Arc::clone(&busy);
        move |seen| match body_of(seen).as_str() {
            "first" if busy.load(Ordering::SeqCst) => Act::Reply(Reply::code(2).remark("busy")),
            _ => ack_sends(seen),
        }
    })
    .await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let due = START + 1_000;
    hold_all(&mut client, vec![due_at(due, 0, "first")]).await;
    clock.set(due + 5);
    assert!(is_from_proxy(&client.call(due_at(due + 5, 0, "second"), 1).await));
    // Plain sends, sends to other queues and half messages are relayed without waiting.
    let half = format!("TRAN_MSG\u{1}true\u{2}__STARTDELIVERTIME\u{1}{due}");
    let others = [
        send_v2("Orders", 0, "KEYS\u{1}k", "plain"),
        due_at(due, 1, "other queue"),
        send_v2("Orders", 0, &half, "half"),
    ];
    for (opaque, send) in (2..).zip(others) {
        assert!(!is_from_proxy(&client.call(send, opaque).await));
    }
    busy.store(false, Ordering::SeqCst);
    proxy.delivered(2).await;
    let stored: Vec<_> = broker.requests_of(310).iter().map(body_of).collect();
    let position = |body| stored.iter().rposition(|stored| stored == body);
    assert!(position("first") < position("second"), "{stored:?}");
    assert!(!is_from_proxy(&client.call(due_at(due, 0, "third"), 9).await), "the lane is empty");
    drop(client);
    proxy.stop().await;
}

/// Some clients sign requests even if the broker has ACL disabled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signed_send_does_not_overtake_when_acl_is_disabled() {
    let broker = ScriptedPeer::start(|seen| match body_of(seen).as_str() {
        "first" => Act::Reply(Reply::code(2).remark("busy")),
        _ => ack_sends(seen),
    })
    .await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    hold_all(&mut client, vec![due_at(START + 1_000, 0, "first")]).await;
    clock.set(START + 1_005);
    let mut second = send_v2("Orders", 0, "TIMER_DELAY_MS\u{1}0\u{2}", "second");
    second.header.ext.set("Signature".into(), "s".into());
    assert!(is_from_proxy(&client.call(second, 1).await));
}

/// A held message due in the current millisecond goes first, whether it is still in the wheel or
/// already in dispatch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_send_for_the_same_millisecond_does_not_overtake() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let mut expected = Vec::new();
    for round in 1..=200 {
        let due = START + 10 * round;
        let (first, second) = (format!("{round} first"), format!("{round} second"));
        hold_all(&mut client, vec![due_at(due, 0, &first)]).await;
        clock.set(due);
        client.call(due_at(due, 0, &second), 1).await;
        expected.extend([first, second]);
        broker.until_requests(310, expected.len()).await;
    }
    let stored: Vec<_> = broker.requests_of(310).iter().map(body_of).collect();
    assert_eq!(stored, expected);
    drop(client);
    proxy.stop().await;
}
