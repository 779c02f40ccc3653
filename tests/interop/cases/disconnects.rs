//! Disconnects caused by a broker crash or a proxy shutdown. Clients up to 5.1.2 fail pending
//! requests only on a connection reset. After a normal close they wait for their timeout.

use serde_json::json;

use crate::child_guard::poll_until;
use crate::cluster::{BROKER_NAME, Cluster};
use crate::driver::{LoadStats, Producer, SEND_TIMEOUT_MS, Send};
use crate::harness::{self, RECEIVE_TIMEOUT};
use crate::proxy::start_proxy;

const THREADS: u32 = 8;
/// Number of messages to send between two faults.
const MESSAGES: i64 = 500;

#[test]
fn master_crash_does_not_stall_producers() {
    let harness = harness::lock();
    let mut cluster = Cluster::start("4.9.7");
    let second_master = cluster.start_master("dies");
    let topic = "TwoMasters";
    harness.driver.call_ok(&json!({
        "cmd": "topic.create", "namesrv": cluster.namesrv, "topic": topic, "queues": 4,
    }));
    let proxy = start_proxy(&cluster.namesrv, &[]);
    let producers = [&proxy.namesrv, &cluster.namesrv]
        .map(|namesrv| Producer::start_with(&harness.driver, namesrv, &json!({"retries": 2})));
    let loads =
        producers.each_ref().map(|producer| producer.start_load(THREADS, &Send::new(topic, "x")));
    let survivor = |queue| {
        let reply = harness.driver.call_ok(&json!({
            "cmd": "offset.max", "namesrv": cluster.namesrv, "broker": BROKER_NAME, "topic": topic,
            "queue": queue,
        }));
        reply["offset"].as_i64().expect("an offset")
    };
    let stored = || (0..4).map(survivor).sum();

    await_more(stored, MESSAGES);
    cluster.brokers[second_master].signal("KILL");
    await_more(stored, 2 * MESSAGES);

    let [proxied, direct] = loads.map(|load| load.stop());
    assert_eq!(proxied.failed, 0, "{proxied:?}, direct {direct:?}");
    assert_no_slow_attempt(&proxied);
}

#[test]
fn proxy_shutdown_does_not_stall_producers() {
    let harness = harness::lock();
    let topic = harness.topic("Stops", 4);
    let mut proxy = harness.proxy();
    let producer = harness.producer(&proxy.namesrv);
    let load = producer.start_load(THREADS, &Send::new(&topic, "x"));

    for _ in 0..3 {
        await_more(|| harness.stored_count(&topic, 4), MESSAGES);
        proxy.restart_gracefully();
    }

    let stats = load.stop();
    assert_no_slow_attempt(&stats);
    // A lost response would make the client retry and cause a duplicate.
    assert_eq!(harness.stored_count(&topic, 4), stats.sent, "{stats:?}");
}

/// Waits until the stored message count has grown by `more`.
fn await_more(stored: impl Fn() -> i64, more: i64) {
    let before = stored();
    let more = || Some(()).filter(|()| stored() >= before + more);
    poll_until(RECEIVE_TIMEOUT, || format!("the stored count to grow from {before}"), more);
}

fn assert_no_slow_attempt(stats: &LoadStats) {
    let LoadStats { slowest_ms, slowest, .. } = stats;
    assert!(*slowest_ms < SEND_TIMEOUT_MS / 2, "{slowest_ms} ms for {slowest}");
}
