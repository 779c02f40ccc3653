//! Request-reply messages. A delayed request is delivered on time, but is rejected immediately if
//! the sender would time out first.

use crate::driver::{Message, Producer, Send};
use crate::harness::{self, Due, GRACE};

const DELAY_MS: i64 = 1500;
const WAITS_MS: i64 = 20_000;

#[test]
fn a_request_with_a_delay_comes_at_its_time_and_is_answered() {
    let stage = harness::take();
    let topic = stage.topic("Request", 1);
    let proxy = stage.proxy();
    let witness = stage.witness(&topic);
    let producer = stage.producer(&proxy.namesrv);
    let replier = stage.producer(&stage.cluster.namesrv);

    for (number, delay_ms) in [DELAY_MS, 0].into_iter().enumerate() {
        let send = Send::new(&topic, "ping").with("mode", "request").with("timeoutMs", WAITS_MS);
        let id = producer.begin(&send.property("TIMER_DELAY_MS", delay_ms));
        let request = witness.messages(number + 1, GRACE).swap_remove(number);
        reply(&replier, &request);
        let sent = producer.finish(id);

        assert_eq!(sent.reply.as_deref(), Some("pong"), "{sent:?}");
        Due::after(&sent, delay_ms).check(&request);
    }
    assert_eq!(stage.stored(&topic, 1), 2);
}

#[test]
fn a_request_that_would_be_answered_too_late_is_refused() {
    let stage = harness::take();
    let topic = stage.topic("LateRequest", 1);
    let proxy = stage.proxy();
    let producer = stage.producer(&proxy.namesrv);

    let send = Send::new(&topic, "ping").with("mode", "request").with("timeoutMs", WAITS_MS);
    let sent = producer.finish(producer.begin(&send.property("TIMER_DELAY_MS", WAITS_MS)));

    assert_eq!(sent.exception.as_deref(), Some("MQClientException"), "{sent:?}");
    // The client may wake the caller before it records the cause.
    assert!(matches!(sent.code, None | Some(13)), "{sent:?}");
    assert!(sent.answered_ms - sent.sent_ms < WAITS_MS / 2, "slow rejection: {sent:?}");
    assert_eq!(stage.stored(&topic, 1), 0);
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
