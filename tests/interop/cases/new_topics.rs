//! A topic is auto-created when its first delayed message is held, so consumers can subscribe
//! before the message is due.

use serde_json::json;

use crate::child_guard::poll_until;
use crate::cluster::{BROKER_NAME, route};
use crate::driver::{Client, Consumer, Send};
use crate::harness::{self, RECEIVE_TIMEOUT, assert_held};

/// A consumer discovers the topic in one rebalance, registers with its next heartbeat, and gets
/// queues in the next rebalance: 2 to 4.5 s after the topic is created.
const HEARTBEAT_MS: i64 = 500;

#[test]
fn consumer_of_new_topic_joins_before_the_first_message_is_due() {
    let harness = harness::lock();
    let java = harness.driver(Client::JAVA_4_9_7_EAGER);
    let proxy = harness.default_proxy();
    let topic = format!("New-{}", std::process::id());
    let producer = harness.producer(&proxy.namesrv);
    let options = json!({"heartbeatMs": HEARTBEAT_MS, "await": false});
    let consumer = Consumer::start_with(&java, &proxy.namesrv, &topic, &options);

    let sent = producer.must_send(&Send::new(&topic, "first").property("TIMER_DELAY_SEC", 3_600));

    assert_held(&sent, &proxy);
    // The broker registers the topic with the name server asynchronously.
    let routed =
        || route(&harness.cluster.namesrv, &topic).filter(|body| body.contains(BROKER_NAME));
    poll_until(RECEIVE_TIMEOUT, || format!("a route for {topic}"), routed);
    let has_joined = || harness.cluster.has_consumer(&consumer.group()).then_some(());
    poll_until(RECEIVE_TIMEOUT, || "the consumer's heartbeat".to_owned(), has_joined);
    proxy.deliver_now(&sent.result().offset_msg_id);
    assert_eq!(consumer.messages(1, RECEIVE_TIMEOUT)[0].body.as_deref(), Some("first"));
    assert_eq!(harness.stored_count(&topic, 4), 1, "the topic probe was stored");
}
