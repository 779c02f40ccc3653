//! Request-reply messages. A delayed request is delivered when it is due, but is
//! rejected immediately if the sender would time out first.

use crate::driver::{Message, Producer, Send};
use crate::harness::{self, DueWindow, RECEIVE_TIMEOUT};

const DELAY_MS: i64 = 1500;
const REQUEST_TIMEOUT_MS: i64 = 120_000;

#[test]
fn delayed_request_is_delivered_and_gets_a_reply() {
    let harness = harness::lock();
    let topic = harness.topic("Request", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);
    let replier = harness.producer(&harness.cluster.namesrv);

    for (number, delay_ms) in [DELAY_MS, 0].into_iter().enumerate() {
        let send =
            Send::new(&topic, "ping").with("mode", "request").with("timeoutMs", REQUEST_TIMEOUT_MS);
        let id = producer.begin(&send.property("TIMER_DELAY_MS", delay_ms));
        let request = direct_consumer.messages(number + 1, RECEIVE_TIMEOUT).swap_remove(number);
        reply(&replier, &request);
        let sent = producer.finish(id);

        assert_eq!(sent.reply.as_deref(), Some("pong"), "{sent:?}");
        DueWindow::after(&sent, delay_ms).check(&request);
    }
    assert_eq!(harness.stored_count(&topic, 1), 2);
}

#[test]
fn request_delayed_past_its_timeout_is_rejected() {
    let harness = harness::lock();
    let topic = harness.topic("LateRequest", 1);
    let proxy = harness.default_proxy();
    let producer = harness.producer(&proxy.namesrv);

    let send =
        Send::new(&topic, "ping").with("mode", "request").with("timeoutMs", REQUEST_TIMEOUT_MS);
    let sent =
        producer.finish(producer.begin(&send.property("TIMER_DELAY_MS", REQUEST_TIMEOUT_MS)));

    assert_eq!(sent.exception.as_deref(), Some("MQClientException"), "{sent:?}");
    // The client may wake the caller before it records the cause.
    assert!(matches!(sent.code, None | Some(13)), "{sent:?}");
    assert!(sent.answered_ms - sent.sent_ms < REQUEST_TIMEOUT_MS / 2, "slow rejection: {sent:?}");
    assert_eq!(harness.stored_count(&topic, 1), 0);
}

/// Sends a reply like the one built by `MessageUtil.createReplyMessage`.
fn reply(replier: &Producer<'_>, request: &Message) {
    let mut reply = Send::new(&format!("{}_REPLY_TOPIC", request.properties["CLUSTER"]), "pong")
        .property("MSG_TYPE", "reply");
    for name in ["CORRELATION_ID", "REPLY_TO_CLIENT", "TTL"] {
        reply = reply.property(name, &request.properties[name]);
    }
    replier.must_send(&reply);
}
