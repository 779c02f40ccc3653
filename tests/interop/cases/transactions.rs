//! Delayed transactional messages, which stock brokers lose or deliver at commit time. Through the
//! proxy, a committed message is delivered once, not early, a rolled-back message is never
//! delivered, and the broker's transaction topics do not grow without bound.

use std::time::Duration;

use serde_json::json;

use crate::child_guard::now_ms;
use crate::cluster::{Cluster, StockOptions};
use crate::driver::{Client, Driver, Producer, Send};
use crate::harness::{self, DueWindow, Harness, RECEIVE_TIMEOUT, find};

/// Delay properties and values; 0 stands for an absolute time. Delay levels are omitted because
/// Java clients since 4.6.0 strip them from transactional messages.
const KINDS: [(&str, i64); 4] = [
    ("TIMER_DELAY_MS", 1_500),
    ("TIMER_DELAY_SEC", 2),
    ("TIMER_DELIVER_MS", 0),
    ("__STARTDELIVERTIME", 0),
];
const DELAY_MS: i64 = 2_000;

fn producer<'a>(java: &'a Driver, namesrv: &str) -> Producer<'a> {
    Producer::start_with(java, namesrv, &json!({"transactions": true, "heartbeatMs": 500}))
}

fn transaction(topic: &str, body: &str) -> Send {
    Send::new(topic, body).with("mode", "transaction")
}

#[test]
fn commit_keeps_the_due_time_with_java_4_9_7() {
    check_commits(Client::JAVA_4_9_7);
}

#[test]
fn commit_keeps_the_due_time_with_other_clients() {
    [Client::JAVA_4_3_0, Client::JAVA_5_3_3].into_iter().for_each(check_commits);
}

fn check_commits(client: Client) {
    let harness = harness::lock();
    let java = harness.driver(client);
    let topic = harness.topic("Transaction", 2);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = producer(&java, &proxy.namesrv);

    let mut dues = Vec::new();
    for (kind, value) in KINDS {
        let due = now_ms() + DELAY_MS;
        let value = if value == 0 { due } else { value };
        let sent = producer.must_send(&transaction(&topic, kind).property(kind, value));
        let after = match kind {
            "TIMER_DELAY_SEC" => DueWindow::after(&sent, value * 1_000),
            "TIMER_DELAY_MS" => DueWindow::after(&sent, value),
            _ => DueWindow::at(due),
        };
        dues.push((kind, after));
    }
    producer.must_send(
        &transaction(&topic, "never").with("local", "rollback").property("TIMER_DELAY_MS", 900),
    );
    let plain = producer.must_send(&transaction(&topic, "plain"));

    let messages = direct_consumer.messages(dues.len() + 1, RECEIVE_TIMEOUT);
    for (kind, due) in dues {
        let message = find(&messages, kind);
        due.check(message);
        assert_eq!(message.properties.get("TRAN_MSG"), None, "{message:?}");
        let keeps_property = matches!(kind, "__STARTDELIVERTIME");
        assert_eq!(
            message.properties.contains_key("__STARTDELIVERTIME"),
            keeps_property,
            "{message:?}"
        );
    }
    let plain_message = find(&messages, "plain");
    assert_eq!(
        plain_message.properties["TRAN_MSG"], "true",
        "the broker should have committed it: {plain:?}"
    );
    assert_eq!(harness.stored_count(&topic, 2), 5, "{client:?}");
}

#[test]
fn message_reused_in_two_transactions_is_delivered_twice() {
    let harness = harness::lock();
    let topic = harness.topic("TwoTransactions", 1);
    let proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = producer(&harness.driver, &proxy.namesrv);

    let twice = transaction(&topic, "twice").with("times", 2).property("TIMER_DELAY_MS", 1_000);
    let sent = producer.must_send(&twice);

    for message in direct_consumer.messages(2, RECEIVE_TIMEOUT) {
        DueWindow { earliest_ms: sent.sent_ms + 1_000, latest_ms: sent.answered_ms + 1_000 }
            .check(&message);
    }
    assert_eq!(harness.stored_count(&topic, 1), 2);
}

/// One transaction's state is unknown at first, and the proxy is killed right after another
/// commits. The broker's transaction check resolves whatever is left open.
#[test]
fn checked_back_transaction_is_delivered_once() {
    let options = StockOptions::new("4.9.7").with_quick_check_backs();
    let harness = Harness::new(Cluster::start_with(&options));
    let topic = harness.topic("Asked", 1);
    let mut proxy = harness.default_proxy();
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = producer(&harness.driver, &proxy.namesrv);

    let unresolved = transaction(&topic, "asked").with("local", "unknown");
    let unresolved = producer.must_send(&unresolved.property("TIMER_DELAY_MS", 9_000));
    let killed = transaction(&topic, "killed").property("TIMER_DELAY_MS", 12_000);
    let killed = producer.must_send(&killed);
    proxy.restart();

    let messages = direct_consumer.messages(2, Duration::from_secs(20) + RECEIVE_TIMEOUT);
    DueWindow::after(&unresolved, 9_000).check(find(&messages, "asked"));
    DueWindow::after(&killed, 12_000).check(find(&messages, "killed"));
    // Once this message arrives, the broker has checked all earlier unresolved transactions.
    producer.must_send(&transaction(&topic, "last").with("local", "unknown"));
    direct_consumer.messages(3, RECEIVE_TIMEOUT);
    assert_eq!(harness.stored_count(&topic, 1), 3);
}
