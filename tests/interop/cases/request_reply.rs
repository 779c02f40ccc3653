//! `request` of the stock client, which waits for a reply: with a delay it comes at its time, and one
//! whose reply could only come too late is refused at once.

use crate::driver::{Message, Producer, Send};
use crate::harness::{self, Due, GRACE};

const DELAY_MS: i64 = 1500;
/// How long the sender waits for its reply.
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
    // The client may wake its caller before it has noted why.
    assert!(matches!(sent.code, None | Some(13)), "{sent:?}");
    assert!(sent.answered_ms - sent.sent_ms < WAITS_MS / 2, "it waited in vain: {sent:?}");
    assert_eq!(stage.stored(&topic, 1), 0);
}

/// As a consumer would with the client's `MessageUtil.createReplyMessage`.
fn reply(replier: &Producer<'_>, request: &Message) {
    let mut reply = Send::new(&format!("{}_REPLY_TOPIC", request.properties["CLUSTER"]), "pong")
        .property("MSG_TYPE", "reply");
    for name in ["CORRELATION_ID", "REPLY_TO_CLIENT", "TTL"] {
        reply = reply.property(name, &request.properties[name]);
    }
    replier.must_send(&reply);
}
