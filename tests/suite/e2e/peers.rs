//! Several proxies in front of one cluster. Any proxy responds on behalf of all its peers.

use std::sync::Arc;

use bytes::Bytes;
use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::{Value, json};

use super::harness::{Proxy, TestClock, hold_all, namesrv_for};
use super::timer_api::{order, outcomes, states};
use crate::support::client::send_v2;
use crate::support::command::Output;
use crate::support::peer::ScriptedPeer;

const BY_KEY: &str = "/api/v1/timers?topic=Orders&key=order-7";

/// A fixed address that no other test uses, so it can be in the peer list before the proxy starts.
const FIXED_ADMIN_ADDRESS: &str = "127.31.7.2:9878";

pub(super) async fn proxy(namesrv: &ScriptedPeer, peers: Vec<String>) -> Proxy {
    let (dir, servers) = (Arc::new(tempfile::tempdir().unwrap()), vec![namesrv.address()]);
    let change = |settings: &mut Settings| {
        if peers.iter().any(|peer| peer == FIXED_ADMIN_ADDRESS) {
            settings.admin = FIXED_ADMIN_ADDRESS.parse().unwrap();
        }
        settings.peers = peers;
    };
    let mut proxy = Proxy::with_settings(dir, servers, TestClock::new(), change).await;
    proxy.ready().await;
    proxy
}

/// Makes one request, and requires a response from every peer.
pub(super) async fn call_all_peers(proxy: &Proxy, method: &str, path: &str, body: &str) -> Value {
    let (status, response) = proxy.http_json(method, path, body).await;
    assert!(status == 200 && response["unanswered"].is_null(), "{status}: {response}");
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_cancels_and_reschedules_messages_held_by_a_peer() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let first = proxy(&namesrv, Vec::new()).await;
    let second =
        proxy(&namesrv, vec![first.app.admin.to_string(), FIXED_ADMIN_ADDRESS.to_owned()]).await;
    hold_all(&mut first.client().await, vec![order(7, "close", 60_000), order(8, "close", 60_000)])
        .await;
    hold_all(&mut second.client().await, vec![order(7, "remind", 90_000)]).await;

    let (_, found) = second.json(BY_KEY).await;
    assert_eq!(states(&found), ["pending", "pending"]);
    assert_eq!(found["messages"][1]["proxy"], first.app.admin.to_string());
    let (_, page) = second.json("/api/v1/timers?topic=Orders&limit=2").await;
    let keys: Vec<_> =
        page["messages"].as_array().unwrap().iter().map(|message| &message["uniqueKey"]).collect();
    assert_eq!(keys, ["AC110007close", "AC110008close"]);
    let next = page["next"].as_str().unwrap();
    let (_, page) = second.json(&format!("/api/v1/timers?topic=Orders&limit=2&after={next}")).await;
    assert_eq!(page["messages"][0]["uniqueKey"], "AC110007remind");
    let (_, topics) = second.json("/api/v1/topics").await;
    assert_eq!(
        (&topics["topics"][0]["pending"], topics["topics"].as_array().unwrap().len()),
        (&json!(3), 1)
    );

    let (status, none) = second.http_json("DELETE", &format!("{BY_KEY}&expect=1"), "").await;
    assert_eq!(status, 409, "{none}");
    let both = call_all_peers(&second, "DELETE", BY_KEY, "").await;
    assert_eq!(outcomes(&both), ["never", "never"]);
    first.pending(1).await;
    second.pending(0).await;
    let keys = "AC110008close\nnobody\n";
    let (_, results) = second.http("POST", "/api/v1/timers/cancel", keys).await;
    assert_eq!(results, "never AC110008close\nunknown nobody\n");
    // Reschedule by the message id from the send response.
    let response = first.client().await.call(order(9, "close", 60_000), 1).await;
    let id = std::str::from_utf8(response.header.ext.get("msgId").unwrap()).unwrap().to_owned();
    let path = format!("/api/v1/timers/{id}");
    let moved = call_all_peers(&second, "PATCH", &path, r#"{"due": "2m"}"#).await;
    assert_eq!((&moved["by"], outcomes(&moved)), (&json!("id"), vec!["moved"]));

    let admin = first.app.admin;
    first.stop().await;
    let (status, problem) = second.http_json("DELETE", "/api/v1/timers/AC110010close", "").await;
    assert_eq!(status, 503, "{problem}");
    assert!(problem["detail"].as_str().unwrap().ends_with(&admin.to_string()), "{problem}");
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_of_a_change_by_key_applies_to_the_total_of_all_proxies() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let peer = proxy(&namesrv, Vec::new()).await;
    let first = proxy(&namesrv, vec![peer.app.admin.to_string()]).await;
    call_all_peers(&first, "GET", "/api/v1/timers", "").await;
    let cases = [(1, 0), (0, 1), (50, 50), (100, 1), (1, 100), (101, 0), (0, 101)];
    for (number, (here, there)) in (0..).zip(cases) {
        for (proxy, count) in [(&first, here), (&peer, there)] {
            let sends = (0..count).map(|at| order(number, &format!("t{at}"), 60_000));
            hold_all(&mut proxy.client().await, sends.collect()).await;
        }
        let total = here + there;
        let mut path = format!("/api/v1/timers?topic=Orders&key=order-{number}");
        if total > 100 {
            let (status, problem) = first.http_json("DELETE", &path, "").await;
            let detail = problem["detail"].as_str().unwrap_or_default();
            assert!(status == 409 && detail.starts_with("matching messages: 101"), "{problem}");
            let pending = [&first, &peer].map(|proxy| proxy.metrics.store_pending.get());
            assert_eq!(pending, [here, there]);
            path += "&expect=101";
        }
        let cancelled = call_all_peers(&first, "DELETE", &path, "").await;
        assert_eq!(outcomes(&cancelled), vec!["never"; total as usize]);
        first.pending(0).await;
        peer.pending(0).await;
    }
    first.stop().await;
    peer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_in_a_group_of_one_is_not_partial() {
    const OWN_ADDRESS: &str = "127.31.7.60:9878";
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let (dir, servers) = (Arc::new(tempfile::tempdir().unwrap()), vec![namesrv.address()]);
    let change = |settings: &mut Settings| {
        settings.admin = OWN_ADDRESS.parse().unwrap();
        settings.peers = vec![OWN_ADDRESS.to_owned()];
    };
    let mut proxy = Proxy::with_settings(dir, servers, TestClock::new(), change).await;
    proxy.ready().await;

    let mut export = std::process::Command::new(crate::BINARY);
    let output = Output::of(export.args(["export", "--admin", OWN_ADDRESS]));
    assert!(
        output.succeeded() && output.stdout.contains(r#""complete":true"#),
        "{}",
        output.text()
    );
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ids_from_different_directories_do_not_collide() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let mut ids = Vec::new();
    for _ in 0..3 {
        let proxy = proxy(&namesrv, Vec::new()).await;
        let send = send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}60", "x");
        let response = proxy.client().await.call(send, 1).await;
        ids.push(response.header.ext.get("msgId").unwrap().slice(16..));
        proxy.stop().await;
    }
    assert!(ids[0] != ids[1] && ids[1] != ids[2] && ids[0] != ids[2], "{ids:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_recalls_a_message_held_by_a_peer() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let first = proxy(&namesrv, Vec::new()).await;
    let second = proxy(&namesrv, vec![first.app.admin.to_string()]).await;
    let mut held = Vec::new();
    let mut client = first.client().await;
    for number in 1..=3 {
        held.push(client.call(order(number, "close", 60_000), number as i32).await);
    }
    let recall = |response: &Command| {
        let handle = response.header.ext.get("recallHandle").unwrap();
        let handle = std::str::from_utf8(handle).unwrap();
        Command::request(370, &[("topic", "Orders"), ("recallHandle", handle)], Bytes::new())
    };
    let mut remote = second.client().await;
    assert_eq!(remote.call(recall(&held[0]), 1).await.header.code, 0);
    let cancel = send_v2("Orders", 0, "TIMER_DEL_UNIQKEY\u{1}AC110002close", "x");
    assert_eq!(remote.call(cancel.clone(), 2).await.header.code, 0);
    first.pending(1).await;

    // A recall must not report success while a peer that may hold the message is unreachable.
    drop(client);
    first.stop().await;
    let undecided = remote.call(recall(&held[2]), 3).await;
    let remark = String::from_utf8_lossy(undecided.header.remark.as_deref().unwrap()).into_owned();
    assert!(undecided.header.code == 2 && remark.contains("does not respond"), "{remark}");
    drop(remote);
    second.stop().await;
}
