//! `--retry-delays`. Two groups fail the same messages, one through the proxy and one directly.
//! What they see may differ only as docs/reference/semantics.md says.

mod acl;
mod comparison;
mod every_version;
mod group;
mod takeover;

use serde_json::json;

use self::comparison::Comparison;
use self::group::{Group, Language};
use super::message_fidelity::COMPRESSED_BODY_BYTES;
use crate::child_guard::{now_ms, poll_until};
use crate::cluster::{Cluster, StockOptions, route};
use crate::driver::{Client, Driver, Producer, Send};
use crate::harness::{Harness, RECEIVE_TIMEOUT};
use crate::process::ProxyProcess;
use crate::proxy::{start_external_proxy, start_proxy};

const MAX_RETRIES: usize = 3;
/// The last delay repeats. Each is longer than the broker's, so that a relayed retry is early.
const DELAYS: [&str; 2] = ["--retry-delays", "held-*=1500ms 2s,shop%held-*=1500ms 2s"];
const DELAYS_MS: [i64; MAX_RETRIES] = [1_500, 2_000, 2_000];
const LEVELS: &str = "messageDelayLevel=1s 1s 1s 1s 1s 1s\n";
const NAMESPACE: &str = "shop";

#[test]
fn java_and_go_see_the_same_retries_as_directly() {
    check_broker("4.9.7", Client::JAVA_4_9_7);
}

/// It sends a dead letter to the store host, and its queue waits until that succeeds.
#[test]
fn an_external_orderly_go_consumer_writes_its_dead_letters_through_the_proxy() {
    let harness = crate::harness::lock();
    let (proxy, ports) = start_external_proxy(&harness.cluster.namesrv, &DELAYS);
    let (topic, group) = (harness.topic("Failing", 1), Group::create(&harness, "", "held"));
    let producer = harness.producer(&proxy.namesrv);
    let keys =
        ["first", "next"].map(|it| producer.must_send(&Send::new(&topic, it)).uniq_key.unwrap());
    let consumer =
        group.start_consumer(&harness, Language::OrderlyGo, &ports.address(), &topic, None);

    harness.direct_consumer(&format!("%DLQ%{}", group.name)).messages(2, RECEIVE_TIMEOUT);
    let id = &consumer.attempts(&keys[0])[0].offset_msg_id;
    let port = u16::from_str_radix(&id[8..16], 16).unwrap();
    assert!(route(&ports.address(), &topic).unwrap().contains(&format!(":{port}\"")), "{id}");
    assert!(proxy.admin_get("/api/v1/status").contains("it is an orderly consumer"));
}

fn check_broker(broker: &str, client: Client) {
    let harness = start_harness(StockOptions::new(broker), client);
    let proxy = start_proxy(&harness.cluster.namesrv, &DELAYS);
    check_held_retries(&harness, &proxy, broker, None);
}

fn start_harness(mut options: StockOptions, client: Client) -> Harness {
    options.settings += LEVELS;
    let cluster = Cluster::start_with(&options);
    Harness { driver: Driver::start(&cluster.scratch(), client), cluster }
}

/// `account` has the access key and the secret of the consumers.
fn check_held_retries(
    harness: &Harness,
    proxy: &ProxyProcess,
    broker: &str,
    account: Option<[&str; 2]>,
) {
    let mut runs = Vec::new();
    for namespace in ["", NAMESPACE] {
        let topic = harness.topic(&group::qualified(namespace, "Failing"), 1);
        let originals = send_originals(harness, proxy, &topic, broker);
        for language in [Language::Java, Language::Go] {
            let groups = ["held", "direct"].map(|it| Group::create(harness, namespace, it));
            runs.push((language, topic.clone(), originals.clone(), groups));
        }
    }
    let mut consumers = Vec::new();
    for (language, topic, _, [held, direct]) in &runs {
        consumers.push([(held, &proxy.namesrv), (direct, &harness.cluster.namesrv)].map(
            |(group, namesrv)| group.start_consumer(harness, *language, namesrv, topic, account),
        ));
    }
    let mut comparison = Comparison::new(broker);
    let mut retries = 0;
    for ((language, _, originals, groups), consumers) in runs.iter().zip(&consumers) {
        let histories = [0, 1].map(|at| groups[at].histories(harness, &consumers[at], originals));
        for ((name, _), (held, direct)) in
            originals.iter().zip(histories[0].iter().zip(&histories[1]))
        {
            comparison.add(&format!("{language:?} {name}"), held, direct);
            held.assert_delays(DELAYS_MS);
            retries += MAX_RETRIES as u64;
        }
    }
    comparison.finish();
    assert_eq!(proxy.metric("intercept_relayed_retries_total"), 0);
    // A client repeats a send-back that has timed out.
    assert!(held_retries(proxy) >= retries, "{} of {retries}", held_retries(proxy));
}

fn held_retries(proxy: &ProxyProcess) -> u64 {
    proxy.metric(r#"intercept_held_total{why="retry"}"#)
}

/// Returns the description and the unique key of each message.
fn send_originals(
    harness: &Harness,
    proxy: &ProxyProcess,
    topic: &str,
    broker: &str,
) -> Vec<(String, String)> {
    let plain = Send::new(topic, "body").with("tags", "A").with("keys", "one two").with("flag", 7);
    let plain = plain.property("note", "订单 \"7\"");
    let (mut originals, mut producers) = (Vec::new(), Vec::new());
    for (route, namesrv) in [("proxy", &proxy.namesrv), ("broker", &harness.cluster.namesrv)] {
        let producer =
            Producer::start_with(&harness.driver, namesrv, &json!({"transactions": true}));
        let delayed = |name, value: i64| plain.clone().property(name, value);
        let mut sends = vec![
            ("plain", plain.clone()),
            ("compressed", plain.clone().with("bodySize", COMPRESSED_BODY_BYTES)),
            ("level", plain.clone().with("delayLevel", 1)),
            ("relative", delayed("TIMER_DELAY_MS", 1_000)),
            ("absolute", delayed("TIMER_DELIVER_MS", now_ms() + 2_000)),
            ("start time", delayed("__STARTDELIVERTIME", now_ms() + 2_000)),
        ];
        // Transactions came with 4.3.0.
        if !broker.starts_with("4.2.") {
            sends.push(("transaction", plain.clone().with("mode", "transaction")));
            let half = delayed("TIMER_DELAY_MS", 1_000).with("mode", "transaction");
            sends.extend((route == "proxy").then_some(("delayed transaction", half)));
        }
        for (name, send) in sends {
            let key = producer.must_send(&send).uniq_key.expect("a unique key");
            originals.push((format!("{name} via {route}"), key));
        }
        producers.push(producer);
    }
    // A commit is one-way, so its producer must stay until the message is stored.
    let is_complete = || (harness.stored_count(topic, 1) >= originals.len() as i64).then_some(());
    poll_until(RECEIVE_TIMEOUT, || format!("all messages of {topic}"), is_complete);
    originals
}
