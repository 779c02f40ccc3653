//! `expired` lists, delivers and discards the saved messages of a group.

use std::fs;

use serde_json::Value;

use super::sender::{named, with_expiry};
use super::{NAME, Test};
use crate::child_guard::poll_until;
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::HOUR;
use crate::wire::Record;

impl Test {
    pub(super) fn expire_and_wait(&mut self, at: Side, name: &str) -> Record {
        let message = with_expiry(named(name, "replace", -HOUR), 1_000);
        self.accept(at, &message);
        self.await_state(at, &message, "expired");
        message
    }

    fn reports_expired(&self) -> bool {
        self.group.api(A, "GET", "status", "").body.contains("messages-expired")
    }

    #[track_caller]
    fn handle_expired(&self, method: &str, path: &str, status: u16) -> Value {
        let response = self.group.api(A, method, path, "");
        assert_eq!(response.status, status, "{response:?}");
        response.json()
    }
}

#[test]
fn the_expired_messages_of_a_group_are_delivered_once() {
    let mut test = Test::journal_pair();
    let first = test.expire_and_wait(A, NAME);
    let second = test.expire_and_wait(B, "other");
    let listed = test.handle_expired("GET", "expired", 200);
    assert_eq!(listed["topics"][0]["messages"], 2, "{listed}");
    assert!(test.expect_exit(A, &["expired"], 0).contains(TOPIC));
    assert!(test.reports_expired());
    let file = test.expired_files(A).remove(0);
    let lines = fs::read(&file).unwrap();

    test.expect_exit(A, &["pause", TOPIC], 0);
    assert!(test.expect_exit(A, &["expired", "--deliver"], 0).contains("queued for delivery: 2"));
    assert!(!test.reports_expired());
    // As after a crash before the file was deleted, and after its move to the peer.
    let copy = test.group.data_dir(B).join("expired/copy.jsonl");
    for path in [&file, &copy] {
        fs::write(path, &lines).unwrap();
    }
    let repeated = test.handle_expired("POST", "expired/deliver", 200);
    assert!(repeated["queued"] == 0 && repeated["skipped"] == 2, "{repeated}");

    test.expect_exit(A, &["resume", TOPIC], 0);
    poll_until(TIMEOUT, || "two deliveries".into(), || (test.delivered().len() == 2).then_some(()));
    fs::write(&file, &lines).unwrap();
    assert_eq!(test.handle_expired("POST", "expired/deliver", 200)["skipped"], 1);
    assert!(!test.reports_expired());
    test.finish(&[&first, &second]);
}

#[test]
fn a_discard_covers_only_its_topic_and_what_its_preview_has_counted() {
    let mut test = Test::journal_pair();
    test.expire_and_wait(A, "first");
    test.expire_and_wait(B, "second");
    let file = test.expired_files(A).remove(0);
    let bill = "{\"topic\":\"Bills\",\"dueMs\":1800000000000}\n";
    fs::write(&file, test.saved(A) + bill).unwrap();

    let printed = test.expect_exit(A, &["expired", "--discard", "--topic", TOPIC], 1);
    assert!(printed.contains("expired messages: 2."), "{printed}");
    let token = printed.split_whitespace().next_back().unwrap();
    let later = test.expire_and_wait(A, "later");
    test.handle_expired("DELETE", &format!("expired?confirm={token}"), 409);
    let confirmed = ["expired", "--discard", "--topic", TOPIC, "--confirm", token];
    let printed = test.expect_exit(A, &confirmed, 1);
    assert!(printed.contains("discarded: 2") && printed.contains("still saved: 1"), "{printed}");
    assert_eq!(fs::read_to_string(&file).unwrap(), bill);

    // The line of the other topic is not a whole message, so it stays.
    let printed = test.expect_exit(A, &["expired", "--deliver"], 1);
    assert!(printed.contains("delivery: 1") && printed.contains("not a valid"), "{printed}");
    let preview = test.handle_expired("DELETE", "expired", 409);
    let path = format!("expired?confirm={}", preview["confirm"].as_str().unwrap());
    assert_eq!(test.handle_expired("DELETE", &path, 200)["discarded"], 1);
    assert!(!test.reports_expired());

    // No preview has counted the messages of a file that is too large to be read.
    let sparse = file.with_extension("sparse");
    fs::File::create(&sparse).unwrap().set_len(513 << 20).unwrap();
    fs::rename(&sparse, &file).unwrap();
    let preview = test.handle_expired("DELETE", "expired", 409);
    let path = format!("expired?confirm={}", preview["confirm"].as_str().unwrap());
    let refused = test.handle_expired("DELETE", &path, 200);
    assert!(refused["discarded"] == 0 && refused["remaining"] == 1, "{refused}");
    fs::remove_file(&file).unwrap();
    assert_eq!(test.handle_expired("GET", "expired", 200)["unreadable"], 0);
    test.finish(&[&later]);
}

#[test]
fn status_lists_each_override_with_a_command_that_removes_it() {
    let test = Test::journal_pair();
    test.expect_exit(B, &["quota", "--topic=-a|b", "7"], 0);
    test.expect_exit(B, &["pause", TOPIC, "--name", "job"], 0);
    let printed = test.expect_exit(A, &["status"], 0);
    assert!(printed.contains("quota --topic='-a|b' off"), "{printed}");
    assert!(printed.contains(&format!("resume {TOPIC} --name job")), "{printed}");

    test.expect_exit(A, &["quota", "--topic=-a|b", "off"], 0);
    test.expect_exit(A, &["resume", TOPIC, "--name", "job"], 0);
    assert!(!test.expect_exit(B, &["status"], 0).contains("OVERRIDE"));
}
