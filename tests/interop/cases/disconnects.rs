//! Disconnects caused by a broker crash or a proxy shutdown. Clients up to 5.1.2 fail pending
//! requests only on a connection reset. After a normal close they wait for their 3 s timeout.

use serde_json::json;

use crate::child_guard::await_start;
use crate::cluster::{BROKER_NAME, Cluster};
use crate::driver::{Loaded, Producer, Send};
use crate::harness::{self, GRACE};
use crate::proxy::ProxyProcess;

/// Limit for one send attempt, successful or not. It is below the client's 3 s timeout.
const SLOWEST_MS: i64 = 2000;
const THREADS: u32 = 8;
/// Number of messages to send between two faults.
const MESSAGES: i64 = 500;

#[test]
fn a_master_that_dies_stops_nobody() {
    let stage = harness::take();
    let cluster = Cluster::start("4.9.7");
    let dies = cluster.join("4.9.7", "dies");
    let topic = "TwoMasters";
    stage.driver.must(&json!({
        "cmd": "topic.create", "namesrv": cluster.namesrv, "topic": topic, "queues": 4,
    }));
    let proxy = ProxyProcess::start(&cluster.namesrv);
    let producers = [&proxy.namesrv, &cluster.namesrv]
        .map(|namesrv| Producer::with(&stage.driver, namesrv, &json!({"retries": 2})));
    let loads = producers.each_ref().map(|producer| producer.load(THREADS, &Send::new(topic, "x")));
    let survivor = |queue| {
        let reply = stage.driver.must(&json!({
            "cmd": "offset.max", "namesrv": cluster.namesrv, "broker": BROKER_NAME, "topic": topic,
            "queue": queue,
        }));
        reply["offset"].as_i64().expect("an offset")
    };
    let stored = || (0..4).map(survivor).sum();

    await_more(stored, MESSAGES);
    drop(dies);
    await_more(stored, 2 * MESSAGES);

    let [through, direct] = loads.map(|load| load.stop());
    assert_eq!(through.failed, 0, "{through:?}, direct {direct:?}");
    assert_quick(&through);
}

#[test]
fn a_proxy_that_stops_keeps_nobody_waiting() {
    let stage = harness::take();
    let topic = stage.topic("Stops", 4);
    let mut proxy = stage.proxy();
    let producer = stage.producer(&proxy.namesrv);
    let load = producer.load(THREADS, &Send::new(&topic, "x"));

    for _ in 0..3 {
        await_more(|| stage.stored(&topic, 4), MESSAGES);
        proxy.restart_in_order();
    }

    let loaded = load.stop();
    assert_quick(&loaded);
    // A lost response would make the client retry and cause a duplicate.
    assert_eq!(stage.stored(&topic, 4), loaded.sent, "{loaded:?}");
}

/// Waits until the stored message count has grown by `more`.
fn await_more(stored: impl Fn() -> i64, more: i64) {
    let before = stored();
    let more = || Some(()).filter(|()| stored() >= before + more);
    await_start(GRACE, || format!("the stored count to grow from {before}"), more);
}

fn assert_quick(loaded: &Loaded) {
    let Loaded { slowest_ms, slowest, .. } = loaded;
    assert!(*slowest_ms < SLOWEST_MS, "{slowest_ms} ms for {slowest}");
}
