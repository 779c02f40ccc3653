//! mqadmin 4.9.7 works with the proxy as its name server, and prints the proxy's addresses in place
//! of broker addresses.

mod messages;

use serde_json::json;

use crate::child_guard::poll_until;
use crate::cluster::BROKER_NAME;
use crate::driver::{Consumer, Producer, Send};
use crate::harness::{self, Harness, RECEIVE_TIMEOUT};

const HEARTBEAT_MS: u64 = 500;

#[test]
fn mqadmin_sees_cluster_and_clients_through_the_proxy() {
    let harness = harness::lock();
    let topic = harness.topic("Console", 4);
    let proxy = harness.proxy();
    let consumer = Consumer::start(&harness.driver, &proxy.namesrv, &topic);
    let producer = Producer::start_with(
        &harness.driver,
        &proxy.namesrv,
        &json!({"heartbeatMs": HEARTBEAT_MS}),
    );
    producer.must_send(&Send::new(&topic, "plain"));
    let namesrv = &proxy.namesrv;
    let real_address = &harness.cluster.broker();

    let list = run(&harness, &format!("clusterList -n {namesrv}"));
    let row = row_with(&list, BROKER_NAME);
    let address = row.iter().find(|field| field.starts_with("127.0.0.1:")).expect("an address");
    let port = crate::cluster::port_of(address);
    assert!(port.is_some_and(|port| proxy.settings.has_broker_port(port)), "{list}");
    assert!(!list.contains(real_address), "{list}");
    assert!(row.contains(&"V4_9_7"), "the broker's version is missing: {list}");

    let route = run(&harness, &format!("topicRoute -n {namesrv} -t {topic}"));
    assert!(route.contains(address) && route.contains(BROKER_NAME), "{route}");
    assert!(!route.contains(real_address), "{route}");

    for target in [format!("-b {address}"), "-c stock".to_owned()] {
        let status = run(&harness, &format!("brokerStatus -n {namesrv} {target}"));
        assert!(row_with(&status, "brokerVersionDesc").contains(&"V4_9_7"), "{status}");
        assert!(!status.contains(real_address), "{status}");
    }

    // A producer registers with a broker at the first heartbeat after its first send.
    let line = format!("producerConnection -n {namesrv} -g {} -t {topic}", producer.group());
    let producers = poll_until(
        RECEIVE_TIMEOUT,
        || format!("output from {line}"),
        || Some(run(&harness, &line)).filter(|printed| !printed.trim().is_empty()),
    );
    assert!(producers.contains("JAVA") && producers.contains("V4_9_7"), "{producers}");

    let consumers =
        run(&harness, &format!("consumerConnection -n {namesrv} -g {}", consumer.group()));
    assert!(consumers.contains("JAVA") && consumers.contains(&topic), "{consumers}");

    // Control: without the proxy, mqadmin prints the real broker address.
    let direct = run(&harness, &format!("clusterList -n {}", harness.cluster.namesrv));
    assert!(direct.contains(real_address), "{direct}");
}

/// Runs an mqadmin command and returns its output.
fn run(harness: &Harness, line: &str) -> String {
    let reply = harness.driver.call_ok(&json!({"cmd": "mqadmin", "line": line}));
    let printed = reply["printed"].as_str().expect("text").to_owned();
    assert!(!printed.contains("Exception"), "{line}: {printed}");
    printed
}

/// The fields of the first line that contains `word`.
fn row_with<'a>(printed: &'a str, word: &str) -> Vec<&'a str> {
    let line = printed.lines().find(|line| line.contains(word));
    line.unwrap_or_else(|| panic!("no {word} in {printed}")).split_whitespace().collect()
}
