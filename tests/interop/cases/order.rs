//! Messages of one queue are stored in due time order, as with a broker's delay levels. No message
//! waits for one that is due later, regardless of the send order.

use std::time::Duration;

use crate::child_guard::now_ms;
use crate::driver::Send;
use crate::harness::{self, DueWindow, RECEIVE_TIMEOUT, assert_held, find};

const COUNT: i64 = 100;
const STEP_MS: i64 = 20;

/// Nothing in these requests tells the proxy that order matters.
#[test]
fn sync_sends_with_level_and_selector_keep_their_order() {
    const SENDS: usize = 300;
    let harness = harness::lock();
    let topic = harness.topic("Selected", 2);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    // Each producer uses its own queue. The broker's behavior is the reference for the proxy.
    let producers = [harness.producer(&proxy.namesrv), harness.producer(&harness.cluster.namesrv)];
    for number in 0..SENDS {
        for (key, producer) in (0..).zip(&producers) {
            let send = Send::new(&topic, &number.to_string())
                .with("mode", "selector")
                .with("key", key)
                .with("delayLevel", 1);
            assert_eq!(producer.must_send(&send).result().queue_id, key);
        }
    }
    let mut messages = direct_consumer.messages(2 * SENDS, RECEIVE_TIMEOUT);
    messages.sort_by_key(|message| message.queue_offset);
    for (queue, by) in [(0, "the proxy"), (1, "the broker")] {
        let stored = messages.iter().filter(|message| message.queue_id == queue);
        let stored: Vec<usize> =
            stored.map(|m| m.body.as_ref().and_then(|body| body.parse().ok()).unwrap()).collect();
        assert!(stored.is_sorted() && stored.len() == SENDS, "delayed by {by}: {stored:?}");
    }
}

/// Messages with one sharding key keep their queue and order, even when interleaved with others.
#[test]
fn sharding_key_keeps_queue_and_order_across_restart() {
    const KEYS: i64 = 12;
    const MESSAGES_PER_KEY: i64 = 20;
    let harness = harness::lock();
    let topic = harness.topic("Keys", 4);
    let mut proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);
    for number in 0..MESSAGES_PER_KEY {
        if number == MESSAGES_PER_KEY / 2 {
            proxy.restart_gracefully();
        }
        for key in 0..KEYS {
            let send = Send::new(&topic, &format!("{key} {number}"))
                .with("mode", "selector")
                .with("key", key)
                .property("TIMER_DELAY_MS", 4_000 + 100 * key);
            assert_eq!(producer.must_send(&send).result().queue_id, (key % 4) as i32);
        }
    }
    let mut messages =
        direct_consumer.messages((KEYS * MESSAGES_PER_KEY) as usize, RECEIVE_TIMEOUT);
    messages.sort_by_key(|message| message.queue_offset);
    for key in 0..KEYS {
        let prefix = format!("{key} ");
        let of_key = messages.iter().filter_map(|message| {
            let number = message.body.as_ref()?.strip_prefix(&prefix)?;
            Some((message.queue_id, number.parse::<i64>().unwrap()))
        });
        let expected: Vec<_> =
            (0..MESSAGES_PER_KEY).map(|number| ((key % 4) as i32, number)).collect();
        assert_eq!(of_key.collect::<Vec<_>>(), expected, "key {key}");
    }
}

#[test]
fn sends_with_descending_due_times_are_stored_in_due_order() {
    let harness = harness::lock();
    let topic = harness.topic("Descending", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = harness.producer(&proxy.namesrv);
    let first_due = now_ms() + 3000;
    let hour =
        producer.must_send(&Send::new(&topic, "in an hour").property("TIMER_DELAY_SEC", 3600));
    assert_held(&hour, &proxy);

    let pending: Vec<(i64, u64)> = (0..COUNT)
        .rev()
        .map(|i| {
            let send = Send::new(&topic, &format!("number {i}"))
                .with("mode", "async")
                .property("__STARTDELIVERTIME", first_due + i * STEP_MS);
            (i, producer.begin(&send))
        })
        .collect();
    let responses: Vec<_> = pending.into_iter().map(|(i, id)| (i, producer.finish(id))).collect();

    let count = usize::try_from(COUNT).expect("in range");
    let messages = direct_consumer.messages(count, Duration::from_secs(6) + RECEIVE_TIMEOUT);
    let mut offsets = Vec::new();
    for (i, sent) in responses.iter().rev() {
        let (due_ms, message) = (first_due + i * STEP_MS, find(&messages, &format!("number {i}")));
        assert!(sent.ok, "number {i}: {sent:?}");
        DueWindow::at(due_ms).check(message);
        // A send that arrives after its due time cannot keep its place.
        if sent.answered_ms < due_ms {
            assert_held(sent, &proxy);
            offsets.push(message.queue_offset);
        }
    }
    assert!(offsets.is_sorted(), "{offsets:?}");
    assert_eq!(harness.stored_count(&topic, 1), COUNT);
}
