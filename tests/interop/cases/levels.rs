//! A delivered message keeps its delay level, as it does when a broker delays it. A consumer can
//! therefore resend the message and receive it again after the same delay.

use crate::driver::{Message, Send};
use crate::harness::{self, DueWindow, RECEIVE_TIMEOUT, assert_held, find};

const LEVEL_1_MS: i64 = 1_000;

#[test]
fn resent_message_is_delayed_again() {
    let harness = harness::lock();
    let topic = harness.topic("SentOn", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);
    let mut send = Send::new(&topic, "try 1").with("tags", "A").with("delayLevel", 1);
    for hop in 1..=3 {
        let sent = producer.must_send(&send);
        assert_held(&sent, &proxy);
        let messages = direct_consumer.messages(hop, RECEIVE_TIMEOUT);
        let message = find(&messages, &format!("try {hop}"));
        DueWindow::after(&sent, LEVEL_1_MS).check(message);
        assert_eq!(message.properties.get("DELAY").map(String::as_str), Some("1"), "{message:?}");
        send = resend_of(message, &topic, &format!("try {}", hop + 1));
    }
}

/// Builds a send with all properties of a consumed message.
fn resend_of(message: &Message, topic: &str, body: &str) -> Send {
    let properties = message.properties.iter();
    properties.fold(Send::new(topic, body), |send, (name, value)| send.property(name, value))
}
