//! Java batches in which messages have individual delays, or none. Each message is delivered at its
//! own due time with its own unique key, and the client can parse the response.

use std::collections::BTreeSet;

use serde_json::json;

use crate::child_guard::now_ms;
use crate::driver::{Client, Producer, Send};
use crate::harness::{self, DueWindow, RECEIVE_TIMEOUT, find};

const DELAYS_MS: [i64; 5] = [0, 1_500, 900, 0, 2_400];

fn sends(topic: &str) -> Vec<Send> {
    let send = |delay_ms: &i64| {
        let send = Send::new(topic, &format!("after {delay_ms}")).with("tags", "t");
        if *delay_ms > 0 { send.property("TIMER_DELAY_MS", delay_ms) } else { send }
    };
    DELAYS_MS.iter().map(send).collect()
}

#[test]
fn each_message_has_its_own_due_time_with_java_4_9_7() {
    check_batch(Client::JAVA_4_9_7);
}

#[test]
fn each_message_has_its_own_due_time_with_other_clients() {
    [Client::JAVA_4_3_0, Client::JAVA_4_9_7_BINARY, Client::JAVA_5_3_3]
        .into_iter()
        .for_each(check_batch);
}

fn check_batch(client: Client) {
    let harness = harness::lock();
    let java = harness.driver(client);
    let topic = harness.topic("Batch", 2);
    let proxy = harness.proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = Producer::start(&java, &proxy.namesrv);

    let sent = producer.must_send(&Send::batch(&sends(&topic)));

    assert_ne!(sent.result().offset_id.offset & (1 << 62), 0, "relayed: {sent:?}");
    let ids: Vec<_> = sent.result().msg_id.split(',').collect();
    assert_eq!(ids.len(), DELAYS_MS.len(), "{sent:?}");
    assert_eq!(sent.result().offset_msg_id.split(',').count(), DELAYS_MS.len());
    let messages = direct_consumer.messages(DELAYS_MS.len(), RECEIVE_TIMEOUT);
    let keys: BTreeSet<_> = messages.iter().map(|message| message.uniq_key.as_str()).collect();
    assert_eq!(keys, ids.into_iter().collect(), "{client:?}");
    for (delay_ms, count) in [(0, 2), (900, 1), (1_500, 1), (2_400, 1)] {
        let body = format!("after {delay_ms}");
        let with_body = messages.iter().filter(|message| message.body.as_ref() == Some(&body));
        assert_eq!(with_body.clone().count(), count, "{body}");
        with_body.for_each(|message| DueWindow::after(&sent, delay_ms).check(message));
    }
    assert_eq!(harness.stored_count(&topic, 2), 5, "{client:?}");
}

/// With auto-batching, the 5.3.3 client combines messages sent within a few milliseconds.
#[test]
fn auto_batching_client_loses_no_message() {
    let harness = harness::lock();
    let java = harness.driver(Client::JAVA_5_3_3);
    let topic = harness.topic("AutoBatch", 1);
    let proxy = harness.proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = Producer::start_with(&java, &proxy.namesrv, &json!({"autoBatch": true}));

    let due = now_ms() + 3_000;
    let send_ids: Vec<_> = (0..20)
        .map(|number| {
            let send = Send::new(&topic, &format!("{number}")).with("mode", "async");
            let delayed = send.clone().property("__STARTDELIVERTIME", due);
            producer.begin(if number % 5 == 0 { &delayed } else { &send })
        })
        .collect();
    for id in send_ids {
        let sent = producer.finish(id);
        assert!(sent.ok, "{sent:?}");
    }

    let messages = direct_consumer.messages(20, RECEIVE_TIMEOUT);
    for number in (0..20).step_by(5) {
        DueWindow::at(due).check(find(&messages, &number.to_string()));
    }
    assert_eq!(harness.stored_count(&topic, 1), 20);
}
