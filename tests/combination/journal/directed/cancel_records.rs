//! A cancel holds against imports and loads, whichever directory it was made in.

use super::super::producer::By;
use super::super::{A, B, TOPIC, copy_dir};
use super::Test;
use crate::child_guard::poll_until;
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, Fault, HOUR, Kind};
use crate::wire::request::{END_TRANSACTION, PULL};
use crate::wire::response::BUSY;

impl Test {
    fn export(&self) -> String {
        self.group.api(A, "GET", &format!("export?topic={TOPIC}&to=4d"), "").body
    }

    /// Returns one line for each message.
    fn import(&self, at: usize, query: &str, file: &str) -> Vec<String> {
        let response = self.expect_ok(at, "POST", &format!("import{query}"), file);
        response.body.lines().map(Into::into).collect()
    }

    pub(super) fn compact(&self) {
        assert_eq!(self.group.api(A, "POST", "journal/compact?name=a", "").status, 200);
        let is_done = || self.group.process(A).log().contains("journal compacted");
        poll_until(TIMEOUT, || "a compaction".into(), || is_done().then_some(()));
    }
}

#[test]
fn a_cancel_survives_compactions_and_lost_disks() {
    let mut test = Test::timed_single();
    let [plain, moved, _] = [(); 3].map(|()| test.hold());
    let export = test.export();
    assert_eq!(test.producer.reschedule(A, moved, 120_000), "moved");
    for index in [plain, moved] {
        assert_eq!(test.producer.cancel(A, By::Id, index), "never");
    }
    for _ in 0..2 {
        test.compact();
        test.replace_machine();
        let results = test.import(A, "", &export);
        assert!(
            results.len() == 3 && results.iter().all(|it| it.starts_with("known")),
            "{results:?}"
        );
        assert_eq!(test.export().lines().count(), 1);
    }
    test.finish();
}

#[test]
fn a_message_that_was_due_before_the_base_needs_again_unless_it_is_a_row() {
    let mut test = Test::timed_single();
    let cancelled = test.hold();
    let mut line: serde_json::Value = serde_json::from_str(&test.export()).unwrap();
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    // Stands for a message whose cancel has left the journal, because its due time has passed.
    let accepted_ms = line["acceptedMs"].as_i64().unwrap();
    line["acceptedMs"] = (accepted_ms - 120_000).into();
    line["dueMs"] = (accepted_ms - 60_000).into();
    test.replace_machine();
    let results = test.import(A, "", &line.to_string());
    assert!(results[0].starts_with("refused") && results[0].contains("--again"), "{results:?}");
    // A row with these times has had no record to lose.
    for properties in [serde_json::json!({}), serde_json::json!({"SCHEDULE_NAME": "order"})] {
        let row = serde_json::json!({
            "topic": line["topic"], "dueMs": line["dueMs"], "acceptedMs": line["acceptedMs"],
            "body": "row", "properties": properties,
        });
        let response = test.group.api(A, "POST", "import/rows", &row.to_string()).json();
        assert_eq!(response["lines"][0]["status"], "imported", "{response}");
    }
    assert!(test.import(A, "?again=true", &line.to_string())[0].starts_with("held"));
}

#[test]
fn a_takeover_does_not_load_what_the_standby_has_cancelled() {
    let mut test = Test::timed_single();
    // Without --peers, its cancel does not reach the owner.
    test.group.flags(B).push("--standby-for=a".into());
    test.group.start(B);
    test.group.await_owner(B, B);
    let [cancelled, _] = [(); 2].map(|()| test.hold());
    let export = test.export();
    assert!(test.import(B, "", export.lines().next().unwrap())[0].starts_with("held"));
    assert_eq!(test.producer.cancel(B, By::Id, cancelled), "undecided");
    test.group.lose(A);
    test.group.await_owner(B, A);
    assert_eq!(test.group.api(B, "GET", "status", "").json()["pending"], 1);
    assert_eq!(test.producer.cancel(B, By::Id, cancelled), "never");

    // The journal has learned of it too.
    test.group.stop(B);
    test.start_owner();
    assert_eq!(test.export().lines().count(), 1);
    test.finish();
}

#[test]
fn the_cancels_of_an_evacuated_proxy_survive_the_loss_of_the_targets_disk() {
    let mut test = Test::timed_single();
    test.group.start(B);
    test.group.await_owner(B, B);
    let cancelled = test.hold();
    let export = test.export();
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    let evacuate = format!("evacuate?to={}", test.group.members[B].endpoint.admin);
    let response = test.group.api(A, "POST", &evacuate, "");
    assert_eq!(response.status, 200, "{response:?}");

    test.group.lose(B);
    test.group.start(B);
    test.group.await_owner(B, B);
    let results = test.import(B, "", &export);
    assert!(results[0].starts_with("known"), "{results:?}");
    test.finish();
}

impl Test {
    /// Leaves a transaction open at the broker whose message is cancelled, and only the repeated
    /// cancels of a compaction pass in the journal.
    fn cancel_open_transaction(&mut self) {
        self.broker.inject(&[END_TRANSACTION], Fault::Reject(BUSY));
        let cancelled = self.producer.send(A, Kind::Half, HOUR);
        self.producer.end(Some(A), cancelled, Decision::Commit);
        self.group.await_journal(A, A, |it| it["messages"] == 1);
        assert_eq!(self.producer.cancel(A, By::UniqueKey, cancelled), "never");
        self.producer.disconnect();
        self.compact();
    }

    fn assert_check_back_holds_nothing(&mut self, at: usize) {
        assert!(!self.broker.open_halves().is_empty());
        self.broker.heal();
        self.producer.connect(at).unwrap();
        let is_closed = || self.broker.open_halves().is_empty().then_some(());
        poll_until(TIMEOUT, || "the rollback".into(), is_closed);
        assert_eq!(self.group.api(at, "GET", "status", "").json()["pending"], 0);
    }
}

#[test]
fn a_cancelled_transaction_survives_compactions_and_lost_disks() {
    let mut test = Test::timed_single();
    test.cancel_open_transaction();
    test.replace_machine();
    test.compact();
    test.replace_machine();
    test.assert_check_back_holds_nothing(A);
    test.finish();
}

#[test]
fn a_standby_without_peers_knows_a_cancelled_transaction_from_its_copies() {
    let mut test = Test::timed_single();
    test.cancel_open_transaction();
    test.group.flags(B).push("--standby-for=a".into());
    test.group.start(B);
    test.group.await_owner(B, B);
    test.assert_check_back_holds_nothing(B);
    test.finish();
}

#[test]
fn a_restored_directory_does_not_deny_a_message_before_it_has_read_its_journal() {
    let mut test = Test::timed_single();
    test.hold();
    test.group.stop(A);
    let snapshot = test.group.members[A].settings.dir.join("snapshot");
    copy_dir(&test.group.data_dir(A), &snapshot);
    test.start_owner();
    let later = test.hold();
    test.group.lose(A);
    std::fs::rename(snapshot, test.group.data_dir(A)).unwrap();

    test.broker.inject(&[PULL], Fault::Reject(BUSY));
    test.group.start_unsettled(A);
    let path = format!("timers/{}", test.producer.messages[later].id);
    let is_undecided = || {
        let response = test.group.api(A, "DELETE", &path, "");
        assert_eq!(response.status, 503, "{response:?}");
        response.body.contains("journal a (being recovered)").then_some(())
    };
    poll_until(TIMEOUT, || "the recovery of the store".into(), is_undecided);
    test.broker.heal();
    test.group.await_owner(A, A);
    assert_eq!(test.producer.cancel(A, By::Id, later), "never");
}
