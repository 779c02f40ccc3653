//! The journals that a release wrote on a stock 4.9.7 broker are replayed to a new one, at the same
//! offsets. This build must then deliver exactly their pending messages.
//!
//! | proxy | journal | starts on |
//! |---|---|---|
//! | `a` | not encrypted | an empty disk |
//! | `b` | encrypted | the release's directory, as `kill -9` left it |
//!
//! `record` writes the samples; see `tests/suite/compat.rs`.

mod record;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::PoisonError;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use test_support::data_dir::replace_broker_address;
use test_support::releases;

use super::{A, B, Group, NAMES, SHORT_LEASE, Side, TOPIC, journal_topic};
use crate::accounts::Account;
use crate::backend::Backend;
use crate::child_guard::{now_ms, poll_until};
use crate::client::{Client, Transactions};
use crate::cluster::Cluster;
use crate::producer::send_request;
use crate::runner::TIMEOUT;
use crate::scenario::{Kind, Send};
use crate::stock::ONE_CLUSTER;
use crate::wire::response::OK;
use crate::wire::{Fields, Record};

/// The only release whose journaled directories have format 3.
const FIRST_WITH_JOURNAL: &str = "0cd96f6";
const MANIFEST: &str = "journal.manifest.json";
/// Has the directory `data` of `b`, and a file with the broker's messages for each journal topic.
const ARCHIVE: &str = "journal.tar.gz";
/// Has a rate limit, which is journaled too.
const LIMITED_TOPIC: &str = "Limited";
const MARKER_TOPIC: &str = "Marker";

#[derive(Serialize, Deserialize)]
struct Manifest {
    broker_address: String,
    /// Only the pending messages.
    messages: Vec<PendingMessage>,
    /// Since 0.6.0.
    #[serde(default)]
    completed: Vec<CompletedMessage>,
}

#[derive(Serialize, Deserialize)]
struct CompletedMessage {
    case: String,
    side: Side,
    id: String,
    state: String,
    ended_by: Value,
}

#[derive(Serialize, Deserialize)]
struct PendingMessage {
    /// What the release did with it.
    case: String,
    side: Side,
    id: String,
    due_ms: i64,
    content: Content,
    /// Since 0.6.0.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    rescheduled_by: Value,
}

/// What a consumer must receive unchanged.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Content {
    properties: Fields,
    queue: i32,
    flag: i32,
    body: String,
}

impl Content {
    fn of(record: &Record) -> Self {
        let property = |name: &str| (name.to_owned(), record.get(name).to_owned());
        Self {
            properties: ["UNIQ_KEY", "KEYS", "TAGS", "note", "TRAN_MSG"].map(property).into(),
            queue: record.queue,
            flag: record.flag,
            body: record.body.escape_ascii().to_string(),
        }
    }

    fn key(&self) -> &str {
        &self.properties["UNIQ_KEY"]
    }
}

#[test]
fn released_journals_and_directories_deliver_exactly_their_pending_messages() {
    let _guard = ONE_CLUSTER.lock().unwrap_or_else(PoisonError::into_inner);
    for commit in releases::since(FIRST_WITH_JOURNAL) {
        let format = if commit == FIRST_WITH_JOURNAL { 3 } else { 4 };
        check_release(&releases::samples_of(commit), format);
    }
}

fn check_release(samples: &Path, format: u64) {
    let manifest = fs::read(samples.join(MANIFEST)).unwrap();
    let manifest: Manifest = serde_json::from_slice(&manifest).unwrap();
    let cluster = Cluster::start("4.9.7");
    let mut group = create_group(&cluster);
    let unpacked = group.members[B].settings.dir.clone();
    run(Command::new("tar").arg("-xzf").arg(samples.join(ARCHIVE)).current_dir(&unpacked));
    for topic in [A, B].map(journal_topic) {
        let entries = Record::decode_all(fs::read(unpacked.join(&topic)).unwrap().into());
        replay(&cluster, &topic, &entries);
    }
    assert_eq!(format_of(&group.data_dir(B)), format);
    replace_broker_address(&group.data_dir(B), &manifest.broker_address, &cluster.broker());
    // No other test uses this address, so the directory's own broker port is free.
    group.members[B].settings.listen = "127.31.9.4:0".to_owned();
    // The samples age.
    [A, B].into_iter().for_each(|side| group.set_flag(side, "--history", "3660d"));

    group.start_both();
    assert_recovered(&group, A, 1);
    // After a takeover, its messages would be from the journal instead of the directory.
    assert_recovered(&group, B, 0);
    for CompletedMessage { case, side, id, state, ended_by } in &manifest.completed {
        let row = find(&group, *side, id);
        assert_eq!(row["state"], *state, "{case}: {row}");
        assert_eq!(row["endedBy"], *ended_by, "{case}: {row}");
    }
    let unknown = [A, B].map(|side| unknown_line(&group, side, &manifest.messages));
    assert_delivery(&group, &cluster, &manifest.messages);
    if format == 3 {
        assert_unknown_cancels(&mut group, &unknown);
    }
}

/// The export line of a message that the release has accepted, and that is not pending.
fn unknown_line(group: &Group, side: Side, messages: &[PendingMessage]) -> String {
    let export = group.api(A, "GET", &format!("export?topic={TOPIC}"), "").body;
    let mut line: Value = serde_json::from_str(export.lines().last().unwrap()).unwrap();
    line["id"] = messages.iter().find(|it| it.side == side).unwrap().id.as_str().into();
    line["marks"] = "".into();
    line["acceptedMs"] = 1.into();
    line["dueMs"] = (now_ms() + 3_600_000).into();
    line.to_string()
}

/// Format 3 has no cancel records, so its release may have cancelled these messages. That stays
/// known across a compaction and the loss of the disk.
fn assert_unknown_cancels(group: &mut Group, lines: &[String; 2]) {
    for is_second_round in [false, true] {
        for side in [A, B] {
            if is_second_round {
                let compact = format!("journal/compact?name={}", NAMES[side]);
                assert_eq!(group.api(side, "POST", &compact, "").status, 200);
                let is_done = || group.process(side).log().contains("journal compacted");
                poll_until(TIMEOUT, || "a compaction".into(), || is_done().then_some(()));
                group.lose(side);
                group.start(side);
            }
            let result = group.api(side, "POST", "import", &lines[side]).body;
            assert!(result.contains("may have been cancelled"), "{side}: {result}");
        }
    }
}

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

fn format_of(data_dir: &Path) -> Value {
    let text = fs::read(data_dir.join("FORMAT")).unwrap();
    serde_json::from_slice::<Value>(&text).unwrap()["format"].take()
}

/// Two unrelated proxies, not started yet.
fn create_group(cluster: &Cluster) -> Group {
    for topic in [TOPIC, MARKER_TOPIC, &journal_topic(A), &journal_topic(B)] {
        cluster.create_topic(topic);
    }
    let mut group = Group::new(&cluster.namesrv, SHORT_LEASE);
    group.has_small_segments = false;
    group.use_account(B, Account::Proxy);
    group
}

fn replay(cluster: &Cluster, topic: &str, entries: &[Record]) {
    let mut client = Client::connect(&cluster.broker(), Transactions::default()).unwrap();
    for entry in entries {
        let send = Send::new(Kind::Single, &[]);
        let request = send_request("RTP_JOURNAL", &send, std::slice::from_ref(entry));
        let response = client.call(request, TIMEOUT).unwrap();
        assert_eq!(response.code, OK, "{response:?}");
        assert_eq!(response.get("queueOffset"), entry.queue_offset.to_string());
    }
    // An entry becomes readable shortly after its acknowledgment.
    let is_readable = || (cluster.read_topic(topic).len() == entries.len()).then_some(());
    poll_until(TIMEOUT, || format!("the entries of {topic}"), is_readable);
}

fn assert_recovered(group: &Group, side: Side, takeovers: u64) {
    let state = group.await_owner(side, side);
    assert_eq!(state["incomplete"], Value::Null, "{state}");
    let metrics = group.process(side).admin_get("/metrics");
    let name = "rocketmq_timer_proxy_journal_takeovers_total{";
    let line = metrics.lines().find(|line| line.starts_with(name)).unwrap();
    assert!(line.ends_with(&format!(" {takeovers}")), "{line}");
    let overrides = group.api(side, "GET", "overrides", "");
    assert!(overrides.body.contains(LIMITED_TOPIC), "{overrides:?}");
}

/// Waits for a lookup that finds the message, and returns its row.
fn find(group: &Group, side: Side, name: &str) -> Value {
    let lookup = || group.api(side, "GET", &format!("timers/{name}"), "");
    let describe = || format!("{name}; the response is {:?}", lookup());
    let found = poll_until(TIMEOUT, describe, || Some(lookup()).filter(|it| it.status == 200));
    let rows = found.json()["messages"].take();
    assert_eq!(rows.as_array().unwrap().len(), 1, "{rows}");
    rows[0].clone()
}

/// The samples age, so a message that is not due yet is rescheduled, and any other just arrives.
fn assert_delivery(group: &Group, cluster: &Cluster, messages: &[PendingMessage]) {
    let mut earliest_ms = BTreeMap::new();
    for PendingMessage { case, side, id, due_ms, content, rescheduled_by } in messages {
        let row = find(group, *side, id);
        assert_eq!(row["uniqueKey"], content.key(), "{case}: {row}");
        assert_eq!(row["dueMs"], *due_ms, "{case}: {row}");
        assert_eq!(row["rescheduledBy"], *rescheduled_by, "{case}: {row}");
        let now = now_ms();
        earliest_ms.insert(content.key(), now.min(*due_ms));
        if now < *due_ms {
            let path = format!("timers/{id}");
            let response = group.api(*side, "PATCH", &path, r#"{"due": "1ms"}"#);
            // It takes effect, but is not confirmed while the other proxy has messages of the topic.
            let is_shared = response.body.contains("which is not a peer");
            let is_applied = is_shared || !response.body.contains("undecided");
            assert!(response.status == 200 && is_applied, "{case}: {response:?}");
        }
    }
    for side in [A, B] {
        let status = || group.api(side, "GET", "status", "").json();
        let describe = || format!("no pending message; the status is {}", status());
        poll_until(TIMEOUT, describe, || (status()["pending"] == 0).then_some(()));
    }
    // A broker indexes its messages in order, so a marker shows that all of them are readable.
    let marker = Record { topic: MARKER_TOPIC.into(), body: "marker".into(), ..Record::default() };
    replay(cluster, MARKER_TOPIC, &[marker]);

    let delivered = cluster.read_topic(TOPIC);
    let mut actual: Vec<_> = delivered.iter().map(Content::of).collect();
    let mut expected: Vec<_> = messages.iter().map(|message| &message.content).collect();
    actual.sort();
    expected.sort();
    assert_eq!(actual.iter().collect::<Vec<_>>(), expected);
    for record in &delivered {
        assert!(record.stored_ms >= earliest_ms[record.key()], "early: {record:?}");
    }
}
