//! Has a released binary write the samples of series.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rocketmq_timer_proxy::clock::{Clock, SystemClock};
use serde_json::{Value, json};

use super::{
    ARCHIVE, EXPORT, JOURNAL_ENTRIES, JOURNAL_FLAGS, JOURNAL_MANIFEST, JOURNAL_TOPIC,
    JournalManifest, State, await_series, occurrences, rule_of,
};
use crate::compat::Samples;
use crate::compat::data::record::{archive, run_command};
use crate::compat::data::{Manifest, Message, Setup, body_of};
use crate::compat::http::Admin;
use crate::e2e::harness::until;
use crate::model_cluster::{self, QUEUE, TOPIC};
use crate::producer::Producer;
use crate::support::client::send_v2;
use crate::support::data_dir::create_small;
use crate::support::model::Model;
use crate::support::process::{ProxyProcess, Settings};
use crate::support::releases;

const CANCELLED: &str = "far-advanced-cancelled";
/// It is paused before its first occurrence, so that one is skipped.
const PAUSED: &str = "near-advanced-paused";
/// Less than the number of series.
const QUOTA: u64 = 3;
/// Registered before a restart, so that the far ones are in slot files.
const EARLY: &[&str] = &["near", "far", "cron", "near-advanced", "far-advanced", PAUSED, CANCELLED];
/// Registered just before the kill.
const LATE: &[&str] = &["far-advanced-late"];

fn start_proxy(binary: &Path, cluster: &Model, dir: &Path, flags: &[&str]) -> ProxyProcess {
    let settings = Settings::new(binary, cluster.namesrv_address(), dir).flags(flags);
    create_small(&settings.data_dir);
    ProxyProcess::start(settings)
}

/// Waits for the first advance of each series that has "advanced" in its name.
async fn register(cluster: &Model, proxy: &ProxyProcess, names: &[&str]) {
    let admin = Admin::at(&proxy.admin);
    admin.ok("GET /ready").await;
    let mut producer = Producer::connect(&proxy.namesrv).await;
    for &name in names {
        let (rule, period_ms) = rule_of(name);
        if name == PAUSED {
            let path = format!("/api/v1/series/pauses?topic={TOPIC}&name={name}");
            admin.ok(&format!(r#"PUT {path} {{"reason": "stock-taking"}}"#)).await;
        }
        let advances = name.contains("advanced");
        let start_ms = SystemClock::new().wall_ms() + if advances { 3_000 } else { period_ms };
        let properties = format!(
            "UNIQ_KEY\u{1}{name}\u{2}TAGS\u{1}{name}\u{2}SCHEDULE_NAME\u{1}{name}\u{2}\
             SCHEDULE_MODE\u{1}repeat\u{2}SCHEDULE_REPEAT\u{1}{rule}\u{2}\
             SCHEDULE_ZONE\u{1}Asia/Shanghai\u{2}__STARTDELIVERTIME\u{1}{start_ms}\u{2}"
        );
        producer.call(send_v2(TOPIC, QUEUE, &properties, body_of(name))).await;
        if advances {
            let is_next = |row: &Value| row["name"] == name && row["dueMs"] == start_ms + period_ms;
            await_series(&admin, |rows| rows.iter().any(is_next)).await;
            let is_delivered = occurrences(cluster).contains(&(name.to_owned(), start_ms));
            assert_eq!(is_delivered, name != PAUSED, "{name}");
        }
    }
}

/// Registers the late series, sets the quota and cancels one series. Returns those that remain.
async fn finish(cluster: &Model, proxy: &ProxyProcess) -> Vec<Message> {
    register(cluster, proxy, LATE).await;
    let admin = Admin::at(&proxy.admin);
    admin.ok(&format!(r#"PUT /api/v1/quotas?topic={TOPIC} {{"maxPending": {QUOTA}}}"#)).await;
    // A journal confirms the cancel only after the advances before it.
    admin.ok(&format!("DELETE /api/v1/timers?topic={TOPIC}&name={CANCELLED}")).await;
    let rows = await_series(&admin, |rows| rows.len() == EARLY.len() + LATE.len() - 1).await;
    let message = |row: &Value| {
        let [name, id, state] =
            ["name", "id", "state"].map(|field| row[field].as_str().unwrap().to_owned());
        Message {
            name,
            id,
            state,
            due_ms: row["dueMs"].as_i64().unwrap(),
            series: Some(State::of(row)),
            ..Message::default()
        }
    };
    rows.iter().map(message).collect()
}

async fn write_directory_and_export(samples: &Samples, binary: &Path) {
    let cluster = model_cluster::start();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mut proxy = start_proxy(binary, &cluster, dir.path(), &[]);
    register(&cluster, &proxy, EARLY).await;
    until("a slot file", || data.join("far/0000000001.slot").exists()).await;
    proxy.restart_gracefully();
    proxy.settle();
    let messages = finish(&cluster, &proxy).await;
    samples.write(EXPORT, &run_command(&proxy, &["export"]));
    proxy.kill();
    let manifest = Manifest {
        killed_ms: SystemClock::new().wall_ms(),
        broker_address: cluster.address().to_string(),
        halves: Vec::new(),
        messages,
        quota: Some(QUOTA),
    };
    samples.write(&Setup::NoAcl.file("manifest.json"), &format!("{:#}\n", json!(manifest)));
    archive(&data, &samples.path(ARCHIVE));
}

async fn write_journal(samples: &Samples, binary: &Path) {
    let cluster = model_cluster::start();
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = start_proxy(binary, &cluster, dir.path(), JOURNAL_FLAGS);
    Admin::at(&proxy.admin).wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
    register(&cluster, &proxy, EARLY).await;
    let messages = finish(&cluster, &proxy).await;
    // By the second of them, the journal has the quota.
    let target = cluster.end_offset(JOURNAL_TOPIC) + 2;
    until("two heartbeats", || cluster.end_offset(JOURNAL_TOPIC) >= target).await;
    proxy.kill();
    let manifest = JournalManifest { messages, quota: Some(QUOTA) };
    samples.write(JOURNAL_MANIFEST, &format!("{:#}\n", json!(manifest)));
    let entries = cluster.records(JOURNAL_TOPIC);
    let lines: String = entries.iter().map(|entry| STANDARD.encode(&entry.body) + "\n").collect();
    samples.write(JOURNAL_ENTRIES, &lines);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes into the source tree: see compat.rs"]
async fn record() {
    let (commit, binary) = (releases::last(), releases::last_binary());
    let samples = Samples::series_of(commit);
    write_directory_and_export(&samples, &binary).await;
    write_journal(&samples, &binary).await;
}
