//! The series that release 0.4.0 wrote continue: from its directory of format 5, from its export,
//! and from its journal. `series/generate.rs` wrote the samples in `compat/series`.

mod generate;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rocketmq_timer_proxy::clock::{Clock, EpochMs, SystemClock};
use serde_json::Value;

use super::{Message, Replay, Setup, body_of};
use crate::compat::http::{Admin, Response};
use crate::compat::{SERIES_SAMPLES, Samples};
use crate::e2e::harness::until;
use crate::model_cluster::{self, QUEUE, TOPIC};
use crate::support::model::Model;
use crate::support::process::{ProxyProcess, Settings};
use crate::support::wire::Record;
use crate::support::with_timeout;

const ARCHIVE: &str = "no-acl.data.tar.gz";
const EXPORT: &str = "no-acl.export.jsonl";
/// One entry on each line, in Base64.
const JOURNAL_ENTRIES: &str = "journal.entries.txt";
const JOURNAL_MESSAGES: &str = "journal.messages.json";
const JOURNAL_TOPIC: &str = "RTP_JOURNAL_a";
const JOURNAL_FLAGS: &[&str] = &["--journal", "--name=a", "--journal-lease=2s"];
const DAY_MS: i64 = 86_400_000;

/// The rule of a sample, and the milliseconds between its occurrences.
fn rule_of(name: &str) -> (&'static str, i64) {
    match name {
        "cron" => ("0 9 * * *", DAY_MS),
        _ if name.starts_with("near") => ("4m", 240_000),
        _ => ("30d", 30 * DAY_MS),
    }
}

/// Waits until the list of series meets the condition, and returns it.
async fn await_series(admin: &Admin, condition: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    let rows = |response: &Response| response.json()["messages"].as_array().cloned();
    let is_met = |response: &Response| rows(response).is_some_and(|rows| condition(&rows));
    let response = admin.poll("GET /api/v1/timers?state=series", is_met).await;
    assert!(is_met(&response), "{response:?}");
    rows(&response).unwrap()
}

/// Waits until exactly these series are listed, each with its id, its rule and a valid due time.
async fn await_exactly(
    admin: &Admin,
    all: &[Message],
    is_valid_due: impl Fn(&Message, EpochMs) -> bool,
) {
    let describes = |row: &Value, series: &Message| {
        row["id"] == series.id
            && row["name"] == series.name
            && row["series"]["repeat"] == rule_of(&series.name).0
            && is_valid_due(series, row["dueMs"].as_i64().unwrap())
    };
    await_series(admin, |rows| {
        rows.len() == all.len() && all.iter().all(|it| rows.iter().any(|row| describes(row, it)))
    })
    .await;
}

/// The name and due time of each delivered occurrence, sorted. Asserts that it is intact.
fn occurrences(cluster: &Model) -> Vec<(String, EpochMs)> {
    let identify = |stored: &Record| {
        let name = stored.properties["TAGS"].clone();
        let due_ms: EpochMs = stored.properties["DUE_TIMESTAMP"].parse().unwrap();
        assert_eq!((&*stored.topic, stored.queue), (TOPIC, QUEUE), "{stored:?}");
        assert_eq!(stored.body, body_of(&name));
        assert!(stored.stored_ms >= due_ms, "early: {stored:?}");
        (name, due_ms)
    };
    let mut all: Vec<_> = cluster.deliveries().iter().map(identify).collect();
    all.sort();
    all
}

/// Steps the clock to the next two occurrences of each series. Those in between merge.
async fn assert_series_continue(mut replay: Replay) {
    let next_two = |it: &Message| [it.due_ms, it.due_ms + rule_of(&it.name).1];
    let mut times: Vec<_> = replay.messages.iter().flat_map(next_two).collect();
    times.push(replay.clock.wall_ms());
    times.sort_unstable();
    let mut expected = Vec::new();
    for now_ms in times {
        replay.clock.set_wall(now_ms);
        for series in replay.messages.iter_mut().filter(|it| it.due_ms <= now_ms) {
            expected.push((series.name.clone(), series.due_ms));
            let period_ms = rule_of(&series.name).1;
            series.due_ms = now_ms + period_ms - (now_ms - series.due_ms) % period_ms;
        }
        await_exactly(&replay.admin, &replay.messages, |it, due_ms| due_ms == it.due_ms).await;
    }
    assert_eq!(replay.app.metrics.store_damaged.get(), 0);
    with_timeout("shutdown", replay.app.stop()).await;
    expected.sort();
    assert_eq!(occurrences(&replay.cluster), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_series_continue_from_a_directory() {
    let samples = Samples::of(SERIES_SAMPLES);
    let replay = Replay::start(&samples, Setup::NoAcl, Some(samples.path(ARCHIVE))).await;
    assert_series_continue(replay).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_series_import_once_and_continue() {
    let samples = Samples::of(SERIES_SAMPLES);
    let replay = Replay::start(&samples, Setup::NoAcl, None).await;
    for _ in 0..2 {
        replay.import(&samples.path(EXPORT));
    }
    assert_series_continue(replay).await;
}

/// Runs in real time, so the samples age, and any series can be overdue at the start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_series_continue_from_a_journal() {
    let samples = Samples::of(SERIES_SAMPLES);
    let all: Vec<Message> = serde_json::from_str(&samples.read(JOURNAL_MESSAGES)).unwrap();
    let cluster = model_cluster::start();
    cluster.add_topic(JOURNAL_TOPIC);
    for line in samples.read(JOURNAL_ENTRIES).lines() {
        cluster.append(JOURNAL_TOPIC, |_| STANDARD.decode(line).unwrap());
    }
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings::new(crate::BINARY, cluster.namesrv_address(), dir.path());
    let proxy = ProxyProcess::start(settings.flags(JOURNAL_FLAGS));
    let admin = Admin::at(&proxy.admin);
    admin.wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
    let is_on_schedule = |it: &Message, due_ms: EpochMs| {
        due_ms > SystemClock::new().wall_ms() && (due_ms - it.due_ms) % rule_of(&it.name).1 == 0
    };
    await_exactly(&admin, &all, is_on_schedule).await;
    for (name, due_ms) in occurrences(&cluster) {
        let was_pending = all.iter().any(|it| it.name == name && it.due_ms <= due_ms);
        assert!(was_pending, "{name} at {due_ms} was already delivered or cancelled");
    }

    for series in &all {
        let count = || occurrences(&cluster).iter().filter(|it| it.0 == series.name).count();
        let before = count();
        admin.ok(&format!(r#"PATCH /api/v1/timers/{} {{"due": "0s"}}"#, series.id)).await;
        until("an occurrence", || count() > before).await;
    }
    await_exactly(&admin, &all, is_on_schedule).await;
}
