//! A delivered message is not delayed again by leftover properties, and looks to the consumer as if
//! the broker had delayed it. Each message is compared with a plain copy sent directly.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::child_guard::now_ms;
use crate::driver::{Message, Send};
use crate::harness::{self, Harness, RECEIVE_TIMEOUT, assert_held_until, find};

const SCHEDULE_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
const LEVELS: u32 = 18;

#[test]
fn held_message_is_not_delayed_again_by_the_broker() {
    let harness = harness::lock();
    let topic = harness.topic("Residue", 4);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);
    let direct = harness.producer(&harness.cluster.namesrv);
    let before = level_queue_offsets(&harness);
    let at_ms = now_ms() + 1200;
    let at = at_ms.to_string();
    let overridden = (at_ms - 3_600_000).to_string();
    let cases: [&[(&str, &str)]; 8] = [
        &[("DELAY", "1")],
        &[("__STARTDELIVERTIME", &at)],
        &[("TIMER_DELAY_SEC", "1")],
        &[("TIMER_DELAY_MS", "1100")],
        &[("TIMER_DELIVER_MS", &at)],
        &[("DELAY", "1"), ("__STARTDELIVERTIME", &overridden)],
        &[("DELAY", "1"), ("TIMER_DELAY_SEC", "2"), ("TIMER_DELAY_MS", "2000")],
        &[("TIMER_DELAY_MS", "1000"), ("TIMER_DELIVER_MS", &overridden)],
    ];

    direct.must_send(&send_with_all_fields(&topic, "plain"));
    for (i, delays) in cases.iter().enumerate() {
        let mut send = send_with_all_fields(&topic, &format!("held {i}"));
        for (name, value) in *delays {
            send = send.property(name, value);
        }
        let is_absolute = super::delay_properties::is_absolute(delays[0].0);
        let due_ms = if is_absolute { at_ms } else { i64::MAX };
        assert_held_until(&producer.must_send(&send), &proxy, due_ms);
    }

    let messages =
        direct_consumer.messages(cases.len() + 1, Duration::from_secs(3) + RECEIVE_TIMEOUT);
    let plain = producer_properties(find(&messages, "plain"));
    assert_eq!(plain["KEYS"], "order-17 customer-4");
    assert_eq!(plain["TAGS"], "A");
    for (i, delays) in cases.iter().enumerate() {
        let mut expected = plain.clone();
        // The delay level is kept, as it is when a broker delays a message. So is an absolute time
        // that has passed: a 4.x broker ignores it, and a signature that covers it stays valid.
        expected.extend(
            delays
                .iter()
                .filter(|(name, value)| *name == "DELAY" || *value == at || *value == overridden)
                .map(|&(name, value)| (name.to_owned(), value.to_owned())),
        );
        let mut held = producer_properties(find(&messages, &format!("held {i}")));
        let has_due_timestamp = held.remove("DUE_TIMESTAMP").is_some();
        assert_eq!(held, expected, "sent with {delays:?}");
        // DUE_TIMESTAMP replaces a relative delay, or corrects a time that a level overrode.
        let is_relative = delays.iter().any(|(name, _)| name.starts_with("TIMER_DELAY_"));
        let is_overridden = delays.len() > 1 && delays[0].0 == "DELAY";
        assert_eq!(has_due_timestamp, is_relative || is_overridden, "sent with {delays:?}");
    }
    assert_eq!(level_queue_offsets(&harness), before, "SCHEDULE_TOPIC_XXXX grew");
    assert_eq!(harness.stored_count(&topic, 4), 9);
}

#[test]
fn a_forwarded_message_gets_its_new_time_and_not_its_old_level() {
    let harness = harness::lock();
    let (topic, proxy) = (harness.topic("Forwarded", 1), harness.default_proxy());
    let (consumer, producer) = (harness.direct_consumer(&topic), harness.producer(&proxy.namesrv));
    // A broker delays a retry in the same way.
    let delayed = Send::new(&topic, "first").with("delayLevel", 1);
    harness.producer(&harness.cluster.namesrv).must_send(&delayed);
    producer.must_send(&delayed);
    let due_ms = now_ms() + 1_800_000;
    for received in consumer.messages(2, RECEIVE_TIMEOUT) {
        assert_eq!(received.properties["DELAY"], "1");
        let send = Send::new(&topic, "again").property("__STARTDELIVERTIME", due_ms);
        producer.must_send(
            &received
                .properties
                .iter()
                .fold(send, |send, (name, value)| send.property(name, value)),
        );
    }
    let forwarded = proxy.export_json().into_iter().filter(|it| it["body"] == "again");
    assert_eq!(Vec::from_iter(forwarded.map(|it| it["dueMs"].clone())), [due_ms; 2]);
}

/// The max offsets of the broker's 18 delay level queues.
pub(super) fn level_queue_offsets(harness: &Harness) -> Vec<i64> {
    (0..LEVELS).map(|queue| harness.max_offset(SCHEDULE_TOPIC, queue)).collect()
}

fn send_with_all_fields(topic: &str, body: &str) -> Send {
    Send::new(topic, body)
        .with("tags", "A")
        .with("keys", "order-17 customer-4")
        .with("wait", false)
        .property("user-text", "gr\u{fc}n \u{1f34f}")
        .property("user-empty-looking", " ")
}

/// The properties without the unique key and without those that the consumer's client adds.
fn producer_properties(message: &Message) -> BTreeMap<String, String> {
    let mut properties = message.properties.clone();
    assert_eq!(properties.get("UNIQ_KEY"), Some(&message.uniq_key));
    properties.retain(|name, _| {
        !matches!(name.as_str(), "UNIQ_KEY" | "MIN_OFFSET" | "MAX_OFFSET" | "CONSUME_START_TIME")
    });
    properties
}
