//! A send that is invalid or cannot be held is rejected immediately with a remark that names the
//! cause, and the connection remains usable (P1, P3, P12).

use crate::child_guard::now_ms;
use crate::driver::{Producer, Send, Sent};
use crate::harness::{self, GRACE, find};

/// Well below the client's 3 s timeout, so that a missing response is detected.
const ANSWERED_WITHIN_MS: i64 = 1000;

const MESSAGE_ILLEGAL: i32 = 13;
const SYSTEM_ERROR: i32 = 1;

const TIMED: [&str; 4] =
    ["__STARTDELIVERTIME", "TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"];

const UNREADABLE: [&str; 7] =
    [" ", "5e3", "5000L", "0x10", "1,000", "2031-01-01 00:00:00", "TIMER_DELAY_SEC"];

#[test]
fn values_that_are_no_numbers() {
    let stage = harness::take();
    let topic = stage.topic("Unreadable", 1);
    let proxy = stage.proxy();
    let producer = stage.producer(&proxy.namesrv);
    let digits = "7".repeat(30_000);

    for kind in TIMED {
        for value in UNREADABLE.into_iter().chain([digits.as_str(), "9223372036854775808"]) {
            for mode in ["sync", "async"] {
                let send = Send::new(&topic, "bad").with("mode", mode).property(kind, value);
                assert_refused(&producer.send(&send), kind);
            }
        }
    }

    assert_eq!(stage.stored(&topic, 1), 0, "a rejected message was stored");
    assert_still_good(&producer, &topic);
}

#[test]
fn relative_delays_below_zero() {
    let stage = harness::take();
    let topic = stage.topic("Negative", 1);
    let proxy = stage.proxy();
    let producer = stage.producer(&proxy.namesrv);

    for kind in ["TIMER_DELAY_SEC", "TIMER_DELAY_MS"] {
        for value in [-1, i64::MIN] {
            assert_refused(&producer.send(&Send::new(&topic, "bad").property(kind, value)), kind);
        }
    }

    assert_eq!(stage.stored(&topic, 1), 0);
    assert_still_good(&producer, &topic);
}

#[test]
fn seconds_where_milliseconds_belong() {
    let stage = harness::take();
    let topic = stage.topic("Seconds", 1);
    let proxy = stage.proxy();
    let producer = stage.producer(&proxy.namesrv);

    for kind in ["__STARTDELIVERTIME", "TIMER_DELIVER_MS"] {
        let sent = producer.send(&Send::new(&topic, "bad").property(kind, now_ms() / 1000 + 60));
        assert_refused(&sent, kind);
        let text = sent.text.unwrap_or_default().to_lowercase();
        assert!(text.contains("second"), "the remark does not name the unit: {text}");
    }

    assert_eq!(stage.stored(&topic, 1), 0);
}

#[test]
fn further_ahead_than_allowed() {
    let stage = harness::take();
    let topic = stage.topic("TooFar", 1);
    let proxy = stage.proxy();
    let producer = stage.producer(&proxy.namesrv);
    let days_400_ms: i64 = 400 * 86_400_000;

    let asked = [
        ("__STARTDELIVERTIME", now_ms() + days_400_ms),
        ("TIMER_DELAY_SEC", days_400_ms / 1000),
        ("TIMER_DELAY_MS", days_400_ms),
        ("TIMER_DELIVER_MS", now_ms() + days_400_ms),
    ];
    for (kind, value) in asked {
        let sent = producer.send(&Send::new(&topic, "bad").property(kind, value));
        assert_refused(&sent, kind);
        let text = sent.text.unwrap_or_default();
        assert!(text.contains("--max-delay"), "the remark does not name the flag: {text}");
    }
    assert_still_good(&producer, &topic);
}

/// The longest properties that the proxy accepts must also be accepted by the broker at delivery.
#[test]
fn more_properties_than_the_broker_can_store() {
    let stage = harness::take();
    let topic = stage.topic("Properties", 1);
    let proxy = stage.proxy();
    let witness = stage.witness(&topic);
    let producer = stage.producer(&proxy.namesrv);

    let longest = (32_000..32_767).rev().find(|len| {
        let send =
            Send::new(&topic, "long").property("TIMER_DELAY_MS", 1).property("k", "v".repeat(*len));
        let sent = producer.send(&send);
        if !sent.ok {
            assert_refused(&sent, "properties");
        }
        sent.ok
    });

    let message = witness.messages(1, GRACE).remove(0);
    assert_eq!(Some(message.properties["k"].len()), longest);
    assert!(longest > Some(32_600), "{longest:?}");
}

#[test]
fn an_unreadable_level_is_the_brokers_to_refuse() {
    let stage = harness::take();
    let topic = stage.topic("BadLevel", 1);
    let proxy = stage.proxy();
    let producer = stage.producer(&proxy.namesrv);
    let direct = stage.producer(&stage.cluster.namesrv);
    let send = Send::new(&topic, "bad").property("DELAY", "soon");

    let (through, straight) = (producer.send(&send), direct.send(&send));

    assert_eq!(through.code, Some(SYSTEM_ERROR), "{through:?}");
    assert_eq!(through.code, straight.code, "{straight:?}");
    assert_eq!(through.exception, straight.exception);
    assert_still_good(&producer, &topic);
}

#[test]
fn an_unreadable_one_way_send_is_relayed() {
    let stage = harness::take();
    let topic = stage.topic("UnreadableOneWay", 1);
    let proxy = stage.proxy();
    let witness = stage.witness(&topic);
    let producer = stage.producer(&proxy.namesrv);

    for kind in TIMED {
        producer.must_send(
            &Send::new(&topic, kind).with("mode", "oneway").property(kind, "not a number"),
        );
    }

    let messages = witness.messages(TIMED.len(), GRACE);
    for kind in TIMED {
        assert_eq!(find(&messages, kind).properties[kind], "not a number");
    }
    assert_still_good(&producer, &topic);
}

fn assert_refused(sent: &Sent, kind: &str) {
    assert!(!sent.ok, "accepted: {sent:?}");
    assert_eq!(sent.code, Some(MESSAGE_ILLEGAL), "{sent:?}");
    assert_eq!(sent.exception.as_deref(), Some("MQBrokerException"), "{sent:?}");
    let text = sent.text.as_deref().unwrap_or_default();
    assert!(text.contains(kind), "the remark does not name {kind}: {text}");
    assert!(text.len() < 2000, "the remark is too long: {} bytes", text.len());
    let took = sent.answered_ms - sent.sent_ms;
    assert!(took < ANSWERED_WITHIN_MS, "the response took {took} ms: {sent:?}");
}

/// Asserts that a plain send still succeeds.
fn assert_still_good(producer: &Producer<'_>, topic: &str) {
    let sent = producer.must_send(&Send::new(topic, "plain, afterwards"));
    assert_eq!(sent.result().send_status, "SEND_OK");
}
