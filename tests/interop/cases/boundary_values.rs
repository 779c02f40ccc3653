//! Due times at or before the current time, and out-of-range delay levels (P2, P6).

use std::time::Duration;

use crate::child_guard::now_ms;
use crate::driver::Send;
use crate::harness::{self, DueWindow, RECEIVE_TIMEOUT, assert_held, assert_relayed, find};

#[test]
fn past_times_and_zero_delays_are_relayed_unchanged() {
    let harness = harness::lock();
    let topic = harness.topic("Past", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);
    let now = now_ms();
    let delays = [
        ("__STARTDELIVERTIME", now - 1),
        ("__STARTDELIVERTIME", 0),
        ("__STARTDELIVERTIME", -1),
        ("__STARTDELIVERTIME", i64::MIN),
        ("TIMER_DELIVER_MS", now - 1),
        ("TIMER_DELIVER_MS", 0),
        ("TIMER_DELIVER_MS", -1),
        ("TIMER_DELIVER_MS", i64::MIN),
        ("TIMER_DELAY_SEC", 0),
        ("TIMER_DELAY_MS", 0),
        ("DELAY", 0),
        ("DELAY", -1),
        ("DELAY", i64::from(i32::MIN)),
    ];

    for (kind, value) in delays {
        let send = Send::new(&topic, &format!("{kind}={value}")).property(kind, value);
        assert_relayed(&producer.must_send(&send), &harness.cluster);
    }

    let messages = direct_consumer.messages(delays.len(), RECEIVE_TIMEOUT);
    for (kind, value) in delays {
        let message = find(&messages, &format!("{kind}={value}"));
        assert_eq!(message.properties[kind], value.to_string(), "modified: {message:?}");
    }
    assert_eq!(harness.stored_count(&topic, 1), 13);
}

/// A stock broker ignores a property with an empty value, so it does not request a delay.
#[test]
fn empty_value_is_relayed() {
    let harness = harness::lock();
    let topic = harness.topic("Empty", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);
    let kinds =
        ["DELAY", "__STARTDELIVERTIME", "TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"];

    for kind in kinds {
        let sent = producer.must_send(&Send::new(&topic, kind).property(kind, ""));
        assert_relayed(&sent, &harness.cluster);
    }

    let messages = direct_consumer.messages(kinds.len(), RECEIVE_TIMEOUT);
    for kind in kinds {
        assert_eq!(find(&messages, kind).properties.get(kind), None);
    }
}

#[test]
fn delays_of_a_few_milliseconds_are_never_early() {
    let harness = harness::lock();
    let topic = harness.topic("Close", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);
    super::delay_properties::warm_up(&harness, &proxy.namesrv);

    let mut expected = Vec::new();
    for round in 0..5 {
        for ahead_ms in [0, 1, 3, 10] {
            let body = format!("round {round}, {ahead_ms} ms ahead");
            let at = now_ms() + ahead_ms;
            let sent =
                producer.must_send(&Send::new(&topic, &body).property("__STARTDELIVERTIME", at));
            // Whether it is held or relayed depends on timing. It must never be early.
            expected
                .push((body, DueWindow { earliest_ms: at, latest_ms: at.max(sent.answered_ms) }));
        }
    }

    let messages = direct_consumer.messages(expected.len(), RECEIVE_TIMEOUT);
    for (body, due) in &expected {
        due.check(find(&messages, body));
    }
    assert_eq!(harness.stored_count(&topic, 1), 20);
}

#[test]
fn level_beyond_the_table_uses_the_last_level() {
    let harness = harness::lock();
    let topic = harness.topic("LastLevel", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);

    for level in ["18", "19", "2147483647"] {
        assert_held(
            &producer.must_send(&Send::new(&topic, level).property("DELAY", level)),
            &proxy,
        );
    }
    let sent = producer.must_send(&Send::new(&topic, "level 1").property("DELAY", 1));

    let messages = direct_consumer.messages(1, Duration::from_secs(1) + RECEIVE_TIMEOUT);
    DueWindow::after(&sent, 1000).check(find(&messages, "level 1"));
    assert_eq!(harness.stored_count(&topic, 1), 1, "a message with a 2 h delay was delivered");
}
