//! Delayed transactional messages, which stock brokers lose or deliver at commit time. Through the
//! proxy, a committed message is delivered once and on time, a rolled-back message is never
//! delivered, and the broker's transaction topics do not grow without bound.

use std::time::Duration;

use serde_json::json;

use crate::child_guard::now_ms;
use crate::driver::{Client, Driver, Producer, Send};
use crate::harness::{self, Due, GRACE, find};

/// Delay properties and values; 0 stands for an absolute time. Delay levels are omitted because
/// Java clients since 4.6.0 strip them from transactional messages.
const KINDS: [(&str, i64); 4] = [
    ("TIMER_DELAY_MS", 1_500),
    ("TIMER_DELAY_SEC", 2),
    ("TIMER_DELIVER_MS", 0),
    ("__STARTDELIVERTIME", 0),
];
const AHEAD_MS: i64 = 2_000;

fn producer<'a>(java: &'a Driver, namesrv: &str) -> Producer<'a> {
    Producer::with(java, namesrv, &json!({"transactions": true, "heartbeatMs": 500}))
}

fn transaction(topic: &str, body: &str) -> Send {
    Send::new(topic, body).with("mode", "transaction")
}

#[test]
fn what_is_committed_before_its_time_comes_at_its_time() {
    let stage = harness::take();
    for client in [Client::JAVA_4_3_0, Client::JAVA_4_9_7, Client::JAVA_5_3_3] {
        let java = stage.driver(client);
        let topic = stage.topic("Transaction", 2);
        let proxy = stage.proxy();
        let witness = stage.witness(&topic);
        let producer = producer(&java, &proxy.namesrv);

        let mut dues = Vec::new();
        for (kind, value) in KINDS {
            let due = now_ms() + AHEAD_MS;
            let value = if value == 0 { due } else { value };
            let sent = producer.must_send(&transaction(&topic, kind).property(kind, value));
            let after = match kind {
                "TIMER_DELAY_SEC" => Due::after(&sent, value * 1_000),
                "TIMER_DELAY_MS" => Due::after(&sent, value),
                _ => Due::at(due),
            };
            dues.push((kind, after));
        }
        producer.must_send(
            &transaction(&topic, "never").with("local", "rollback").property("TIMER_DELAY_MS", 900),
        );
        let plain = producer.must_send(&transaction(&topic, "plain"));

        let messages = witness.messages(dues.len() + 1, GRACE);
        for (kind, due) in dues {
            let message = find(&messages, kind);
            due.check(message);
            assert_eq!(message.properties.get("TRAN_MSG"), None, "{message:?}");
            let is_own = matches!(kind, "__STARTDELIVERTIME");
            assert_eq!(
                message.properties.contains_key("__STARTDELIVERTIME"),
                is_own,
                "{message:?}"
            );
        }
        let plain_message = find(&messages, "plain");
        assert_eq!(
            plain_message.properties["TRAN_MSG"], "true",
            "the broker should have committed it: {plain:?}"
        );
        assert_eq!(stage.stored(&topic, 2), 5, "{client:?}");
    }
}

#[test]
fn one_message_object_in_two_transactions_comes_twice() {
    let stage = harness::take();
    let topic = stage.topic("TwoTransactions", 1);
    let proxy = stage.proxy();
    let witness = stage.witness(&topic);
    let producer = producer(&stage.driver, &proxy.namesrv);

    let twice = transaction(&topic, "twice").with("times", 2).property("TIMER_DELAY_MS", 1_000);
    let sent = producer.must_send(&twice);

    for message in witness.messages(2, GRACE) {
        Due { earliest_ms: sent.sent_ms + 1_000, latest_ms: sent.answered_ms + 1_000 }
            .check(&message);
    }
    assert_eq!(stage.stored(&topic, 1), 2);
}

/// One transaction's state is unknown at first, and the proxy is killed right after another
/// commits. The broker's transaction check resolves whatever is left open.
#[test]
fn what_a_broker_has_to_ask_for_comes_once() {
    let stage = harness::take();
    let topic = stage.topic("Asked", 1);
    let mut proxy = stage.proxy();
    let witness = stage.witness(&topic);
    let producer = producer(&stage.driver, &proxy.namesrv);

    let asked = transaction(&topic, "asked").with("local", "unknown");
    let asked = producer.must_send(&asked.property("TIMER_DELAY_MS", 9_000));
    let killed = transaction(&topic, "killed").property("TIMER_DELAY_MS", 12_000);
    let killed = producer.must_send(&killed);
    proxy.restart();

    let messages = witness.messages(2, Duration::from_secs(20) + GRACE);
    Due::after(&asked, 9_000).check(find(&messages, "asked"));
    Due::after(&killed, 12_000).check(find(&messages, "killed"));
    // Once this message arrives, the broker has checked all earlier unresolved transactions.
    producer.must_send(&transaction(&topic, "last").with("local", "unknown"));
    witness.messages(3, GRACE);
    assert_eq!(stage.stored(&topic, 1), 3);
}
