//! Generates the data directory that later releases must be able to open. For a new format, run
//! this on the last commit that writes it:
//!
//! ```text
//! cargo test --test suite formats::generate -- --ignored
//! ```
//!
//! For format N it creates `tests/suite/compat/formats/N/` with `data.tar.gz`, a data directory as
//! `kill -9` leaves it, and `messages.json`, the list of its messages. For a commit that lacks this
//! file, copy it into that commit's test suite and declare it as a module.

use std::path::{Path, PathBuf};
use std::process::Command as Program;
use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::ManualClock;
use rocketmq_timer_proxy::config::Flush;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::store::{Notice, Options, Store};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedReceiver;

use crate::e2e::harness::{Proxy, START, TestClock, cluster_body, until};
use crate::support::bytes;
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, Reply, ScriptedPeer, ack_sends};
use crate::support::route::Routes;

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

/// The contents of `messages.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FixtureManifest {
    /// Wall time at which the directory was archived.
    pub(super) made_ms: i64,
    pub(super) messages: Vec<Message>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Message {
    pub(super) id: u64,
    pub(super) due_ms: i64,
    pub(super) topic: String,
    pub(super) queue: i32,
    pub(super) ordered: bool,
    pub(super) unique_key: String,
    pub(super) keys: String,
    pub(super) body: String,
    pub(super) fate: FinalState,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum FinalState {
    Pending,
    Delivered,
    Cancelled,
}

pub(super) fn fixtures_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/suite/compat/formats")
}

/// Name, delay in minutes, final state and, for a rescheduled message, its initial delay in ms.
type MessagePlan = (&'static str, i64, FinalState, Option<i64>);

const HELD_FIRST: [MessagePlan; 17] = [
    ("near, delivered", 1, FinalState::Delivered, None),
    ("near, delivered, too", 2, FinalState::Delivered, None),
    ("back from a file, delivered", 21, FinalState::Delivered, None),
    ("back from a file, cancelled", 28, FinalState::Cancelled, None),
    ("back from a file", 29, FinalState::Pending, None),
    ("of ten minutes", 51, FinalState::Pending, None),
    ("of ten minutes, cancelled", 52, FinalState::Cancelled, None),
    ("sooner than before", 53, FinalState::Pending, Some(20 * DAY)),
    ("ordered 1", 58, FinalState::Pending, None),
    ("ordered 2", 58, FinalState::Pending, None),
    ("ordered 3", 58, FinalState::Pending, None),
    ("of an hour", 30 * 60, FinalState::Pending, None),
    ("of an hour, cancelled", 31 * 60, FinalState::Cancelled, None),
    ("later than before", 50 * 60, FinalState::Pending, Some(55 * MINUTE)),
    ("of a day", 20 * 24 * 60, FinalState::Pending, None),
    ("of a day, cancelled", 21 * 24 * 60, FinalState::Cancelled, None),
    ("of next year", 300 * 24 * 60, FinalState::Pending, None),
];

/// These are only in the timerlog when the directory is archived.
const HELD_LAST: [MessagePlan; 2] = [
    ("near, at the end", 32, FinalState::Pending, None),
    ("far, at the end", 180, FinalState::Pending, None),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes into the source tree: see the top of this file"]
async fn generate_fixture() {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let data = dir.path().join("data");
    let broker = ScriptedPeer::start(ack_sends).await;
    let namesrv = name_server(&broker.address()).await;
    let servers = vec![namesrv.address()];
    let clock = TestClock::new();
    open(&data, START, &Metrics::new()).await.0.close().await;

    let mut proxy = Proxy::start_in(Arc::clone(&dir), servers.clone(), clock.clone()).await;
    proxy.ready().await;
    let mut messages = hold(&proxy, &HELD_FIRST).await;
    clock.advance(2 * MINUTE);
    proxy.delivered(2).await;
    // Wait for the slot files, then advance so that the earliest ones are sealed and loaded.
    until("slot files", || proxy.metrics.store_near.get() == 0).await;
    clock.advance(20 * MINUTE);
    proxy.delivered(3).await;
    proxy.pending(14).await;
    // The next boundary triggers a checkpoint, which writes the completed sets.
    clock.advance(4 * MINUTE);
    let is_completed_set = |path: PathBuf| path.extension().is_some_and(|ext| ext == "done");
    let far = || std::fs::read_dir(data.join("far")).unwrap().map(|entry| entry.unwrap().path());
    until("a completed set", || far().any(is_completed_set)).await;
    until("the key index", || proxy.metrics.store_keys_ready.get() == 1).await;
    let state_files = ["brokers", "cluster", "endpoints", "order-topics", "routes"];
    let route = Command::request(105, &[("topic", "Orders")], bytes(""));
    assert_eq!(proxy.namesrv_client().await.call(route, 1).await.header.code, 0);
    until("the state files", || {
        state_files.iter().all(|name| data.join(format!("{name}.json")).exists())
    })
    .await;
    proxy.stop().await;

    let mut proxy = Proxy::start_in(Arc::clone(&dir), servers.clone(), clock.clone()).await;
    proxy.ready().await;
    for (message, (_, _, fate, initial_delay)) in messages.iter().zip(HELD_FIRST) {
        let (method, body) = match (fate, initial_delay) {
            (FinalState::Cancelled, _) => ("DELETE", String::new()),
            (_, Some(_)) => ("PATCH", format!(r#"{{"due": {}}}"#, message.due_ms)),
            _ => continue,
        };
        let path = format!("/timers/{}", message.unique_key);
        let (status, response) = proxy.http(method, &path, &body).await;
        assert_eq!(status, 200, "{response}");
    }
    proxy.stop().await;

    let mut proxy = Proxy::start_in(dir, servers, clock.clone()).await;
    proxy.ready().await;
    messages.extend(hold(&proxy, &HELD_LAST).await);
    // Nothing is written while the clock is stopped, so the archive is consistent.
    let format = std::fs::read(data.join("FORMAT")).unwrap();
    let format: serde_json::Value = serde_json::from_slice(&format).unwrap();
    let fixture_dir = fixtures_dir().join(format["format"].to_string());
    std::fs::create_dir(&fixture_dir).expect("the fixture for this format must not exist yet");
    let mut tar = Program::new("tar");
    tar.args([
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--mtime=@0",
        "--use-compress-program=gzip -9n",
    ]);
    tar.arg("-cf").arg(fixture_dir.join("data.tar.gz")).arg("-C").arg(&data).arg(".");
    assert!(tar.status().unwrap().success());
    let contents = FixtureManifest { made_ms: clock.now(), messages };
    let contents = serde_json::to_string_pretty(&contents).unwrap();
    std::fs::write(fixture_dir.join("messages.json"), contents + "\n").unwrap();
    proxy.stop().await;
}

/// Opens just the store and asserts that it is intact. Keep the receiver, or its wheel stops.
pub(super) async fn open(
    data: &Path,
    now_ms: i64,
    metrics: &Metrics,
) -> (Store, UnboundedReceiver<Notice>) {
    let mut options = Options::new(data.to_path_buf(), Flush::Sync, 1 << 20);
    // Small segments, so that a few messages fill one. Applies only to a new directory.
    options.segment_bytes = 8 << 10;
    options.history = Duration::from_secs(3 * 86_400);
    let opening = Store::open(options, Arc::new(ManualClock::new(now_ms)), metrics, None).unwrap();
    let report = opening.recovered.await.unwrap().unwrap();
    assert_eq!((report.damaged, report.torn_bytes), (0, 0));
    (opening.store, opening.due)
}

/// A name server with `broker-a` and one ordered topic.
async fn name_server(broker: &str) -> ScriptedPeer {
    let cluster = cluster_body(&[("broker-a", 0, broker)], "");
    let route = Routes::single(broker).route_body();
    ScriptedPeer::start(move |seen| {
        Act::Reply(match seen.code() {
            105 => Reply::body(route.clone()),
            106 => Reply::body(cluster.clone()),
            219 => Reply::body(r#"{"table":{"Ledger":"broker-a:4"}}"#),
            _ => Reply::code(0),
        })
    })
    .await
}

/// Sends the planned messages through the proxy and returns their manifest entries.
async fn hold(proxy: &Proxy, held: &[MessagePlan]) -> Vec<Message> {
    let mut client: RawClient = proxy.client().await;
    let mut messages = Vec::new();
    for (opaque, (name, minutes, fate, initial_delay)) in (0..).zip(held) {
        let ordered = name.starts_with("ordered");
        let due_ms = START + minutes * MINUTE;
        let message = Message {
            id: 0,
            due_ms,
            topic: "Orders".to_owned(),
            queue: if ordered { 2 } else { opaque % 2 },
            ordered,
            unique_key: format!("7F00000100010000000000000000{:02X}{opaque:02X}", held.len()),
            keys: format!("order-{minutes} all"),
            body: format!("{due_ms}:{name} {}", "-".repeat(400)),
            fate: *fate,
        };
        let initial_due_ms = initial_delay.map_or(due_ms, |delay| START + delay);
        let mut properties = format!(
            "UNIQ_KEY\u{1}{}\u{2}KEYS\u{1}{}\u{2}TIMER_DELIVER_MS\u{1}{initial_due_ms}",
            message.unique_key, message.keys
        );
        if ordered {
            properties.push_str("\u{2}__SHARDINGKEY\u{1}42");
        }
        let send = send_v2(&message.topic, message.queue, &properties, message.body.clone());
        let response = client.call(send, opaque).await;
        assert_eq!(response.header.code, 0, "{:?}", response.header.remark);
        // Bit 62 marks a message held by the proxy; the lower bits are the timer id.
        let id = response.header.ext.get("msgId").unwrap();
        let id = u64::from_str_radix(std::str::from_utf8(&id[16..]).unwrap(), 16).unwrap();
        assert_eq!(id >> 62, 1, "the message was relayed, not held");
        messages.push(Message { id: id ^ 1 << 62, ..message });
    }
    messages
}
