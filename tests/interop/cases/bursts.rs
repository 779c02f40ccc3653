//! Messages that are due together are delivered in batches. Each message is sent twice: directly to
//! the broker, and through a proxy whose clock steps past the due time. The two copies may differ
//! only in their ids and timestamps.

use serde_json::json;

use crate::child_guard::now_ms;
use crate::clock::{Clock, MINUTE, Timeline};
use crate::driver::{Client, Consumer, Driver, Message, Producer, Send, Sent};
use crate::harness::{self, Harness, RECEIVE_TIMEOUT, assert_held};
use crate::process::ProxyProcess;
use crate::proxy::proxy_settings;

use super::message_fidelity::{
    COMPRESSED_BODY_BYTES, assert_filtered_alike, assert_same, by_key, variants,
};

const DELAY_MS: i64 = 5 * MINUTE;
/// How far the clock steps past the due time.
const LATENESS_MS: i64 = 1_500;
/// Enough further messages in the queue to make a burst.
const BACKLOG: usize = 256;

#[test]
fn batching_preserves_messages_from_java_4_9_7() {
    let harness = harness::lock();
    assert_batching_preserves_messages(&harness, &harness.driver);
}

#[test]
fn batching_preserves_messages_from_java_4_3_0() {
    let harness = harness::lock();
    assert_batching_preserves_messages(&harness, &harness.driver(Client::JAVA_4_3_0));
}

#[test]
fn batching_preserves_messages_from_java_5_3_3() {
    let harness = harness::lock();
    assert_batching_preserves_messages(&harness, &harness.driver(Client::JAVA_5_3_3));
}

#[test]
fn batching_preserves_messages_on_broker_4_3_0() {
    check_broker_version("4.3.0");
}

#[test]
fn batching_preserves_messages_on_broker_4_7_1() {
    check_broker_version("4.7.1");
}

fn check_broker_version(version: &str) {
    let harness = Harness::start(version);
    assert_batching_preserves_messages(&harness, &harness.driver);
}

/// Runs the comparison with the clients in `java`. Uses one queue, so that all messages share a lane.
fn assert_batching_preserves_messages(harness: &Harness, java: &Driver) {
    let topic = harness.topic("Storm", 1);
    let (proxy, mut clock, mut timeline) = start_proxy_with_clock(harness);
    let namesrv = &harness.cluster.namesrv;
    let consumers = [harness.direct_consumer(&topic), Consumer::start(java, namesrv, &topic)];
    let filtered = |by| Consumer::start_with(&harness.driver, namesrv, &topic, &by);
    let only_a = filtered(json!({"expression": "A"}));
    let by_sql = filtered(json!({"sql": "colour = 'red'"}));
    let (proxied, direct) = (Producer::start(java, &proxy.namesrv), Producer::start(java, namesrv));
    let due = now_ms() + DELAY_MS;
    let mut variants = variants(&topic);
    variants.push(Send::new(&topic, "").with("bodySize", COMPRESSED_BODY_BYTES + 1));
    // Only adjacent messages share a batch, and compressed and uncompressed ones never do.
    variants.swap(5, 6);
    let pairs: Vec<(Sent, Sent)> = variants
        .into_iter()
        .map(|send| {
            // A 4.x broker ignores this property, so both copies can carry it.
            let send = send.property("__STARTDELIVERTIME", due);
            let (single, batched) = (direct.must_send(&send), proxied.must_send(&send));
            assert_held(&batched, &proxy);
            (single, batched)
        })
        .collect();
    let filler = || Send::new(&topic, "backlog").property("__STARTDELIVERTIME", due);
    let backlog: Vec<Send> = std::iter::repeat_with(filler).take(BACKLOG).collect();
    proxied.must_send(&Send::batch(&backlog));
    let total = 2 * pairs.len() + BACKLOG;
    // The store passes a message to the wheel after acknowledging it, so a step of the clock now
    // could split the last one from its batch. The next acknowledgment comes after that step.
    let barrier = Send::new(&topic, "barrier").property("__STARTDELIVERTIME", due + 3_600_000);
    assert_held(&proxied.must_send(&barrier), &proxy);
    let step_ms = due + LATENESS_MS - timeline.now();
    clock.step(&mut timeline, step_ms);

    for consumer in &consumers {
        let messages = consumer.messages(total, RECEIVE_TIMEOUT);
        let batched: Vec<_> =
            pairs.iter().map(|(_, batched)| (by_key(&messages, batched), batched)).collect();
        for ((single, _), (message, sent)) in pairs.iter().zip(&batched) {
            assert_same(by_key(&messages, single), message);
            assert_eq!(message.msg_id, sent.result().msg_id);
            let born = original_born_ms(message);
            assert!((sent.sent_ms..=sent.answered_ms).contains(&born), "{message:?}");
            // A batch has its oldest message's timestamp. Compressed messages form their own batch.
            let same_batch = batched.iter().filter(|(other, _)| other.sys_flag == message.sys_flag);
            let oldest = same_batch.map(|(other, _)| original_born_ms(other)).min();
            assert_eq!(Some(message.born_timestamp), oldest, "{message:?}");
        }
    }
    assert_filtered_alike(&only_a, &pairs, &[true, false, false, false, false, false, true, false]);
    assert_filtered_alike(
        &by_sql,
        &pairs,
        &[false, false, false, false, false, true, false, false],
    );
    for (_, batched) in &pairs {
        assert_eq!(harness.query_unique(&topic, &batched.result().msg_id).len(), 1);
    }
    for key in ["one", "two", "three"] {
        let expected = if key == "one" { 4 } else { 2 };
        assert_eq!(harness.query_key(&topic, key).len(), expected, "{key}");
    }
    assert_eq!(harness.stored_count(&topic, 1), i64::try_from(total).expect("in range"));
}

/// The clock starts at the real time.
fn start_proxy_with_clock(harness: &Harness) -> (ProxyProcess, Clock, Timeline) {
    let mut settings = proxy_settings(&harness.cluster.namesrv);
    let (mut clock, mut timeline) = Clock::install(&mut settings, 0);
    let step_ms = now_ms() - timeline.now();
    clock.step(&mut timeline, step_ms);
    (ProxyProcess::start(settings), clock, timeline)
}

/// The original born timestamp, from a property that only batched messages carry.
fn original_born_ms(message: &Message) -> i64 {
    let born = message.properties.get("BORN_TIMESTAMP");
    born.and_then(|born| born.parse().ok()).unwrap_or_else(|| panic!("not in a batch: {message:?}"))
}
