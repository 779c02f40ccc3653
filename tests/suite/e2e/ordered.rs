//! Ordered topics keep their order when the broker is busy and across a restart.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use super::harness::{Proxy, START, TestClock, body_of, cluster_body, hold_all, until};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer};

/// Starts a broker that rejects the message "first" once, with `code`. Also returns the bodies that
/// it stores, in order.
async fn broker_rejecting_once(
    code: i32,
    remark: &'static str,
) -> (ScriptedPeer, Arc<Mutex<Vec<String>>>) {
    let stored: Arc<Mutex<Vec<String>>> = Arc::default();
    let (log, first) = (Arc::clone(&stored), AtomicBool::new(true));
    let broker = ScriptedPeer::start(move |seen| {
        if seen.code() != 310 {
            return Act::Reply(Reply::code(0));
        }
        let body = body_of(seen);
        if body == "first" && first.swap(false, Ordering::SeqCst) {
            return Act::Reply(Reply::code(code).remark(remark));
        }
        log.lock().unwrap().push(body);
        Act::Reply(Reply::stored(1, 0))
    });
    (broker.await, stored)
}

/// The proxy knows that the topic is ordered only from its saved file, not from the name server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordered_topic_keeps_its_order_after_a_restart() {
    let (broker, stored) = broker_rejecting_once(2, "[OVERLOAD]system busy").await;
    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let namesrv = ScriptedPeer::start(move |seen| match seen.code() {
        219 => Act::Reply(Reply::code(3).remark("not now")),
        _ => Act::Reply(Reply::body(cluster.clone())),
    })
    .await;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let saved = r#"{"format":1,"topics":["ledger"]}"#;
    std::fs::write(data.join("order-topics.json"), saved).unwrap();
    let clock = TestClock::new();
    let servers = vec![namesrv.address()];
    let mut proxy = Proxy::start_in(Arc::clone(&dir), servers.clone(), clock.clone()).await;
    proxy.ready().await;
    let due = START + 60_000;
    let properties = format!("TIMER_DELIVER_MS\u{1}{due}");
    let sends = ["first", "second", "third"];
    let sends = sends.map(|body| send_v2("ledger", 1, &properties, body));
    hold_all(&mut proxy.client().await, sends.to_vec()).await;
    proxy.stop().await;
    clock.set(due);
    let mut proxy = Proxy::start_in(dir, servers, clock).await;
    proxy.ready().await;
    until("three stored messages", || stored.lock().unwrap().len() == 3).await;
    assert_eq!(*stored.lock().unwrap(), ["first", "second", "third"]);
    proxy.delivered(3).await;
    assert_eq!(proxy.retries("busy"), 1);
    proxy.stop().await;
}

/// On an unordered topic, a message is overtaken only if the broker rejects that specific message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_message_is_overtaken_on_an_unordered_topic() {
    let (broker, stored) = broker_rejecting_once(13, "the message is illegal").await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let due = START + 60_000;
    let properties = format!("TIMER_DELIVER_MS\u{1}{due}");
    let sends = ["first", "second", "third"];
    let sends = sends.map(|body| send_v2("ledger", 1, &properties, body));
    hold_all(&mut proxy.client().await, sends.to_vec()).await;
    clock.set(due);
    until("three stored messages", || stored.lock().unwrap().len() == 3).await;
    assert_eq!(*stored.lock().unwrap(), ["second", "third", "first"]);
    proxy.delivered(3).await;
    proxy.stop().await;
}
