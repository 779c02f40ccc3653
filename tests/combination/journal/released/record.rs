//! Has a released binary write the journals and the directory that `released` replays.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use test_support::releases;

use super::{
    ARCHIVE, CompletedMessage, Content, LIMITED_TOPIC, MANIFEST, Manifest, PendingMessage,
    create_group, find, run,
};
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::cluster::Cluster;
use crate::journal::names::sender::{NamedSender, named};
use crate::journal::producer::{By, Index, Producer};
use crate::journal::{A, B, Group, NAMES, Side, journal_topic};
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, HOUR, Kind};
use crate::wire::Record;
use crate::wire::response::OK;

/// Longer than the recording, and overdue in every later replay.
const NEAR: i64 = 120_000;
const FAR: i64 = 360 * 24 * HOUR;

struct Recorder {
    group: Group,
    producer: Producer,
    pending: Vec<(&'static str, Side, Index)>,
    completed: Vec<CompletedMessage>,
}

impl Recorder {
    fn start(&mut self, side: Side) {
        self.group.start(side);
        self.group.await_owner(side, side);
        self.producer.disconnect();
    }

    fn send(&mut self, side: Side, kind: Kind, delay_ms: i64) -> Index {
        let index = self.producer.send(side, kind, delay_ms);
        let response = &self.producer.messages[index].response;
        assert_eq!(response.code, OK, "{response:?}");
        index
    }

    fn hold(&mut self, case: &'static str, side: Side, delay_ms: i64) -> Index {
        let index = self.send(side, Kind::Single, delay_ms);
        self.pending.push((case, side, index));
        index
    }

    /// Leaves a claim, a former owner and a moved base in the journal.
    fn write_early_entries(&mut self, side: Side) -> Index {
        self.start(side);
        self.hold("held by a former owner", side, FAR);
        self.group.lose(side);
        self.start(side);
        self.hold("held before a compaction", side, HOUR);
        let to_cancel = self.send(side, Kind::Single, FAR);
        let path = format!("journal/compact?name={}", NAMES[side]);
        assert_eq!(self.group.api(side, "POST", &path, "").status, 200);
        let is_compacted = || self.group.process(side).log().contains("journal compacted");
        poll_until(TIMEOUT, || "a compaction".into(), || is_compacted().then_some(()));
        to_cancel
    }

    fn write_changes(&mut self, side: Side, to_cancel: Index) {
        self.hold("near", side, NEAR);
        self.hold("far", side, FAR);
        let sooner = self.hold("rescheduled from far to near", side, FAR);
        assert_eq!(self.producer.reschedule(side, sooner, NEAR), "moved");
        let later = self.hold("rescheduled from near to far", side, NEAR);
        assert_eq!(self.producer.reschedule(side, later, FAR), "moved");
        let batch = self.send(side, Kind::Batch, NEAR);
        self.pending.extend([batch, batch + 2].map(|index| ("in a batch", side, index)));
        for index in [to_cancel, batch + 1] {
            assert_eq!(self.producer.cancel(side, By::Id, index), "never");
        }
        self.note_completed("cancelled", side, self.producer.messages[batch + 1].id.clone());
        self.migrate(side);
        let half = self.send(side, Kind::Half, NEAR);
        self.producer.end(Some(side), half, Decision::Commit);
        self.pending.push(("committed", side, half));

        // These leave a transient record and a floor.
        let mut sender = NamedSender::new(&self.group);
        let mut ids = Vec::new();
        for mode in ["replace", "replace", "cancel"] {
            let mut message = named("job", mode, NEAR);
            message.set("UNIQ_KEY", format!("named-{}", message.key()));
            let response = sender.send(side, Kind::Single, &[message]);
            assert_eq!(response.code, OK, "{response:?}");
            ids.push(response.get("msgId").to_owned());
        }
        drop(sender);
        // A journal has no history of replaced messages.
        if side == B {
            self.note_completed("replaced", side, ids[0].clone());
        }
        self.note_completed("cancelled by name", side, ids[1].clone());

        let delivered = self.send(side, Kind::Single, 500);
        let id = &self.producer.messages[delivered].id;
        let is_delivered = || (find(&self.group, side, id)["state"] == "delivered").then_some(());
        poll_until(TIMEOUT, || "a delivery".into(), is_delivered);
        let path = format!("rates?topic={LIMITED_TOPIC}");
        assert_eq!(self.group.api(side, "PUT", &path, r#"{"perSecond": 5}"#).status, 200);
    }

    /// Makes the requests of `migrate` for a new message.
    fn migrate(&mut self, side: Side) {
        let index = self.send(side, Kind::Single, NEAR);
        let id = self.producer.messages[index].id.clone();
        let row = find(&self.group, side, &id);
        let messages = [json!({"id": row["id"], "dueMs": row["dueMs"]})];
        let request = json!({"to": "new:9876", "messages": messages}).to_string();
        let reserved = self.group.api(side, "POST", "migration/reserve", &request).json();
        let report =
            json!({"reservation": reserved["reservation"], "moved": [row["id"]], "kept": []});
        let response = self.group.api(side, "POST", "migration/complete", &report.to_string());
        assert_eq!(response.status, 200, "{response:?}");
        self.note_completed("migrated", side, id);
    }

    fn note_completed(&mut self, case: &str, side: Side, id: String) {
        let mut row = find(&self.group, side, &id);
        let state = row["state"].as_str().unwrap().to_owned();
        assert!(state == "moved" || row["endedBy"].is_object(), "{case}: {row}");
        let (case, ended_by) = (case.to_owned(), row["endedBy"].take());
        self.completed.push(CompletedMessage { case, side, id, state, ended_by });
    }

    fn describe(&self, case: &str, side: Side, index: Index) -> PendingMessage {
        let mut record = self.producer.messages[index].record.clone();
        record.properties.remove("TRAN_MSG");
        let row = find(&self.group, side, record.key());
        assert_eq!(row["state"], "pending", "{case}: {row}");
        PendingMessage {
            case: case.to_owned(),
            side,
            id: row["id"].as_str().unwrap().to_owned(),
            due_ms: row["dueMs"].as_i64().unwrap(),
            content: Content::of(&record),
            rescheduled_by: row["rescheduledBy"].clone(),
        }
    }

    /// Waits until the changes so far are in the journal, which has then grown twice.
    fn await_heartbeats(cluster: &Cluster, side: Side) {
        let length = || cluster.read_topic(&journal_topic(side)).len();
        let target = length() + 2;
        poll_until(TIMEOUT, || "two heartbeats".into(), || (length() >= target).then_some(()));
    }
}

fn archive(cluster: &Cluster, data_dir: &Path, file: &Path) {
    let scratch = tempfile::tempdir().unwrap();
    // Segments are preallocated, so their zeros are turned into holes first.
    run(Command::new("cp").args(["-a", "--sparse=always"]).arg(data_dir).arg(scratch.path()));
    let topics = [A, B].map(journal_topic);
    for topic in &topics {
        let entries: Vec<_> = cluster.read_topic(topic).iter().flat_map(Record::encode).collect();
        fs::write(scratch.path().join(topic), entries).unwrap();
    }
    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--sort=name", "--owner=0", "--group=0", "-czf"]).arg(file);
    run(tar.arg("data").args(topics).current_dir(&scratch));
}

#[test]
#[ignore = "writes into the source tree: see tests/suite/compat.rs"]
fn record() {
    let (commit, binary) = (releases::last(), releases::last_binary());
    let samples = releases::samples_of(commit);
    let cluster = Cluster::start("4.9.7");
    let mut group = create_group(&cluster);
    for member in &mut group.members {
        member.settings.binary.clone_from(&binary);
    }
    let (pending, completed) = Default::default();
    let mut recorder = Recorder { producer: group.producer(), group, pending, completed };
    recorder.producer.body = Some(b"\xff\0 a body".to_vec());
    let data_dir = recorder.group.data_dir(B);
    let mut messages = Vec::new();
    for side in [A, B] {
        let to_cancel = recorder.write_early_entries(side);
        if side == B {
            let has_slot = || data_dir.join("far/0000000001.slot").exists().then_some(());
            poll_until(TIMEOUT, || "a slot file".into(), has_slot);
            recorder.group.stop(side);
            recorder.start(side);
        }
        recorder.write_changes(side, to_cancel);
        for (case, side, index) in std::mem::take(&mut recorder.pending) {
            messages.push(recorder.describe(case, side, index));
        }
        Recorder::await_heartbeats(&cluster, side);
        recorder.group.crash(side);
    }
    fs::create_dir_all(&samples).unwrap();
    archive(&cluster, &data_dir, &samples.join(ARCHIVE));
    let manifest =
        Manifest { broker_address: cluster.broker(), messages, completed: recorder.completed };
    let text = serde_json::to_string_pretty(&manifest).unwrap();
    fs::write(samples.join(MANIFEST), text + "\n").unwrap();
}
