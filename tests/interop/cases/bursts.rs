//! Messages that are due together are delivered in batches. Each message is sent twice: directly to
//! the broker, and through a proxy that is suspended past the due time. The two copies may differ
//! only in their ids and timestamps.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use crate::child_guard::now_ms;
use crate::driver::{Client, Consumer, Driver, Message, Producer, Send, Sent};
use crate::harness::{self, GRACE, Stage, assert_held};

use super::message_fidelity::{
    COMPRESSED_BODY, assert_filtered_alike, assert_same, by_key, variants,
};

/// The delay, long enough to hold all messages before they are due.
const AHEAD_MS: i64 = 4_000;
/// How long the proxy stays suspended after the due time.
const LATE_MS: i64 = 1_500;

#[test]
fn of_java_4_9_7() {
    let stage = harness::take();
    a_batch_is_what_its_messages_are_alone(&stage, &stage.driver);
}

#[test]
fn of_java_4_3_0() {
    let stage = harness::take();
    a_batch_is_what_its_messages_are_alone(&stage, &stage.driver(Client::JAVA_4_3_0));
}

#[test]
fn of_java_5_3_3() {
    let stage = harness::take();
    a_batch_is_what_its_messages_are_alone(&stage, &stage.driver(Client::JAVA_5_3_3));
}

#[test]
fn at_a_broker_4_3_0() {
    at_a_broker("4.3.0");
}

#[test]
fn at_a_broker_4_7_1() {
    at_a_broker("4.7.1");
}

fn at_a_broker(version: &str) {
    let _one_at_a_time = harness::take();
    let stage = Stage::set(version);
    a_batch_is_what_its_messages_are_alone(&stage, &stage.driver);
}

/// Runs the comparison with the clients in `java`, and retries if the broker is busy.
fn a_batch_is_what_its_messages_are_alone(stage: &Stage, java: &Driver) {
    let taken_at_once = (0..3).any(|_| a_storm_is_taken_at_once(stage, java));
    assert!(taken_at_once, "the broker was busy in every attempt");
}

/// Uses one queue, so that all messages share a lane. Returns `false` if the broker was busy: the
/// proxy then retries messages individually, and there is no batch to check.
fn a_storm_is_taken_at_once(stage: &Stage, java: &Driver) -> bool {
    let topic = stage.topic("Storm", 1);
    let proxy = stage.proxy();
    let real = &stage.cluster.namesrv;
    let consumers = [stage.witness(&topic), Consumer::start(java, real, &topic)];
    let filtered = |by| Consumer::filtered(&stage.driver, real, &topic, &by);
    let only_a = filtered(json!({"expression": "A"}));
    let by_sql = filtered(json!({"sql": "colour = 'red'"}));
    let (through, direct) = (Producer::start(java, &proxy.namesrv), Producer::start(java, real));
    let due = now_ms() + AHEAD_MS;
    let mut variants = variants(&topic);
    variants.push(Send::new(&topic, "").with("bodySize", COMPRESSED_BODY + 1));
    // Only adjacent messages share a batch, and compressed and uncompressed ones never do.
    variants.swap(5, 6);
    let pairs: Vec<(Sent, Sent)> = variants
        .into_iter()
        .map(|send| {
            // A 4.x broker ignores this property, so both copies can carry it.
            let send = send.property("__STARTDELIVERTIME", due);
            let (alone, late) = (direct.must_send(&send), through.must_send(&send));
            assert_held(&late, &proxy);
            (alone, late)
        })
        .collect();
    proxy.signal(Signal::STOP);
    assert!(now_ms() < due, "the sends took too long for this test");
    let nap = u64::try_from(due + LATE_MS - now_ms()).expect("ahead");
    std::thread::sleep(Duration::from_millis(nap));
    proxy.signal(Signal::CONT);

    for consumer in &consumers {
        let messages = consumer.messages(2 * pairs.len(), GRACE);
        if proxy.metric("dispatch_retries_total") > 0 {
            return false;
        }
        let late: Vec<_> = pairs.iter().map(|(_, late)| (by_key(&messages, late), late)).collect();
        for ((alone, _), (message, sent)) in pairs.iter().zip(&late) {
            assert_same(by_key(&messages, alone), message);
            assert_eq!(message.msg_id, sent.result().msg_id);
            let born = born(message);
            assert!((sent.sent_ms..=sent.answered_ms).contains(&born), "{message:?}");
            // A batch has its oldest message's timestamp. Compressed messages form their own batch.
            let together = late.iter().filter(|(other, _)| other.sys_flag == message.sys_flag);
            let oldest = together.map(|(other, _)| self::born(other)).min();
            assert_eq!(Some(message.born_timestamp), oldest, "{message:?}");
        }
    }
    assert_filtered_alike(&only_a, &pairs, &[true, false, false, false, false, false, true, false]);
    assert_filtered_alike(
        &by_sql,
        &pairs,
        &[false, false, false, false, false, true, false, false],
    );
    for (_, late) in &pairs {
        assert_eq!(stage.query_unique(&topic, &late.result().msg_id).len(), 1);
    }
    for word in ["one", "two", "three"] {
        let expected = if word == "one" { 4 } else { 2 };
        assert_eq!(stage.query_key(&topic, word).len(), expected, "{word}");
    }
    assert_eq!(stage.stored(&topic, 1), i64::try_from(2 * pairs.len()).expect("in range"));
    true
}

/// The original born timestamp, from a property that only batched messages carry.
fn born(message: &Message) -> i64 {
    let born = message.properties.get("BORN_TIMESTAMP");
    born.and_then(|born| born.parse().ok()).unwrap_or_else(|| panic!("not in a batch: {message:?}"))
}
