//! Several proxies in front of one cluster. Any proxy responds on behalf of all its peers.

use std::sync::Arc;

use bytes::Bytes;
use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::{Value, json};

use super::harness::{Proxy, TestClock, hold_all, names_of};
use super::timer_api::{order, outcomes, states};
use crate::support::client::send_v2;
use crate::support::peer::ScriptedPeer;

const BY_KEY: &str = "/api/v1/timers?topic=Orders&key=order-7";

/// A fixed address that no other test uses, so it can be in the peer list before the proxy starts.
const OWN: &str = "127.31.7.2:9878";

async fn proxy(names: &ScriptedPeer, peers: Vec<String>) -> Proxy {
    let (dir, servers) = (Arc::new(tempfile::tempdir().unwrap()), vec![names.address()]);
    let change = |settings: &mut Settings| {
        if !peers.is_empty() {
            settings.config.admin = OWN.parse().unwrap();
        }
        settings.peers = peers;
    };
    let mut proxy = Proxy::start_set(dir, servers, TestClock::new(), change).await;
    proxy.ready().await;
    proxy
}

/// Retries until all peers respond, which can take more than a second on a busy machine.
pub(super) async fn answered(proxy: &Proxy, method: &str, path: &str, body: &str) -> Value {
    loop {
        let (status, answer) = proxy.told(method, path, body).await;
        if status != 503 && answer["unanswered"].is_null() {
            assert_eq!(status, 200, "{answer}");
            return answer;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_that_lands_on_another_proxy_cancels_all_the_same() {
    let broker = ScriptedPeer::broker().await;
    let names = names_of(&[("broker-a", 0, &broker.address())]).await;
    let first = proxy(&names, Vec::new()).await;
    let second = proxy(&names, vec![first.app.admin.to_string(), OWN.to_owned()]).await;
    hold_all(&mut first.client().await, vec![order(7, "close", 60_000), order(8, "close", 60_000)])
        .await;
    hold_all(&mut second.client().await, vec![order(7, "remind", 90_000)]).await;

    let (_, found) = second.json(BY_KEY).await;
    assert_eq!(states(&found), ["pending", "pending"]);
    assert_eq!(found["messages"][1]["proxy"], first.app.admin.to_string());
    let (_, page) = second.json("/api/v1/timers?topic=Orders&limit=2").await;
    let keys: Vec<_> =
        page["messages"].as_array().unwrap().iter().map(|one| &one["uniqueKey"]).collect();
    assert_eq!(keys, ["AC110007close", "AC110008close"]);
    let next = page["next"].as_str().unwrap();
    let (_, page) = second.json(&format!("/api/v1/timers?topic=Orders&limit=2&after={next}")).await;
    assert_eq!(page["messages"][0]["uniqueKey"], "AC110007remind");
    let (_, topics) = second.json("/api/v1/topics").await;
    assert_eq!(
        (&topics["topics"][0]["pending"], topics["topics"].as_array().unwrap().len()),
        (&json!(3), 1)
    );

    let (status, none) = second.told("DELETE", &format!("{BY_KEY}&expect=1"), "").await;
    assert_eq!(status, 409, "{none}");
    let both = answered(&second, "DELETE", BY_KEY, "").await;
    assert_eq!(outcomes(&both), ["never", "never"]);
    first.pending(1).await;
    second.pending(0).await;
    let keys = "AC110008close\nnobody\n";
    let mut said = String::new();
    while said.is_empty() || said.contains("undecided") {
        said = second.ask("POST", "/api/v1/timers/cancel", keys).await.1;
    }
    assert_eq!(said, "never AC110008close\nunknown nobody\n");
    // Reschedule by the message id from the send response.
    let answer = first.client().await.call(order(9, "close", 60_000), 1).await;
    let id = std::str::from_utf8(answer.header.ext.get("msgId").unwrap()).unwrap().to_owned();
    let path = format!("/api/v1/timers/{id}");
    let moved = answered(&second, "PATCH", &path, r#"{"due": "2m"}"#).await;
    assert_eq!((&moved["by"], outcomes(&moved)), (&json!("id"), vec!["moved"]));

    let admin = first.app.admin;
    first.stop().await;
    let (status, why) = second.told("DELETE", "/api/v1/timers/AC110010close", "").await;
    assert_eq!(status, 503, "{why}");
    assert!(why["detail"].as_str().unwrap().ends_with(&admin.to_string()), "{why}");
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ids_of_new_directories_do_not_meet() {
    let broker = ScriptedPeer::broker().await;
    let names = names_of(&[("broker-a", 0, &broker.address())]).await;
    let mut ids = Vec::new();
    for _ in 0..3 {
        let proxy = proxy(&names, Vec::new()).await;
        let send = send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}60", "x");
        let answer = proxy.client().await.call(send, 1).await;
        ids.push(answer.header.ext.get("msgId").unwrap().slice(16..));
        proxy.stop().await;
    }
    assert!(ids[0] != ids[1] && ids[1] != ids[2] && ids[0] != ids[2], "{ids:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_takes_back_what_another_proxy_holds() {
    let broker = ScriptedPeer::broker().await;
    let names = names_of(&[("broker-a", 0, &broker.address())]).await;
    let first = proxy(&names, Vec::new()).await;
    let second = proxy(&names, vec![first.app.admin.to_string()]).await;
    let mut held = Vec::new();
    let mut client = first.client().await;
    for number in 1..=3 {
        held.push(client.call(order(number, "close", 60_000), number as i32).await);
    }
    let recall = |answer: &Command| {
        let handle = answer.header.ext.get("recallHandle").unwrap();
        let handle = std::str::from_utf8(handle).unwrap();
        Command::request(370, &[("topic", "Orders"), ("recallHandle", handle)], Bytes::new())
    };
    let mut away = second.client().await;
    assert_eq!(away.call(recall(&held[0]), 1).await.header.code, 0);
    let named = send_v2("Orders", 0, "TIMER_DEL_UNIQKEY\u{1}AC110002close", "x");
    assert_eq!(away.call(named.clone(), 2).await.header.code, 0);
    first.pending(1).await;

    // A recall must not report success while a peer that may hold the message is unreachable.
    drop(client);
    first.stop().await;
    let open = away.call(recall(&held[2]), 3).await;
    let remark = String::from_utf8_lossy(open.header.remark.as_deref().unwrap()).into_owned();
    assert!(open.header.code == 2 && remark.contains("does not respond"), "{remark}");
    drop(away);
    second.stop().await;
}
