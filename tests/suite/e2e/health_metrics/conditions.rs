//! The status, `/ready` and the metrics name the same cause.

use std::sync::Arc;

use rocketmq_timer_proxy::config::Settings;

use super::*;
use crate::e2e::harness::namesrv_for;
use crate::support::fault::BlackHole;
use crate::support::peer::without_acl;

const STATUS: &str = "/api/v1/status";

fn pages(status: &Value) -> Vec<&str> {
    let all = status["conditions"].as_array().into_iter().flatten();
    let roots = all.filter(|it| it["severity"] == "page" && it["causedBy"].is_null());
    roots.map(|it| it["code"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_send_below_min_free_is_counted_and_has_one_cause() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let change = |settings: &mut Settings| settings.min_free = 1 << 60;
    let mut proxy =
        Proxy::with_settings(dir, vec![namesrv.address()], TestClock::new(), change).await;
    proxy.ready().await;
    let response = proxy.client().await.call(delayed("TIMER_DELAY_SEC", 60), 1).await;
    assert_eq!(response.header.code, 2);
    assert_eq!(pages(&proxy.json(STATUS).await.1), ["disk-full"]);
    let (_, metrics) = proxy.get("/metrics").await;
    assert!(metrics.contains(r#"store_failed_sends_total{why="disk_space"} 1"#), "{metrics}");
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_has_never_reached_a_broker_is_not_ready() {
    let mut broker = ScriptedPeer::broker().await;
    broker.stop().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let status = until_json(&proxy, STATUS, |it| pages(it) == ["broker-unreachable"]).await;
    assert!(status["says"].as_str().unwrap().starts_with("broker broker-a is unreachable"));
    let (code, ready) = proxy.json("/ready").await;
    assert_eq!((code, &ready["missing"]), (503, &json!(["broker"])));
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parked_messages_are_parked_again_after_a_restart() {
    let reject = |_: &_| Act::Reply(Reply::code(13).remark("too large"));
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let clock = TestClock::new();
    let start = async |park_after| {
        let change = |settings: &mut Settings| settings.park_after = park_after;
        let servers = vec![namesrv.address()];
        let mut proxy =
            Proxy::with_settings(Arc::clone(&dir), servers, clock.clone(), change).await;
        proxy.ready().await;
        proxy
    };
    let proxy = start(Duration::ZERO).await;
    let sends = vec![delayed("TIMER_DELAY_SEC", 1), delayed("TIMER_DELAY_SEC", 7_200)];
    hold_all(&mut proxy.client().await, sends).await;
    broker.script(without_acl(reject));
    clock.advance(3_600_000);
    until("parked.json", || dir.path().join("data/parked.json").exists()).await;
    proxy.stop().await;

    let proxy = start(Duration::from_secs(900)).await;
    let status = until_json(&proxy, STATUS, |it| it["parked"] == 1).await;
    assert!(status["late"] == 0 && pages(&status).is_empty(), "{status}");
    // A message that has never been parked gets all of its retries.
    let retries = proxy.retries("refused");
    clock.advance(3_600_000);
    until("three retries", || proxy.retries("refused") >= retries + 3).await;
    assert_eq!(proxy.metrics.dispatch_parked.get(), 1);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_rejected_send_is_no_page() {
    // The broker does not reveal whether it has an ACL.
    let broker = ScriptedPeer::broker().await;
    broker.script(|_| Act::Reply(Reply::code(2)));
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let response = proxy.client().await.call(delayed("TIMER_DELAY_SEC", 60), 1).await;
    assert_eq!(response.header.code, 2);
    let (_, status) = proxy.json(STATUS).await;
    assert!(status["conditions"].to_string().contains("sends-rejected"), "{status}");
    assert!(pages(&status).is_empty(), "{status}");
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unwritable_overrides_are_reported_until_the_repair() {
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let obstacle = proxy.dir().path().join("data/steering.json.new");
    std::fs::create_dir(&obstacle).unwrap();
    let pause = proxy.http("PUT", "/api/v1/pauses?topic=Orders", r#"{"for": "1h"}"#).await;
    assert_eq!(pause.0, 507, "{pause:?}");
    let is_reported = |it: &Value| it["conditions"].to_string().contains("overrides-not-writable");
    assert!(is_reported(&proxy.json(STATUS).await.1));
    std::fs::remove_dir(&obstacle).unwrap();
    until_json(&proxy, STATUS, |it| !is_reported(it)).await;
    let saved = std::fs::read_to_string(obstacle.with_extension("")).unwrap();
    assert!(!saved.contains("Orders"), "{saved}");
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pending_connection_or_an_empty_cluster_is_not_ready() {
    let silent = BlackHole::new();
    let address = silent.address();
    for brokers in [&[("broker-a", 0, address.as_str())][..], &[]] {
        let namesrv = namesrv_for(brokers).await;
        let mut proxy = Proxy::start(namesrv.address(), TestClock::new()).await;
        proxy.app.ready().await.unwrap();
        let has_name_server = |it: &Value| !it["missing"].to_string().contains("nameServer");
        let ready = until_json(&proxy, "/ready", has_name_server).await;
        assert_eq!(ready["missing"], json!(["broker"]));
        proxy.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cached_master_makes_a_restart_ready_and_a_later_outage_keeps_it_so() {
    let mut broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    hold_all(&mut proxy.client().await, vec![delayed("TIMER_DELAY_SEC", 60)]).await;
    let dir = proxy.dir();
    proxy.stop().await;

    let empty = namesrv_for(&[]).await;
    let mut proxy = Proxy::start_in(dir, vec![empty.address()], TestClock::new()).await;
    proxy.app.ready().await.unwrap();
    until_json(&proxy, "/ready", |it| it["ready"] == true).await;
    broker.stop().await;
    until_json(&proxy, STATUS, |it| pages(it) == ["broker-unreachable"]).await;
    assert_eq!(proxy.get("/ready").await.0, 200);
    proxy.stop().await;
}
