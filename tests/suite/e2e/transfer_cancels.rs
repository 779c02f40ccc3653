//! What an import knows about cancels at a message's former owner.

use std::fs;

use rocketmq_timer_proxy::clock::{Clock, SystemClock};

use super::binary::settings;
use super::harness::{Proxy, START, TestClock, create_data_dir, hold_all, namesrv_for};
use super::timer_api::order;
use crate::compat::http::Admin;
use crate::support::peer::ScriptedPeer;
use crate::support::process::ProxyProcess;

const HOUR: u32 = 3_600_000;

pub(super) async fn import(proxy: &Proxy, query: &str, file: &str) -> Vec<String> {
    let (status, results) = proxy.http("POST", &format!("/api/v1/import{query}"), file).await;
    assert_eq!(status, 200, "{results}");
    results.lines().map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

/// Cancels the message of an export line, and returns the outcome.
async fn cancel(proxy: &Proxy, line: &str) -> String {
    let line: serde_json::Value = serde_json::from_str(line).unwrap();
    let id = line["id"].as_str().unwrap();
    let (_, result) = proxy.http("POST", "/api/v1/timers/cancel", id).await;
    result.split(' ').next().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_passes_the_cancels_on() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let source = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let target = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let delays = [1_000, 60_000, 50 * HOUR, 51 * HOUR];
    let orders = (0..).zip(delays).map(|(n, delay)| order(n, "close", delay)).collect();
    hold_all(&mut source.client().await, orders).await;
    let (_, file) = source.get("/api/v1/export").await;
    for line in file.lines().take(3) {
        assert_eq!(cancel(&source, line).await, "never");
    }
    clock.set(START + 2_000);
    let evacuate = format!("/api/v1/evacuate?to={}", target.app.admin);
    assert_eq!(source.http("POST", &evacuate, "").await.0, 200);
    // The first one was overdue by then, so its record has stayed behind.
    assert_eq!(import(&target, "", &file).await, ["refused", "known", "known", "known"]);
    target.pending(1).await;
    for body in ["x", "AAAA", &"A".repeat(64)] {
        assert_eq!(target.http("POST", "/api/v1/import/cancels", body).await.0, 409, "{body}");
    }
    source.stop().await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overdue_import_may_have_been_delivered_by_its_former_owner() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let source = Proxy::for_broker(&broker.address(), clock.clone()).await;
    hold_all(&mut source.client().await, vec![order(0, "close", 1_000), order(1, "close", HOUR)])
        .await;
    let (_, file) = source.get("/api/v1/export").await;
    clock.set(START + 2_000);
    source.delivered(1).await;
    source.stop().await;
    let target = Proxy::for_broker(&broker.address(), clock.clone()).await;
    assert_eq!(target.http("PUT", "/api/v1/pauses?topic=Orders", "{}").await.0, 200);
    assert_eq!(import(&target, "", &file).await, ["held", "held"]);
    for (line, expected) in file.lines().zip(["maybe", "never"]) {
        assert_eq!(cancel(&target, line).await, expected);
    }
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evacuation_does_not_drop_a_message_that_was_restored_from_a_backup() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let first = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let second = Proxy::for_broker(&broker.address(), clock.clone()).await;
    hold_all(&mut first.client().await, vec![order(0, "close", HOUR)]).await;
    let cancel = "/api/v1/timers?topic=Orders&to=2h";
    let (_, preview) = first.http_json("DELETE", cancel, "").await;
    let confirm = format!("{cancel}&confirm={}", preview["confirm"].as_str().unwrap());
    let (_, result) = first.http_json("DELETE", &confirm, "").await;
    let saved = first.dir().path().join("data").join(result["saved"].as_str().unwrap());
    let backup = fs::read_to_string(saved).unwrap();
    assert_eq!(import(&first, "", &backup).await, ["known"]);
    assert_eq!(import(&second, "", &backup).await, ["held"]);
    let (_, export) = second.get("/api/v1/export").await;
    assert_eq!(import(&first, "", &export).await, ["refused"]);
    assert_eq!(import(&second, "", &export).await, ["known"]);
    let evacuate = format!("/api/v1/evacuate?to={}", first.app.admin);
    let (_, result) = second.http("POST", &evacuate, "").await;
    assert!(result.contains("imported from a backup"), "{result}");
    clock.set(START + i64::from(HOUR));
    second.delivered(1).await;
    first.stop().await;
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_waits_until_the_receipt_of_an_earlier_release_can_be_read() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    clock.set(SystemClock::new().wall_ms());
    let source = Proxy::for_broker(&broker.address(), clock).await;
    hold_all(&mut source.client().await, vec![order(0, "close", HOUR)]).await;
    let (_, file) = source.get("/api/v1/export").await;
    source.stop().await;

    // That release has evacuated the source to here, after the message was cancelled.
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    create_data_dir(&data, 2, 262_144);
    let unreadable = data.join("handoffs/from-1.json.version");
    fs::create_dir_all(&unreadable).unwrap();
    let receipt = r#"{"format":1,"sequence":1,"outcomes":{},"unsettled":[],"position":0}"#;
    fs::write(data.join("handoffs/from-1.json"), receipt).unwrap();
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let target = ProxyProcess::start(settings(&namesrv, dir.path()));
    let admin = Admin::at(&target.admin);
    admin.ok("GET /ready").await;
    let import = format!("POST /api/v1/import {file}");
    let response = admin.call(&import).await;
    assert!(response.status == 503 && response.body.contains("from-1.json"), "{response:?}");
    let check = admin.call(r#"POST /api/v1/import/check {"again": false, "messages": []}"#).await;
    assert_eq!(check.status, 503);

    fs::remove_dir(unreadable).unwrap();
    admin.wait_for(&import, "it may have been cancelled").await;
}
