//! The health, metrics and stats endpoints reflect the actual traffic.

mod conditions;

use std::time::Duration;

use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::{Value, json};

use super::address_server::until_json;
use super::harness::{
    Proxy, START, TestClock, cluster_body, hold_all, is_from_proxy, oneway, until,
};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::{bytes, with_timeout};

fn delayed(kind: &str, value: impl std::fmt::Display) -> Command {
    send_v2("Orders", 0, &format!("{kind}\u{1}{value}"), "x")
}

const COUNTS: [&str; 6] = ["pending", "overdue", "inFlight", "accepted", "delivered", "parked"];

fn counts(stats: &Value) -> [u64; 6] {
    COUNTS.map(|name| stats[name].as_u64().unwrap())
}

/// Ten messages: four will be delivered, two get no broker response, and four stay pending.
fn to_hold() -> Vec<Command> {
    let unacked = || send_v2("Mute", 3, "TIMER_DELAY_SEC\u{1}3", "x");
    vec![
        delayed("DELAY", 1),
        delayed("TIMER_DELAY_MS", 2_000),
        delayed("TIMER_DELIVER_MS", START + 2_000),
        delayed("__STARTDELIVERTIME", START + 2_000),
        unacked(),
        unacked(),
        delayed("DELAY", 18),
        delayed("TIMER_DELAY_SEC", 7_200),
        delayed("TIMER_DELAY_SEC", 7_200),
        delayed("__STARTDELIVERTIME", START + 7_200_000),
    ]
}

/// Sends messages that are rejected, dropped, relayed by policy, or plain. Six reach the broker.
async fn send_others(client: &mut RawClient) {
    for send in [
        delayed("TIMER_DELAY_MS", "soon"),
        delayed("TIMER_DELAY_MS", -5),
        delayed("__STARTDELIVERTIME", START / 1_000 + 60),
        delayed("TIMER_DELAY_SEC", i64::MAX),
        send_v2("Orders", 0, "TRAN_MSG\u{1}true\u{2}TIMER_DEL_UNIQKEY\u{1}A1", "x"),
    ] {
        assert_eq!(client.call(send, 1).await.header.code, 13);
    }
    client.send(oneway(delayed("TIMER_DELAY_SEC", i64::MAX)), 1).await;
    for send in [
        delayed("__STARTDELIVERTIME", START - 5),
        delayed("TIMER_DELAY_MS", 0),
        delayed("DELAY", "soon"),
        send_v2("%RETRY%g", 0, "DELAY\u{1}3", "x"),
        send_v2("Orders", 0, "KEYS\u{1}k", "x"),
        delayed("DELAY", 0),
    ] {
        let response = client.call(send, 1).await;
        assert!(response.header.code == 0 && !is_from_proxy(&response));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stats_and_metrics_match_the_traffic() {
    let broker = ScriptedPeer::start(|seen| match seen.ext("b").as_str() {
        "Mute" => Act::Never,
        _ => Act::Reply(Reply::stored(0, 0)),
    })
    .await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    assert_eq!(proxy.json("/live").await, (200, json!({"live": true, "wheelStuckMs": 0})));
    until_json(&proxy, "/ready", |it| it["ready"] == true).await;
    assert_eq!(proxy.json("/ready").await, (200, json!({"ready": true, "missing": []})));
    let (status, stats) = proxy.json("/api/v1/stats").await;
    assert_eq!((status, counts(&stats)), (200, [0; 6]));
    assert_eq!(stats["lateness"]["p50Ms"], Value::Null);

    hold_all(&mut client, to_hold()).await;
    send_others(&mut client).await;
    // One message is on time, three are 3.1 s late, and two get no response.
    clock.set(START + 1_000);
    proxy.delivered(1).await;
    clock.set(START + 5_100);
    until("all due messages", || broker.requests().len() == 6 + 6).await;
    let delivered = &proxy.metrics.dispatch_delivered;
    until("four deliveries", || delivered.get() == 4).await;
    proxy.pending(6).await;
    let (_, stats) = proxy.json("/api/v1/stats").await;
    assert_eq!(counts(&stats), [6, 2, 2, 10, 4, 0]);
    assert_reasons(&stats);
    assert_lateness(&stats["lateness"]);
    assert_eq!(stats["config"]["max-delay"], "3660d");
    assert_eq!(stats["config"]["flush"], "sync");
    assert_eq!(stats["version"], env!("CARGO_PKG_VERSION"));
    let (status, text) = proxy.get("/metrics").await;
    assert_eq!(status, 200);
    assert_metrics(&text);
    assert_eq!(proxy.get("/nowhere").await.0, 404);

    // The broker finally responds to the remaining two.
    for seen in broker.requests().iter().filter(|seen| seen.ext("b") == "Mute") {
        broker.respond(seen, &Reply::stored(3, 0));
    }
    proxy.delivered(6).await;
    proxy.pending(4).await;
    let (_, stats) = proxy.json("/api/v1/stats").await;
    assert_eq!(counts(&stats), [4, 0, 0, 10, 6, 0]);
    drop(client);
    proxy.stop().await;
}

/// Reasons that did not occur must be reported as 0.
fn assert_reasons(stats: &Value) {
    assert_eq!(
        stats["held"],
        json!({
            "DELAY": 2, "__STARTDELIVERTIME": 2, "TIMER_DELAY_SEC": 4, "TIMER_DELAY_MS": 1,
            "TIMER_DELIVER_MS": 1,
        })
    );
    let refused = json!({
        "over_max_delay": 1, "unreadable": 2, "seconds": 1, "batch": 0, "half": 1, "topic": 0,
        "illegal": 0, "signature": 0, "unavailable": 0, "quota": 0, "overloaded": 0,
    });
    assert_eq!(stats["refused"], refused);
    let dropped = json!({
        "over_max_delay": 1, "unreadable": 0, "seconds": 0, "batch": 0, "half": 0, "illegal": 0,
        "quota": 0,
    });
    assert_eq!(stats["dropped"], dropped);
    let relayed = json!({
        "past": 2, "bad_level": 1, "levels_off": 0, "system_topic": 1, "request": 0, "slave": 0,
        "bad_delay": 0, "oneway_unreadable": 0, "observed": 0, "left_alone": 0,
    });
    assert_eq!(stats["relayed"], relayed);
}

fn assert_metrics(text: &str) {
    for line in [
        "store_pending 6",
        "store_accepted_total 10",
        "intercept_accepted_total 10",
        "store_poisoned 0",
        "store_damaged_total 0",
        "session_open 1",
        "dispatch_overdue 2",
        "dispatch_in_flight 2",
        "dispatch_delivered_total 4",
        "dispatch_parked 0",
        "dispatch_lateness_seconds_count 4",
        "intercept_refused_total{why=\"unreadable\"} 2",
        "intercept_dropped_total{why=\"over_max_delay\"} 1",
        "intercept_relayed_total{why=\"past\"} 2",
        "intercept_held_total{why=\"TIMER_DELAY_SEC\"} 4",
    ] {
        let line = format!("rocketmq_timer_proxy_{line}");
        assert!(text.lines().any(|actual| actual == line), "no line {line:?} in\n{text}");
    }
    assert!(text.ends_with("# EOF\n"));
}

/// Three of the four messages were 3.1 s late. The fourth's exact lateness is not checked.
fn assert_lateness(lateness: &Value) {
    assert_eq!(lateness["count"], 4);
    let up_to = |ms: f64| {
        let buckets = lateness["buckets"].as_array().unwrap();
        let bucket = buckets.iter().find(|bucket| bucket["leMs"] == ms).unwrap();
        bucket["count"].as_u64().unwrap()
    };
    assert_eq!([up_to(2_000.0), up_to(5_000.0), up_to(600_000.0)], [1, 4, 4]);
    let p50 = lateness["p50Ms"].as_f64().unwrap();
    let p99 = lateness["p99Ms"].as_f64().unwrap();
    assert!(p50 > 2_000.0 && p50 <= p99 && p99 <= 5_000.0, "{p50} {p99}");
}

/// Relaying continues during recovery.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_wait_until_recovery_finishes() {
    let broker = ScriptedPeer::broker().await;
    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let clock = TestClock::new();
    clock.block_recovery();
    let mut proxy = Proxy::start(namesrv.address(), clock.clone()).await;
    proxy.discover_ports().await;
    let mut client = proxy.client().await;
    for n in 1..=3 {
        client.send(delayed("DELAY", 1), 2 * n).await;
        let plain = client.call(send_v2("Orders", 0, "KEYS\u{1}k", "plain"), 2 * n + 1).await;
        assert_eq!(plain.header.code, 0);
        client.send(oneway(delayed("DELAY", 1)), 1).await;
    }
    let mut namesrv_client = proxy.namesrv_client().await;
    let routes = namesrv_client.call(Command::request(106, &[], bytes("")), 1).await;
    assert_eq!(routes.header.code, 0);
    let (status, ready) = proxy.json("/ready").await;
    assert_eq!((status, &ready["ready"]), (503, &json!(false)));
    assert_eq!(ready["missing"], json!(["recovered", "storeHealthy"]));
    assert_eq!(proxy.get("/live").await.0, 200);
    assert_eq!(proxy.metrics.store_pending.get(), 0);
    // Delays start on arrival, so these messages are due before recovery finishes.
    clock.advance(1_000);
    assert_eq!(broker.requests().len(), 3);
    clock.unblock_recovery();
    proxy.ready().await;
    assert_eq!(proxy.get("/ready").await.0, 200);
    for n in 1..=3 {
        let response = client.response(2 * n).await;
        assert_eq!(response.header.code, 0, "{:?}", response.header.remark);
        assert!(is_from_proxy(&response), "relayed: {response:?}");
    }
    broker.until_requests(310, 9).await;
    proxy.delivered(6).await;
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn not_ready_until_a_name_server_responds() {
    let broker = ScriptedPeer::broker().await;
    let mut gone = ScriptedPeer::broker().await;
    let address = gone.socket_address();
    gone.stop().await;
    let mut proxy = Proxy::start(address.to_string(), TestClock::new()).await;
    proxy.app.ready().await.unwrap();
    let missing = json!({"ready": false, "missing": ["nameServer"]});
    assert_eq!(proxy.json("/ready").await, (503, missing));
    let mut client = proxy.namesrv_client().await;
    let response = client.call(Command::request(106, &[], bytes("")), 1).await;
    assert_eq!(response.header.code, 1);
    let remark = response.header.remark.unwrap();
    let remark = std::str::from_utf8(&remark).unwrap();
    assert!(remark.contains("no name server responded"), "{remark}");
    assert!(remark.contains(&address.to_string()), "{remark}");

    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let _namesrv =
        ScriptedPeer::start_at(address, move |_| Act::Reply(Reply::body(cluster.clone()))).await;
    // The name server is polled every five seconds.
    with_timeout("ready", async {
        while proxy.get("/ready").await.0 != 200 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    proxy.discover_ports().await;
    proxy.client().await.call(send_v2("Orders", 0, "", "plain"), 1).await;
    assert_eq!(broker.requests().len(), 1);
    drop(client);
    proxy.stop().await;
}
