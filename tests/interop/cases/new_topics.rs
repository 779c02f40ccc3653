//! A topic is auto-created when its first delayed message is held, so consumers can subscribe
//! before the message is due.

use std::time::Duration;

use serde_json::json;

use crate::child_guard::{now_ms, poll_until};
use crate::cluster::{BROKER_NAME, route};
use crate::driver::{Client, Consumer, Send};
use crate::harness::{self, DueWindow, MAX_LATENESS_MS, assert_held};

/// A consumer discovers the topic in one rebalance, registers with its next heartbeat, and gets
/// queues in the next rebalance: 2 to 4.5 s after the topic is created.
const HEARTBEAT_MS: i64 = 500;
const DELAY_MS: i64 = 6_000;

#[test]
fn consumer_of_new_topic_gets_first_message_on_time() {
    let harness = harness::lock();
    let java = harness.driver(Client::JAVA_4_9_7_EAGER);
    let proxy = harness.proxy();
    let topic = format!("New-{}", std::process::id());
    let producer = harness.producer(&proxy.namesrv);
    let options = json!({"heartbeatMs": HEARTBEAT_MS, "await": false});
    let consumer = Consumer::start_with(&java, &proxy.namesrv, &topic, &options);

    let sent = producer.must_send(&Send::new(&topic, "first").property("TIMER_DELAY_MS", DELAY_MS));

    assert_held(&sent, &proxy);
    // The broker registers the topic with the name server asynchronously.
    let routed =
        || route(&harness.cluster.namesrv, &topic).filter(|body| body.contains(BROKER_NAME));
    poll_until(Duration::from_secs(1), || format!("a route for {topic}"), routed);
    let due = DueWindow::after(&sent, DELAY_MS);
    let messages = consumer.messages(1, due.timeout());
    let late = now_ms() - due.latest_ms;
    assert!(late <= MAX_LATENESS_MS, "received {late} ms late");
    due.check(&messages[0]);
    assert_eq!(harness.stored_count(&topic, 4), 1, "the topic probe was stored");
}
