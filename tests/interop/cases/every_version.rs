//! Single, batch and transactional delayed sends, and recall, for each client and broker version.
//! Prints the results for docs/reference/compatibility.md. `tests/run.sh interop` runs all broker
//! versions; `--all` runs one.

use std::process::Command;
use std::time::Duration;

use serde_json::json;

use crate::child_guard::now_ms;
use crate::cluster::from_env;
use crate::driver::{Client, Message, Producer, Send, Sent};
use crate::harness::{DueWindow, Harness, RECEIVE_TIMEOUT, find};
use crate::process::ProxyProcess;

/// Environment variable with space-separated broker versions.
const BROKERS_VAR: &str = "ROCKETMQ_TIMER_PROXY_TEST_BROKERS";
const CLIENTS: [Client; 3] = [Client::JAVA_4_3_0, Client::JAVA_4_9_7, Client::JAVA_5_3_3];
const DELAY_MS: i64 = 1_500;
const LEVEL_1_MS: i64 = 1_000;
const DELAYED: &str = "delayed";

/// The broker versions to test.
pub(super) fn brokers() -> Vec<String> {
    let brokers = std::env::var(BROKERS_VAR).unwrap_or_else(|_| "4.9.7".to_owned());
    brokers.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn every_send_type_supports_a_delay() {
    let mut table = vec![
        "| client | broker | single | batch | transaction | recall |".to_owned(),
        "|---|---|---|---|---|---|".to_owned(),
    ];
    for broker in &brokers() {
        let harness = Harness::start(broker);
        let proxy = harness.proxy();
        for client in CLIENTS {
            let recalled = check_java_client(&harness, &proxy, client);
            table.push(row(&format!("Java {}", client.version), broker, recalled));
        }
        check_go_client(&harness, &proxy);
        table.push(row("Go 2.1.2", broker, "–"));
    }
    println!("{}", table.join("\n"));
}

fn row(client: &str, broker: &str, recalled: &str) -> String {
    format!("| {client} | {broker} | {DELAYED} | {DELAYED} | {DELAYED} | {recalled} |")
}

/// Tests one Java client. Returns the table cell that shows whether it supports recall.
fn check_java_client(harness: &Harness, proxy: &ProxyProcess, client: Client) -> &'static str {
    let java = harness.driver(client);
    let topic = harness.topic("EveryWay", 1);
    let direct_consumer = harness.direct_consumer(&topic);
    let producer = Producer::start(&java, &proxy.namesrv);
    let transactions = json!({"transactions": true, "heartbeatMs": 500});
    let transactions = Producer::start_with(&java, &proxy.namesrv, &transactions);
    let timed = |body| Send::new(&topic, body).property("TIMER_DELAY_MS", DELAY_MS);

    // The pause lets the recall come first on a slow machine too. Without the recall, this message
    // would be due before the other timed ones, and so be counted.
    proxy.pause(&topic);
    let recalled = recall(&producer, &topic, &producer.must_send(&timed("recalled")));
    proxy.resume(&topic);

    let mut expected = vec![
        (
            "level",
            producer.must_send(&Send::new(&topic, "level").with("delayLevel", 1)),
            LEVEL_1_MS,
        ),
        ("time", producer.must_send(&timed("time")), DELAY_MS),
    ];
    let batch = [timed("in a batch"), Send::new(&topic, "beside it")];
    let batch = producer.must_send(&Send::batch(&batch));
    expected.extend([("in a batch", batch.clone(), DELAY_MS), ("beside it", batch, 0)]);
    let half = timed("transaction").with("mode", "transaction");
    expected.push(("transaction", transactions.must_send(&half), DELAY_MS));

    let count = expected.len() + usize::from(!recalled);
    let messages = direct_consumer.messages(count, Duration::from_millis(3_000) + RECEIVE_TIMEOUT);
    for (body, sent, delay_ms) in &expected {
        DueWindow::after(sent, *delay_ms).check(find(&messages, body));
    }
    assert_eq!(
        harness.stored_count(&topic, 1),
        i64::try_from(count).expect("in range"),
        "{client:?}"
    );
    if recalled { "yes" } else { "–" }
}

/// Returns `false` if the client does not support recall.
fn recall(producer: &Producer<'_>, topic: &str, sent: &Sent) -> bool {
    let Some(handle) = &sent.result().recall_handle else { return false };
    let reply = producer.recall(topic, handle);
    assert_eq!(reply["ok"], json!(true), "{reply}");
    true
}

fn check_go_client(harness: &Harness, proxy: &ProxyProcess) {
    let topic = harness.topic("EveryWayInGo", 1);
    let direct_consumer = harness.direct_consumer(&topic);
    let sent_ms = now_ms();
    let driver = from_env("ROCKETMQ_TIMER_PROXY_TEST_GO");
    let output = Command::new(driver)
        .args([&proxy.namesrv, &topic, &DELAY_MS.to_string()])
        .output()
        .expect("the Go client starts");
    let finished_ms = now_ms();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let messages: Vec<Message> =
        direct_consumer.messages(6, Duration::from_millis(3_000) + RECEIVE_TIMEOUT);
    for (body, delay_ms) in [
        ("go level", LEVEL_1_MS),
        ("go time", DELAY_MS),
        ("go batch 1", DELAY_MS),
        ("go batch 2", 0),
        ("go transaction", DELAY_MS),
        ("go transaction with a level", LEVEL_1_MS),
    ] {
        let (earliest_ms, latest_ms) = (sent_ms + delay_ms, finished_ms + delay_ms);
        DueWindow { earliest_ms, latest_ms }.check(find(&messages, body));
    }
    assert_eq!(harness.stored_count(&topic, 1), 6);
}
