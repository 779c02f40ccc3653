//! Every delay property in every send mode: the message is held, the producer gets a complete
//! response, and delivery is not early.

use std::time::Duration;

use crate::child_guard::now_ms;
use crate::cluster::{BROKER_NAME, route};
use crate::driver::{Consumer, Producer, Send, Sent};
use crate::harness::{
    self, DueWindow, Harness, RECEIVE_TIMEOUT, REGION, assert_held, assert_held_until,
    assert_relayed, find,
};
use crate::process::ProxyProcess;

const MODES: [&str; 4] = ["sync", "async", "oneway", "selector"];

/// The delay properties, each with a test delay in milliseconds.
pub(super) const KINDS: [(&str, i64); 5] = [
    ("DELAY", 1000),
    ("__STARTDELIVERTIME", 1500),
    ("TIMER_DELAY_SEC", 2000),
    ("TIMER_DELAY_MS", 1234),
    ("TIMER_DELIVER_MS", 1700),
];

#[test]
fn every_delay_property_works_in_every_send_mode() {
    let harness = harness::lock();
    let topic = harness.topic("Kinds", 4);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let consumer = Consumer::start(&harness.driver, &proxy.namesrv, &topic);
    let producer = harness.producer(&proxy.namesrv);

    let expected = send_in_every_mode(&proxy, &producer, &topic, &KINDS);

    check_arrivals(&expected, &[&direct_consumer, &consumer]);
    assert_eq!(harness.stored_count(&topic, 4), i64::try_from(expected.len()).expect("in range"));
}

/// The body, due window and outcome of an accepted send.
pub(super) type Accepted = (String, DueWindow, Sent);

/// Sends every kind of delay in every send mode. The topic must have four queues.
pub(super) fn send_in_every_mode(
    proxy: &ProxyProcess,
    producer: &Producer<'_>,
    topic: &str,
    kinds: &[(&str, i64)],
) -> Vec<Accepted> {
    let mut accepted = Vec::new();
    for mode in MODES {
        for &(kind, delay_ms) in kinds {
            let body = format!("{mode} {kind}");
            let at = now_ms() + delay_ms;
            let send = Send::new(topic, &body)
                .with("mode", mode)
                .with("key", 2)
                .with_delay(kind, &property_value(kind, delay_ms, at));
            let sent = producer.must_send(&send);
            let due = if is_absolute(kind) {
                DueWindow::at(at)
            } else {
                DueWindow::after(&sent, delay_ms)
            };
            if mode != "oneway" {
                assert_held_until(&sent, proxy, if is_absolute(kind) { at } else { i64::MAX });
                assert_complete(&sent);
            }
            if mode == "selector" {
                assert_eq!(sent.result().queue_id, 2, "{sent:?}");
            }
            accepted.push((body, due, sent));
        }
    }
    accepted
}

/// Asserts that each consumer receives every message, not early, with its id and queue.
pub(super) fn check_arrivals(accepted: &[Accepted], consumers: &[&Consumer<'_>]) {
    for receiver in consumers {
        let messages = receiver.messages(accepted.len(), Duration::from_secs(3) + RECEIVE_TIMEOUT);
        for (body, due, sent) in accepted {
            let message = find(&messages, body);
            due.check(message);
            assert_eq!(Some(&message.msg_id), sent.uniq_key.as_ref());
            assert_eq!(message.reconsume_times, 0);
            if let Some(result) = &sent.result {
                assert_eq!(message.queue_id, result.queue_id, "{message:?}");
            }
        }
    }
}

#[test]
fn level_from_the_client_setter_is_held() {
    let harness = harness::lock();
    let topic = harness.topic("Level", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);

    let sent = producer.must_send(&Send::new(&topic, "level 1").with("delayLevel", 1));

    assert_held(&sent, &proxy);
    let due = DueWindow::after(&sent, 1000);
    due.check(find(&direct_consumer.messages(1, due.timeout()), "level 1"));
}

#[test]
fn the_latest_of_several_delays_applies() {
    let harness = harness::lock();
    let topic = harness.topic("Several", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);

    let mut expected = Vec::new();
    // The level 2 is 5 s. Each send also has all other properties, with a delay of 1 s.
    for (kind, _) in KINDS {
        let (now, mut send) = (now_ms(), Send::new(&topic, kind));
        for (other, _) in KINDS {
            let delay_ms = if other == kind { 5_000 } else { 1_000 };
            send = match other {
                "DELAY" => send.property(other, if other == kind { "2" } else { "1" }),
                _ => send.property(other, property_value(other, delay_ms, now + delay_ms)),
            };
        }
        let sent = producer.must_send(&send);
        let is_absolute = matches!(kind, "__STARTDELIVERTIME" | "TIMER_DELIVER_MS");
        assert_held_until(&sent, &proxy, if is_absolute { now + 5_000 } else { i64::MAX });
        let due =
            if is_absolute { DueWindow::at(now + 5_000) } else { DueWindow::after(&sent, 5_000) };
        expected.push((kind, due));
    }

    let messages =
        direct_consumer.messages(expected.len(), Duration::from_secs(5) + RECEIVE_TIMEOUT);
    for (kind, due) in expected {
        due.check(find(&messages, kind));
    }
}

#[test]
fn plain_sends_are_relayed_with_the_brokers_response() {
    let harness = harness::lock();
    let topic = harness.topic("Plain", 1);
    let proxy = harness.default_proxy();
    let consumer = Consumer::start(&harness.driver, &proxy.namesrv, &topic);
    let producer = harness.producer(&proxy.namesrv);

    let mut sent = Vec::new();
    for mode in MODES {
        sent.push((
            mode,
            producer.must_send(&Send::new(&topic, mode).with("mode", mode).with("key", 0)),
        ));
    }

    let messages = consumer.messages(MODES.len(), RECEIVE_TIMEOUT);
    for (mode, sent) in &sent {
        let message = find(&messages, mode);
        assert_eq!(Some(&message.uniq_key), sent.uniq_key.as_ref());
        if *mode != "oneway" {
            assert_relayed(sent, &harness.cluster);
            assert_complete(sent);
            assert_eq!(message.offset_msg_id, sent.result().offset_msg_id);
            assert_eq!(message.queue_offset, sent.result().queue_offset);
        }
    }
    assert_eq!(harness.stored_count(&topic, 1), 4);
}

#[test]
fn held_response_matches_the_brokers_response() {
    let harness = harness::lock();
    let topic = harness.topic("Answer", 4);
    let proxy = harness.default_proxy();
    let producer = harness.producer(&proxy.namesrv);

    let plain = producer.must_send(&Send::new(&topic, "plain"));
    let held = producer.must_send(&Send::new(&topic, "held").property("TIMER_DELAY_MS", 600_000));

    assert_eq!(held.result().region_id, plain.result().region_id);
    assert_eq!(held.result().trace_on, plain.result().trace_on);
    assert_eq!(held.result().broker_name, plain.result().broker_name);
    assert_eq!(held.result().send_status, plain.result().send_status);
}

#[test]
fn routes_hide_the_real_broker_address() {
    let harness = harness::lock();
    let topic = harness.topic("Route", 1);
    let proxy = harness.default_proxy();

    let body = route(&proxy.namesrv, &topic).expect("a route");

    assert!(body.contains(BROKER_NAME), "{body}");
    assert!(!body.contains(&harness.cluster.broker()), "{body}");
}

/// Whether a property or `Message` setter takes a timestamp rather than a duration.
pub(super) fn is_absolute(kind: &str) -> bool {
    matches!(kind, "__STARTDELIVERTIME" | "TIMER_DELIVER_MS" | "setDeliverTimeMs")
}

/// The property value for a delay of `delay_ms`, or for the timestamp `at` if `kind` is absolute.
fn property_value(kind: &str, delay_ms: i64, at: i64) -> String {
    match kind {
        "DELAY" => if delay_ms == 1000 { "1" } else { "17" }.to_owned(),
        "setDelayTimeLevel" => "1".to_owned(),
        "TIMER_DELAY_SEC" | "setDelayTimeSec" => (delay_ms / 1000).to_string(),
        "TIMER_DELAY_MS" | "setDelayTimeMs" => delay_ms.to_string(),
        _ => at.to_string(),
    }
}

pub(super) fn assert_complete(sent: &Sent) {
    let result = sent.result();
    assert_eq!(result.send_status, "SEND_OK", "{sent:?}");
    assert_eq!(Some(&result.msg_id), sent.uniq_key.as_ref(), "{sent:?}");
    assert_eq!(result.broker_name, BROKER_NAME, "{sent:?}");
    assert!((0..4).contains(&result.queue_id), "{sent:?}");
    assert_eq!(result.region_id.as_deref(), Some(REGION), "{sent:?}");
}

/// Sends one plain message so that connection setup does not slow down the first delayed one.
pub(super) fn warm_up(harness: &Harness, namesrv: &str) {
    let topic = harness.topic("WarmUp", 1);
    harness.producer(namesrv).must_send(&Send::new(&topic, "warm up"));
}
