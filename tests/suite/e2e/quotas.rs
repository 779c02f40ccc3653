//! `--max-pending`: a topic at its quota rejects new delayed sends, and nothing else.

use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::json;

use super::binary::{call_api, discover_broker, settings};
use super::harness::{is_from_proxy, namesrv_for, oneway, until};
use super::transactions::{broker, commit, half};
use crate::support::client::{RawClient, batch, send_v2};
use crate::support::process::ProxyProcess;

const DELAY: &str = "TIMER_DELAY_SEC\u{1}3600\u{2}";

fn delayed(topic: &str, properties: &str) -> Command {
    send_v2(topic, 0, &format!("{DELAY}{properties}"), "body")
}

fn named(name: &str, mode: &str) -> Command {
    delayed("Orders", &format!("SCHEDULE_NAME\u{1}{name}\u{2}SCHEDULE_MODE\u{1}{mode}"))
}

fn batch_of(entries: &[(&str, &str)]) -> Command {
    let mut send = send_v2("Orders", 0, "", batch(entries));
    send.header.ext.set("m".into(), "true".into());
    send
}

async fn assert_rejected(client: &mut RawClient, send: Command) {
    let response = client.call(send, 1).await;
    let remark = String::from_utf8_lossy(response.header.remark.as_deref().unwrap_or_default());
    assert_eq!(response.header.code, 2, "{remark}");
    assert!(remark.contains("topic Orders") && remark.contains("--max-pending"), "{remark}");
}

async fn assert_held(client: &mut RawClient, send: Command) {
    let response = client.call(send, 1).await;
    assert!(response.header.code == 0 && is_from_proxy(&response), "{response:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_topic_rejects_only_new_messages() {
    let (broker, _) = broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--max-pending", "Ord*=2,Free=off,1"];
    let proxy = ProxyProcess::start(settings(&namesrv, dir.path()).flags(&flags));
    let client = &mut RawClient::connect(discover_broker(&proxy).await.0).await;
    call_api(&proxy, "GET", "topics", "").await;
    assert_eq!(client.call(half(DELAY, "half"), 1).await.header.code, 0);
    assert_held(client, delayed("Orders", "UNIQ_KEY\u{1}B1")).await;
    assert_held(client, named("heartbeat", "replace")).await;

    for send in [
        delayed("Orders", ""),
        named("new", "replace"),
        named("new", "keep"),
        half(DELAY, "half"),
        batch_of(&[(DELAY, "one"), (DELAY, "two")]),
    ] {
        assert_rejected(client, send).await;
    }
    client.send(oneway(delayed("Orders", "")), 2).await;
    until("the drop", || proxy.metric(r#"intercept_dropped_total{why="quota"}"#) == 1).await;
    assert_eq!(proxy.metric(r#"intercept_refused_total{why="quota"}"#), 5);
    for topic in ["Other", "Free", "Free"] {
        assert_held(client, delayed(topic, "")).await;
    }
    assert_eq!(client.call(send_v2("Orders", 0, "", "plain"), 1).await.header.code, 0);
    assert_held(client, named("heartbeat", "replace")).await;
    assert_held(client, named("heartbeat", "keep")).await;
    assert_eq!(commit(client, 0, false).await.header.code, 0);

    let (_, topics) = call_api(&proxy, "GET", "topics", "").await;
    let quotas = topics["topics"].as_array().unwrap().iter().map(|it| it["quota"].clone());
    let expected = json!([{"percent": 150, "limit": 2}, null, {"percent": 100, "limit": 1}]);
    assert_eq!(json!(Vec::from_iter(quotas)), expected, "{topics}");
    let (_, status) = call_api(&proxy, "GET", "status", "").await;
    let ids = status["conditions"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap());
    let ids: Vec<_> = ids.filter(|id| id.contains("quota") || id.contains("rejected")).collect();
    assert_eq!(
        ids,
        ["quota-exceeded?topic=Orders", "topic-quota?topic=Other", "topic-quota?topic=Orders"]
    );

    assert_held(client, batch_of(&[("TIMER_DEL_UNIQKEY\u{1}B1", "cancel")])).await;
    assert_held(client, named("heartbeat", "cancel")).await;
    assert_held(client, delayed("Orders", "")).await;
    assert_rejected(client, delayed("Orders", "")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_and_recovered_messages_count_and_are_never_rejected() {
    let (broker, _) = broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let source = ProxyProcess::start(settings(&namesrv, dirs[0].path()));
    let client = &mut RawClient::connect(discover_broker(&source).await.0).await;
    for number in 0..3 {
        assert_held(client, delayed("Orders", &format!("UNIQ_KEY\u{1}B{number}"))).await;
    }
    let flags = ["--max-pending", "2"];
    let mut proxy = ProxyProcess::start(settings(&namesrv, dirs[1].path()).flags(&flags));
    discover_broker(&proxy).await;
    assert_eq!(
        call_api(&proxy, "POST", "import", &source.admin_get("/api/v1/export")).await.0,
        200
    );
    for _ in 0..2 {
        let (_, topics) = call_api(&proxy, "GET", "topics", "").await;
        assert_eq!(topics["topics"][0]["pending"], 3);
        let client = &mut RawClient::connect(discover_broker(&proxy).await.0).await;
        assert_rejected(client, delayed("Orders", "")).await;
        proxy.restart();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejections_page_until_the_operator_raises_the_quota() {
    let (broker, _) = broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let mut proxy =
        ProxyProcess::start(settings(&namesrv, dir.path()).flags(&["--max-pending", "1"]));
    let run = |proxy: &ProxyProcess, words: &str| {
        let mut command = std::process::Command::new(&proxy.settings.binary);
        let output = command.args(words.split(' ')).args(["--admin", &proxy.admin]).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let client = &mut RawClient::connect(discover_broker(&proxy).await.0).await;
    call_api(&proxy, "GET", "topics", "").await;
    assert_held(client, delayed("Orders", "")).await;
    assert_rejected(client, delayed("Orders", "")).await;
    assert!(run(&proxy, "status").contains("PAGE quota-exceeded"));

    assert_eq!(call_api(&proxy, "PUT", "quotas?topic=Orders", r#"{"maxPending":0}"#).await.0, 400);
    assert!(run(&proxy, "quota Orders 3").contains("limit: 3\n"));
    let status = run(&proxy, "status");
    assert!(!status.contains("quota-") && status.contains("quota"), "{status}");
    proxy.restart();
    let client = &mut RawClient::connect(discover_broker(&proxy).await.0).await;
    call_api(&proxy, "GET", "topics", "").await;
    assert_held(client, delayed("Orders", "")).await;
    assert!(run(&proxy, "quota Orders off").contains("limit: off\n"));
    assert_rejected(client, delayed("Orders", "")).await;
}
