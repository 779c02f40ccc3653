//! A message arrives with its level, as from a broker's own timer. So a consumer that is not ready for it
//! sends on what it got, and has it again after the same time.

use crate::driver::{Message, Send};
use crate::harness::{self, Due, GRACE, assert_held, find};

const LEVEL_1_MS: i64 = 1_000;

#[test]
fn what_is_sent_on_is_delayed_again() {
    let stage = harness::take();
    let topic = stage.topic("SentOn", 1);
    let proxy = stage.proxy();
    let witness = stage.witness(&topic);
    let producer = stage.producer(&proxy.namesrv);
    let mut send = Send::new(&topic, "try 1").with("tags", "A").with("delayLevel", 1);
    for hop in 1..=3 {
        let sent = producer.must_send(&send);
        assert_held(&sent, &proxy);
        let messages = witness.messages(hop, GRACE);
        let message = find(&messages, &format!("try {hop}"));
        Due::after(&sent, LEVEL_1_MS).check(message);
        assert_eq!(message.properties.get("DELAY").map(String::as_str), Some("1"), "{message:?}");
        send = sent_on(message, &topic, &format!("try {}", hop + 1));
    }
}

/// With all properties that the consumer's copy has.
fn sent_on(message: &Message, topic: &str, body: &str) -> Send {
    let properties = message.properties.iter();
    properties.fold(Send::new(topic, body), |send, (name, value)| send.property(name, value))
}
