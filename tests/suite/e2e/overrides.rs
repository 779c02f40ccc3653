//! Operator overrides (pause, rate limit, redirect), status reports, message history and bulk
//! cancellation.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Proxy, START, TestClock, body_of, hold_all, namesrv_for, until};
use super::timer_api::{order, outcomes, states};
use crate::support::client::{RawClient, send_v2};
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::{Act, Reply, ScriptedPeer};

const PAUSE: &str = "/api/v1/pauses?topic=Orders";

/// Polls the status endpoint until `done` accepts the response, and returns it.
async fn status_when(proxy: &Proxy, what: &str, done: impl Fn(&Value) -> bool) -> Value {
    json_when(proxy, "/api/v1/status", what, done).await
}

/// Polls `path` until `done` accepts the response, and returns it.
async fn json_when(proxy: &Proxy, path: &str, what: &str, done: impl Fn(&Value) -> bool) -> Value {
    let mut last = Value::Null;
    for _ in 0..2_000 {
        last = proxy.json(path).await.1;
        if done(&last) {
            return last;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("timed out waiting for {what}: {last}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pause_survives_a_restart_and_affects_only_its_topic() {
    let broker = ScriptedPeer::broker().await;
    let (clock, dir) = (TestClock::new(), Arc::new(tempfile::tempdir().unwrap()));
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let start = async || {
        let servers = vec![namesrv.address()];
        let mut proxy = Proxy::start_in(Arc::clone(&dir), servers, clock.clone()).await;
        proxy.ready().await;
        proxy
    };
    let proxy = start().await;
    let other = send_v2("Other", 0, "TIMER_DELAY_SEC\u{1}1", "other");
    let sends = vec![order(1, "close", 1_000), order(2, "close", 1_000), other];
    hold_all(&mut proxy.client().await, sends).await;
    crate::support::with_timeout("the topic counts", async {
        while proxy.get("/api/v1/topics").await.0 != 200 {}
    })
    .await;
    let pause = r#"{"for": "2h", "reason": "stock-taking"}"#;
    let (status, paused) = proxy.http_json("PUT", PAUSE, pause).await;
    assert_eq!((status, &paused["pausedUntil"]), (200, &json!("2027-01-15T10:00:00.000Z")));
    assert_eq!(paused["pending"], 2);
    clock.advance(60_000);
    until("the other topic", || proxy.metrics.dispatch_delivered.get() == 1).await;
    let status = status_when(&proxy, "two overdue messages", |s| s["overdue"] == 2).await;
    let summary = status["says"].as_str().unwrap();
    assert!(summary.contains("none is late; 2 are overdue in paused topics"), "{summary}");
    assert_eq!(status["causes"][0]["remedy"]["label"], "Resume");
    assert_eq!(proxy.json("/late?by=1s").await.0, 200, "paused messages are not late");
    proxy.stop().await;

    let proxy = start().await;
    until("both to be due again", || proxy.metrics.dispatch_overdue.get() == 2).await;
    // After a restart, the per-topic counts must be rebuilt first.
    let is_counted = |body: &Value| body["topics"].is_array();
    let topics = json_when(&proxy, "/api/v1/topics", "the topic counts", is_counted).await;
    let paused = &topics["topics"][0]["paused"];
    assert_eq!((&paused["reason"], &paused["by"]), (&json!("stock-taking"), &json!("loopback")));
    assert_eq!(proxy.metrics.dispatch_delivered.get(), 0);
    assert_eq!(proxy.http_json("DELETE", PAUSE, "").await.1["wasPaused"], true);
    proxy.delivered(2).await;
    let (_, changes) = proxy.json("/api/v1/changes").await;
    let requests: Vec<_> = changes["changes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|c| c["request"].as_str().unwrap())
        .collect();
    assert_eq!(requests, [format!("DELETE {PAUSE}"), format!("PUT {PAUSE}")]);
    assert_eq!(changes["changes"][1]["body"], pause);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_limit_throttles_a_topic() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let sends = (0..40).map(|number| order(number, "close", 1_000)).collect();
    hold_all(&mut proxy.client().await, sends).await;
    let rate = "/api/v1/rates?topic=Orders";
    assert_eq!(proxy.http_json("PUT", rate, r#"{"perSecond": 20}"#).await.1["limit"], 20);
    let start = tokio::time::Instant::now();
    clock.advance(1_000);
    until("20 deliveries", || proxy.metrics.dispatch_delivered.get() >= 20).await;
    assert!(start.elapsed() > Duration::from_millis(800), "{:?}", start.elapsed());
    assert_eq!(proxy.http_json("DELETE", rate, "").await.0, 200);
    proxy.delivered(40).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_limit_is_shared_fairly_between_queues() {
    let (a, b) = (ScriptedPeer::broker().await, ScriptedPeer::broker().await);
    let brokers = [("broker-a", 0, &*a.address()), ("broker-b", 0, &*b.address())];
    let namesrv = namesrv_for(&brokers).await;
    let clock = TestClock::new();
    let mut proxy = Proxy::start(namesrv.address(), clock.clone()).await;
    proxy.ready().await;
    for broker in ["broker-a", "broker-b"] {
        let mut client = RawClient::connect(proxy.port_of(broker, 0)).await;
        hold_all(&mut client, (0..100).map(|number| order(number, "close", 1_000)).collect()).await;
    }
    let rate = "/api/v1/rates?topic=Orders";
    assert_eq!(proxy.http_json("PUT", rate, r#"{"perSecond": 100}"#).await.0, 200);
    clock.advance(1_000);
    until("100 deliveries", || proxy.metrics.dispatch_delivered.get() >= 100).await;
    let received = [&a, &b].map(|broker| broker.requests_of(310).len());
    assert!(received.iter().all(|count| *count > 20), "{received:?}");
    let status = proxy.json("/api/v1/status").await.1;
    assert_eq!(status["causes"][0]["why"], "rate limited to 100 per second", "{status}");
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redirect_delivers_the_backlog_of_a_dead_broker() {
    let (a, b) = (ScriptedPeer::broker().await, ScriptedPeer::broker().await);
    let to_a = FaultRelay::start(a.address()).await;
    let brokers = [("broker-a", 0, &*to_a.address()), ("broker-b", 0, &*b.address())];
    let namesrv = namesrv_for(&brokers).await;
    let clock = TestClock::new();
    let mut proxy = Proxy::start(namesrv.address(), clock.clone()).await;
    proxy.ready().await;
    hold_all(&mut proxy.client().await, vec![order(1, "close", 1_000), order(2, "close", 1_000)])
        .await;
    to_a.set(Fault::Refuse).await;
    // The first failed connection to the broker closes its port on the proxy.
    let _producer = proxy.client().await;
    clock.advance(600_000);
    let is_reported = |status: &Value| {
        status["causes"][0]["broker"] == "broker-a"
            && status["closed"] == json!(["broker-a"])
            && status["conditions"][0]["code"] == "broker-unreachable"
    };
    let status = status_when(&proxy, "the broker to be reported down", is_reported).await;
    let advice = status["conditions"][0]["remedy"].as_str().unwrap();
    assert!(advice.ends_with("`redirect broker-a NEW_BROKER`."), "{advice}");
    let summary = status["says"].as_str().unwrap();
    assert!(
        summary.starts_with(
            "broker broker-a is unreachable; 2 messages are late, the oldest by 9m59s"
        ),
        "{summary}"
    );
    // A message has no reason to wait while one of its retries is in flight.
    let is_waiting = |found: &Value| found["messages"][0]["state"] == "overdue";
    let late =
        json_when(&proxy, "/api/v1/timers?key=order-1", "a waiting message", is_waiting).await;
    let why = late["messages"][0]["why"].as_str().expect("a reason");
    assert!(why.starts_with("broker-a: "), "{why}");
    for (by, status) in [("", 503), ("?by=598s", 503), ("?by=599s", 200)] {
        let (actual, body) = proxy.json(&format!("/late{by}")).await;
        assert_eq!((actual, &body["oldestLateMs"]), (status, &json!(599_000)), "{by}");
    }
    let remedy = &status["causes"][0]["remedy"];
    assert_eq!(remedy["label"], "Redirect to broker-b");
    let (method, path) = (remedy["method"].as_str().unwrap(), remedy["path"].as_str().unwrap());
    let (status, done) = proxy.http_json(method, path, "").await;
    assert_eq!((status, &done["to"]), (200, &json!("broker-b")));
    let mistyped = path.replace("from=broker-a", "from=broker-aa");
    let (_, done) = proxy.http_json(method, &mistyped, "").await;
    assert_eq!((&done["to"], &done["overdue"]), (&json!("broker-b"), &json!(0)));
    assert!(done["warning"].as_str().unwrap().ends_with("nearest name is \"broker-a\"."));
    proxy.delivered(2).await;
    assert_eq!(b.requests_of(310).iter().map(body_of).collect::<Vec<_>>(), ["x", "x"]);
    let (_, all) = proxy.json("/api/v1/brokers").await;
    assert_eq!(all["brokers"][0]["redirectedTo"], "broker-b");
    let (status, problem) =
        proxy.http_json("PUT", "/api/v1/redirects?from=broker-a&to=c", "").await;
    assert_eq!(status, 400);
    assert!(
        problem["detail"].as_str().unwrap().ends_with("available brokers: broker-b"),
        "{problem}"
    );
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_reports_delivery_rejection_and_cancellation() {
    let broker = ScriptedPeer::start(|seen| match seen.request.body.as_ref() {
        b"bad" => Act::Reply(Reply::code(13).remark("the message is illegal")),
        _ => Act::Reply(Reply::stored(3, 4711)),
    })
    .await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let bad = send_v2(
        "Orders",
        1,
        "KEYS\u{1}order-9\u{2}UNIQ_KEY\u{1}BAD\u{2}TIMER_DELAY_MS\u{1}1000",
        "bad",
    );
    let sends = vec![order(1, "close", 1_000), bad, order(2, "close", 90_000)];
    hold_all(&mut proxy.client().await, sends).await;
    clock.advance(1_000);
    until("one delivery", || proxy.metrics.dispatch_delivered.get() == 1).await;
    until("one rejection", || proxy.retries("refused") > 0).await;

    let (_, good) = proxy.json("/api/v1/timers/AC110001close?body=true").await;
    let good = &good["messages"][0];
    for (name, value) in [
        ("state", json!("delivered")),
        ("ended", json!("2027-01-15T08:00:01.000Z")),
        ("accepted", json!("2027-01-15T08:00:00.000Z")),
        ("delivered", json!({"broker": "broker-a", "queue": 3, "offset": 4711})),
        ("body", json!("x")),
    ] {
        assert_eq!(good[name], value, "{name}: {good}");
    }
    assert_eq!(good["properties"]["TAGS"], "close");
    let (_, bad) = proxy.json("/api/v1/timers/BAD").await;
    let bad = &bad["messages"][0];
    assert_eq!(
        bad["why"],
        "the broker rejects this message with code 13; latest status of this topic and broker: \
         broker-a: rejects messages: the message is illegal"
    );
    assert!(bad["refusals"].as_u64().unwrap() > 0, "{bad}");
    for (state, count) in
        [("pending", 1), ("overdue", 1), ("delivered", 1), ("cancelled", 0), ("parked", 0)]
    {
        let path = format!("/api/v1/timers?topic=Orders&state={state}");
        assert_eq!(states(&proxy.json(&path).await.1).len(), count, "{state}");
    }
    assert_eq!(outcomes(&proxy.http_json("DELETE", "/api/v1/timers/BAD", "").await.1), ["never"]);
    let (_, cancelled) = proxy.json("/api/v1/timers?state=cancelled").await;
    assert_eq!(cancelled["messages"][0]["topic"], "Orders");
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_cancel_skips_a_key_that_matches_too_many_messages() {
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let sends = (0..101).map(|number| order(number, "close", 60_000)).collect();
    hold_all(&mut proxy.client().await, sends).await;
    for expected in ["many shop-1\nnever order-7\n", "never shop-1\nnever order-7\n"] {
        let path = "/api/v1/timers/cancel?topic=Orders";
        assert_eq!(proxy.http("POST", path, "shop-1\norder-7\n").await, (200, expected.to_owned()));
    }
    proxy.pending(0).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_cancel_by_list_and_by_time_range() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let sends = (0..9).map(|number| order(number, "close", 60_000 * (number + 1))).collect();
    hold_all(&mut proxy.client().await, sends).await;
    let keys = "order-0\nAC110001close\nnobody\norder-0\n";
    let (status, body) = proxy.http("POST", "/api/v1/timers/cancel?topic=Orders", keys).await;
    assert_eq!(
        (status, body.as_str()),
        (200, "never order-0\nnever AC110001close\nunknown nobody\nnever order-0\n")
    );
    let again = proxy.http("POST", "/api/v1/timers/cancel?topic=Orders", keys).await;
    assert_eq!(again, (200, body), "cancel must be idempotent");
    let (status, problem) = proxy.http_json("POST", "/api/v1/timers/cancel", "a\n\nb c").await;
    assert_eq!(
        (status, &problem["detail"]),
        (400, &json!("line 3: contains a space; give one id or key per line"))
    );

    let (_, forecast) = proxy.json("/api/v1/forecast?step=1m&count=9").await;
    let due: Vec<_> =
        forecast["bars"].as_array().unwrap().iter().map(|bar| bar["due"].clone()).collect();
    assert_eq!(due, [0, 0, 0, 1, 1, 1, 1, 1, 1]);
    let path = "/api/v1/timers?topic=Orders&from=5m&to=8m";
    let (status, preview) = proxy.http_json("DELETE", path, "").await;
    assert_eq!(
        (status, &preview["count"], states(&json!({"messages": preview["samples"]})).len()),
        (409, &json!(3), 3)
    );
    proxy.pending(7).await;
    let confirm = preview["confirm"].as_str().unwrap();
    let (status, done) = proxy.http_json("DELETE", &format!("{path}&confirm={confirm}"), "").await;
    assert_eq!((status, outcomes(&done)), (200, vec!["never"; 3]));
    proxy.pending(4).await;
    let saved = proxy.dir().path().join("data").join(done["saved"].as_str().unwrap());
    let saved = std::fs::read_to_string(saved).unwrap();
    let lines: Vec<Value> = saved.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 3);
    assert_eq!(
        (&lines[0]["dueMs"], &lines[0]["bodyBase64"]),
        (&json!(START + 300_000), &json!("eA=="))
    );
    assert_eq!(lines[0]["properties"]["KEYS"], "order-4 shop-1");
    let (status, _) = proxy.http_json("DELETE", &format!("{path}&confirm={confirm}"), "").await;
    assert_eq!(status, 200, "nothing is left to confirm");
    proxy.stop().await;
}
