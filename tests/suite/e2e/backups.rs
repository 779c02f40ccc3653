//! Restoring messages from bulk-cancel backups and export files, with `send --from` and import.

use std::fs;
use std::process::Command;

use rocketmq_timer_proxy::remoting::properties::Properties;
use tokio::task::spawn_blocking;

use super::harness::{Proxy, START, TestClock, hold_all, namesrv_for};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{ReceivedRequest, ScriptedPeer};

/// "x", compressed with zlib.
const BODY: &[u8] = b"\x78\x9c\xab\x00\x00\x00\x79\x00\x79";
const DUE_MS: i64 = START + 90_000;
const OLD_BACKUP: &str = r#"{"topic":"Orders","queue":3,"dueMs":1800000090000,"properties":{"DELAY":"1","KEYS":"order-7"},"bodyBase64":"eA=="}"#;

/// A proxy in front of `broker-a`, with eight queues, and `broker-b`, with four.
struct Cluster {
    proxy: Proxy,
    brokers: [ScriptedPeer; 2],
    clock: TestClock,
    _namesrv: ScriptedPeer,
}

impl Cluster {
    async fn start() -> Self {
        let brokers = [ScriptedPeer::broker().await, ScriptedPeer::broker().await];
        let [a, b] = brokers.each_ref().map(ScriptedPeer::address);
        let namesrv = namesrv_for(&[("broker-a", 0, &a), ("broker-b", 0, &b)]).await;
        let clock = TestClock::new();
        let mut proxy = Proxy::start(namesrv.address(), clock.clone()).await;
        proxy.ready().await;
        Self { proxy, brokers, clock, _namesrv: namesrv }
    }

    /// Holds a compressed message for queue 3 of `broker-b`, reschedules it to `DUE_MS` and
    /// cancels it. Returns its export and its backup.
    async fn cancelled_message(&self) -> (String, String) {
        let proxy = &self.proxy;
        let properties = "UNIQ_KEY\u{1}AC11\u{2}KEYS\u{1}order-7\u{2}TIMER_DELAY_SEC\u{1}30\u{2}";
        let mut send = send_v2("Orders", 3, properties, BODY);
        send.header.ext.set("f".into(), "769".into());
        send.header.ext.set("h".into(), "7".into());
        let mut client = RawClient::connect(proxy.port_of("broker-b", 0)).await;
        hold_all(&mut client, vec![send]).await;
        let path = "/api/v1/timers?topic=Orders&key=order-7";
        let (status, response) = proxy.http("PATCH", path, r#"{"due": "1.5min"}"#).await;
        assert_eq!(status, 200, "{response}");
        let (_, export) = proxy.get("/api/v1/export").await;

        let path = "/api/v1/timers?topic=Orders&from=-1h&to=2027-01-16+10:00+0800";
        let (_, preview) = proxy.http_json("DELETE", path, "").await;
        let path = format!("{path}&confirm={}", preview["confirm"].as_str().unwrap());
        let (_, done) = proxy.http_json("DELETE", &path, "").await;
        proxy.pending(0).await;
        let saved = proxy.dir().path().join("data").join(done["saved"].as_str().unwrap());
        (export + r#"{"messages":1,"complete":true}"#, fs::read_to_string(saved).unwrap())
    }

    /// Runs `send`. Both variants hold its stderr.
    async fn send(&self, args: &[&str]) -> Result<String, String> {
        let mut command = Command::new(crate::BINARY);
        command.args(["send", "--namesrv", &self.proxy.app.namesrv.to_string()]).args(args);
        let output = spawn_blocking(move || command.output()).await.unwrap().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        if output.status.success() { Ok(stderr) } else { Err(stderr) }
    }

    /// Runs `send --from`, and checks that the file is renamed on success and otherwise untouched.
    async fn send_file(&self, text: &str) -> Result<String, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        fs::write(&path, text).unwrap();
        let result = self.send(&["--from", path.to_str().unwrap()]).await;
        let path = if result.is_ok() { path.with_extension("sent") } else { path };
        assert!(fs::read_to_string(path).is_ok_and(|contents| contents == text), "{result:?}");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        result
    }

    /// Expects `count` messages to be held until `DUE_MS`. Returns the sends at each broker.
    async fn deliver(self, count: usize) -> [Vec<ReceivedRequest>; 2] {
        let (_, list) = self.proxy.json("/api/v1/timers?topic=Orders&state=pending").await;
        let due =
            list["messages"].as_array().unwrap().iter().map(|message| message["dueMs"].clone());
        assert_eq!(due.collect::<Vec<_>>(), vec![DUE_MS; count]);
        self.clock.set(DUE_MS);
        self.proxy.delivered(count).await;
        self.proxy.stop().await;
        self.brokers.map(|broker| [broker.requests_of(10), broker.requests_of(310)].concat())
    }
}

fn assert_original(seen: &ReceivedRequest, queue: &str) {
    let fields = ["a", "b", "e", "f", "g", "h"].map(|key| seen.ext(key));
    assert_eq!(fields, ["group", "Orders", queue, "769", "1700000000000", "7"]);
    assert_eq!(seen.request.body, BODY);
    let (properties, due) = (seen.ext("i"), DUE_MS.to_string());
    let found = Properties::new(properties.as_bytes()).find(["UNIQ_KEY", "KEYS", "DUE_TIMESTAMP"]);
    assert_eq!(found, ["AC11", "order-7", &due].map(|value| Some(value.as_bytes())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_restores_the_original_message_from_a_backup_or_an_export() {
    let cluster = Cluster::start().await;
    let (export, backup) = cluster.cancelled_message().await;
    cluster.send_file(&backup).await.unwrap();
    cluster.send_file(&export).await.unwrap();
    let [a, b] = cluster.deliver(2).await;
    assert_eq!((a.len(), b.len()), (0, 2));
    b.iter().for_each(|seen| assert_original(seen, "3"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_undoes_a_cancel_at_once() {
    let cluster = Cluster::start().await;
    let (_, backup) = cluster.cancelled_message().await;
    // Half a minute before the cancel.
    let born_ms = (DUE_MS - 120_000).to_string();
    let backup = backup.replace("1700000000000", &born_ms);
    assert!(backup.contains(&born_ms));
    cluster.send_file(&backup).await.unwrap();
    let [a, b] = cluster.deliver(1).await;
    assert_eq!((a.len(), b.len()), (0, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_replaces_a_broker_or_queue_that_is_gone() {
    let cluster = Cluster::start().await;
    let (_, backup) = cluster.cancelled_message().await;
    let file = backup.replace("broker-b", "gone") + &backup.replace("\"queue\":3", "\"queue\":6");
    let stderr = cluster.send_file(&file).await.unwrap();
    assert!(stderr.contains("queue 3 of broker-a"), "{stderr}");
    assert!(stderr.contains("queue 2 of broker-b"), "{stderr}");
    let [a, b] = cluster.deliver(2).await;
    assert_original(&a[0], "3");
    assert_original(&b[0], "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_proxy_imports_a_backup() {
    let (source, target) = (Cluster::start().await, Cluster::start().await);
    let (_, backup) = source.cancelled_message().await;
    source.proxy.stop().await;
    let (_, response) = target.proxy.http("POST", "/api/v1/import", &backup).await;
    assert!(response.starts_with("held "), "{response}");
    let [_, b] = target.deliver(1).await;
    assert_original(&b[0], "3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_backup_is_rejected_by_import_but_restored_by_send() {
    let cluster = Cluster::start().await;
    let (_, response) = cluster.proxy.http("POST", "/api/v1/import", OLD_BACKUP).await;
    assert!(response.contains("restore it with send --from"), "{response}");
    cluster.send_file(&format!("\u{feff}{OLD_BACKUP}\r\n\r\n")).await.unwrap();
    let [a, _] = cluster.deliver(1).await;
    assert_eq!((&*a[0].ext("queueId"), &a[0].request.body[..]), ("3", &b"x"[..]));
    assert!(a[0].ext("properties").starts_with("KEYS\u{1}order-7\u{2}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_input_sends_nothing() {
    let cluster = Cluster::start().await;
    for (line, expected) in [
        (OLD_BACKUP.replace("1800000090000", "3600000"), "dueMs: 3600000"),
        (OLD_BACKUP.replace("1800000090000", "-1"), "dueMs: -1"),
        (OLD_BACKUP.replace("eA==", "?"), "bodyBase64: "),
        (OLD_BACKUP.replace("\"1\"", "1"), "properties: DELAY: "),
        (format!("[{OLD_BACKUP}]"), "expected one JSON object per line, found a JSON array"),
        ("x".repeat(97 << 20), "longer than the limit of 96 MiB"),
    ] {
        let stderr = cluster.send_file(&format!("{OLD_BACKUP}\n\n{line}\n")).await.unwrap_err();
        assert!(stderr.contains(&format!("line 3: {expected}")), "{stderr}");
    }
    let stderr = cluster.send(&["--topic", "Orders", "--delay", "-1h"]).await.unwrap_err();
    assert!(stderr.contains("negative"), "{stderr}");
    assert!(cluster.deliver(0).await.iter().all(Vec::is_empty));
}
