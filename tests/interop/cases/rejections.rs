//! A send that is invalid or cannot be held is rejected immediately with a remark that names the
//! cause, and the connection remains usable (P1, P3, P12).

use crate::child_guard::now_ms;
use crate::driver::{Producer, Send, Sent};
use crate::harness::{self, RECEIVE_TIMEOUT, find};

const MESSAGE_ILLEGAL: i32 = 13;
const SYSTEM_ERROR: i32 = 1;

const TIME_PROPERTIES: [&str; 4] =
    ["__STARTDELIVERTIME", "TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"];

const INVALID_VALUES: [&str; 7] =
    [" ", "5e3", "5000L", "0x10", "1,000", "2031-01-01 00:00:00", "TIMER_DELAY_SEC"];

#[test]
fn rejects_non_numeric_values() {
    let harness = harness::lock();
    let topic = harness.topic("Unreadable", 1);
    let proxy = harness.default_proxy();
    let producer = harness.producer(&proxy.namesrv);
    let digits = "7".repeat(30_000);

    for kind in TIME_PROPERTIES {
        for value in INVALID_VALUES.into_iter().chain([digits.as_str(), "9223372036854775808"]) {
            for mode in ["sync", "async"] {
                let send = Send::new(&topic, "bad").with("mode", mode).property(kind, value);
                assert_rejected(&producer.send(&send), kind);
            }
        }
    }

    assert_eq!(harness.stored_count(&topic, 1), 0, "a rejected message was stored");
    assert_plain_send_works(&producer, &topic);
}

#[test]
fn rejects_negative_relative_delays() {
    let harness = harness::lock();
    let topic = harness.topic("Negative", 1);
    let proxy = harness.default_proxy();
    let producer = harness.producer(&proxy.namesrv);

    for kind in ["TIMER_DELAY_SEC", "TIMER_DELAY_MS"] {
        for value in [-1, i64::MIN] {
            assert_rejected(&producer.send(&Send::new(&topic, "bad").property(kind, value)), kind);
        }
    }

    assert_eq!(harness.stored_count(&topic, 1), 0);
    assert_plain_send_works(&producer, &topic);
}

#[test]
fn rejects_timestamps_in_seconds() {
    let harness = harness::lock();
    let topic = harness.topic("Seconds", 1);
    let proxy = harness.default_proxy();
    let producer = harness.producer(&proxy.namesrv);

    for kind in ["__STARTDELIVERTIME", "TIMER_DELIVER_MS"] {
        let sent = producer.send(&Send::new(&topic, "bad").property(kind, now_ms() / 1000 + 60));
        assert_rejected(&sent, kind);
        let text = sent.text.unwrap_or_default().to_lowercase();
        assert!(text.contains("second"), "the remark does not name the unit: {text}");
    }

    assert_eq!(harness.stored_count(&topic, 1), 0);
}

#[test]
fn rejects_delays_beyond_the_maximum() {
    let harness = harness::lock();
    let topic = harness.topic("TooFar", 1);
    let proxy = harness.default_proxy();
    let producer = harness.producer(&proxy.namesrv);
    let too_long_ms: i64 = 3_700 * 86_400_000;

    let delays = [
        ("__STARTDELIVERTIME", now_ms() + too_long_ms),
        ("TIMER_DELAY_SEC", too_long_ms / 1000),
        ("TIMER_DELAY_MS", too_long_ms),
        ("TIMER_DELIVER_MS", now_ms() + too_long_ms),
    ];
    for (kind, value) in delays {
        let sent = producer.send(&Send::new(&topic, "bad").property(kind, value));
        assert_rejected(&sent, kind);
        let text = sent.text.unwrap_or_default();
        assert!(text.contains("--max-delay"), "the remark does not name the flag: {text}");
    }
    assert_plain_send_works(&producer, &topic);
}

/// The longest properties that the proxy accepts must also be accepted by the broker at delivery.
#[test]
fn rejects_properties_too_long_for_the_broker() {
    let harness = harness::lock();
    let topic = harness.topic("Properties", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);

    let longest = (32_000..32_767).rev().find(|len| {
        let send =
            Send::new(&topic, "long").property("TIMER_DELAY_MS", 1).property("k", "v".repeat(*len));
        let sent = producer.send(&send);
        if !sent.ok {
            assert_rejected(&sent, "properties");
        }
        sent.ok
    });

    let message = direct_consumer.messages(1, RECEIVE_TIMEOUT).remove(0);
    assert_eq!(Some(message.properties["k"].len()), longest);
    assert!(longest > Some(32_600), "{longest:?}");
}

#[test]
fn invalid_level_is_relayed_for_the_broker_to_reject() {
    let harness = harness::lock();
    let topic = harness.topic("BadLevel", 1);
    let proxy = harness.default_proxy();
    let producer = harness.producer(&proxy.namesrv);
    let direct = harness.producer(&harness.cluster.namesrv);
    let send = Send::new(&topic, "bad").property("DELAY", "soon");

    let (via_proxy, via_broker) = (producer.send(&send), direct.send(&send));

    assert_eq!(via_proxy.code, Some(SYSTEM_ERROR), "{via_proxy:?}");
    assert_eq!(via_proxy.code, via_broker.code, "{via_broker:?}");
    assert_eq!(via_proxy.exception, via_broker.exception);
    assert_plain_send_works(&producer, &topic);
}

#[test]
fn one_way_send_with_invalid_delay_is_relayed() {
    let harness = harness::lock();
    let topic = harness.topic("UnreadableOneWay", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);

    for kind in TIME_PROPERTIES {
        producer.must_send(
            &Send::new(&topic, kind).with("mode", "oneway").property(kind, "not a number"),
        );
    }

    let messages = direct_consumer.messages(TIME_PROPERTIES.len(), RECEIVE_TIMEOUT);
    for kind in TIME_PROPERTIES {
        assert_eq!(find(&messages, kind).properties[kind], "not a number");
    }
    assert_plain_send_works(&producer, &topic);
}

fn assert_rejected(sent: &Sent, kind: &str) {
    assert!(!sent.ok, "accepted: {sent:?}");
    assert_eq!(sent.code, Some(MESSAGE_ILLEGAL), "{sent:?}");
    assert_eq!(sent.exception.as_deref(), Some("MQBrokerException"), "{sent:?}");
    let text = sent.text.as_deref().unwrap_or_default();
    assert!(text.contains(kind), "the remark does not name {kind}: {text}");
    assert!(text.len() < 2000, "the remark is too long: {} bytes", text.len());
}

/// Asserts that a plain send still succeeds.
fn assert_plain_send_works(producer: &Producer<'_>, topic: &str) {
    let sent = producer.must_send(&Send::new(topic, "plain, afterwards"));
    assert_eq!(sent.result().send_status, "SEND_OK");
}
