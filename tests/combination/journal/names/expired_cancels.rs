//! A cancel or replace also covers a message that has expired and is saved in a file.

use std::fs;

use super::outcomes::{CANCELLED, DELIVERED};
use super::sender::{named, unnamed, with_expiry};
use super::{NAME, Test};
use crate::backend::Backend;
use crate::journal::{A, B, Side, TOPIC};
use crate::scenario::{HOUR, Setup};
use crate::wire::Record;

impl Test {
    /// Returns an unnamed message that is saved, and its id.
    fn expire_with_key(&mut self, at: Side, key: &str) -> (Record, String) {
        let mut message = with_expiry(unnamed(-HOUR), 1_000);
        message.set("KEYS", key);
        let id = self.accept(at, &message).get("msgId").to_owned();
        self.await_nothing_pending();
        assert!(self.saved(at).contains(message.key()));
        (message, id)
    }

    #[track_caller]
    fn deliver_expired(&self, count: usize) {
        let printed = self.expect_exit(A, &["expired", "--deliver"], 0);
        assert!(printed.contains(&format!("queued for delivery: {count}")), "{printed}");
        assert!(!printed.contains("skipped"), "{printed}");
    }

    /// Saves messages at `A`, and withdraws each in another way at `B`.
    fn expire_and_withdraw(&mut self) {
        for name in ["by-send", "replaced", "by-command", "in-bulk"] {
            self.accept(A, &with_expiry(named(name, "replace", -HOUR), 1_000));
        }
        let (_, id) = self.expire_with_key(A, "by-id");
        let (unique, _) = self.expire_with_key(A, "by-unique-key");
        let (recalled, _) = self.expire_with_key(A, "recalled");
        self.expire_with_key(A, "by-key");

        for _attempt in 0..2 {
            assert_eq!(self.outcome(B, "by-send"), CANCELLED);
        }
        self.accept(B, &named("replaced", "replace", HOUR));
        self.accept(B, &named("replaced", "cancel", 0));
        for selection in [&[&*id][..], &[unique.key()], &["by-key"], &["--name", "by-command"]] {
            let topic: &[&str] = if selection[0] == id { &[] } else { &["--topic", TOPIC] };
            let printed = self.expect_exit(B, &[&["cancel"], selection, topic].concat(), 0);
            assert!(printed.contains("never"), "{selection:?}: {printed}");
        }
        let path = format!("timers/cancel?topic={TOPIC}");
        assert_eq!(self.group.api(B, "POST", &path, "in-bulk").status, 200);
        let mut recall = unnamed(0);
        recall.set("TIMER_DEL_UNIQKEY", format!("{TOPIC}+{}", recalled.key()));
        self.accept(B, &recall);
    }
}

#[test]
fn no_way_to_cancel_leaves_an_expired_message_to_be_delivered() {
    for history in ["--history=1h", "--history=0s"] {
        let mut test = Test::new(Setup::default());
        for side in [A, B] {
            test.group.flags(side).push(history.into());
        }
        test.start_peers();
        let (bystander, _) = test.expire_with_key(A, "bystander");
        test.expire_and_withdraw();
        test.group.crash(A);
        test.start(A);
        test.deliver_expired(1);
        test.finish(&[&bystander]);
    }
}

#[test]
fn a_file_has_no_message_that_was_cancelled_after_a_restart() {
    let mut test = Test::single(&[]);
    test.expire_and_wait(A, NAME);
    let bystander = test.expire_and_wait(A, "other");
    test.group.stop(A);
    test.start(A);
    assert_eq!(test.outcome(A, NAME), CANCELLED);

    let [file] = &test.expired_files(A)[..] else { panic!("one file") };
    assert!(test.expect_exit(A, &["send", "--from", file.to_str().unwrap()], 0).contains("1 sent"));
    test.finish(&[&bystander]);
}

#[test]
fn a_reschedule_and_another_topic_leave_an_expired_message_saved() {
    let mut test = Test::single(&[]);
    test.broker.create_topic("Other");
    let (message, id) = test.expire_with_key(A, "key");
    test.expect_exit(A, &["reschedule", &id, "--due", "1h"], 3);
    test.expect_exit(A, &["cancel", "key", "--topic", "Other"], 4);
    test.expect_exit(A, &["cancel", "key", "--topic", TOPIC, "--tag", "other"], 4);
    assert!(test.saved(A).contains(message.key()));

    test.expect_exit(A, &["cancel", "key", "--topic", TOPIC], 0);
    assert!(test.expired_files(A).is_empty());
}

#[test]
fn a_queued_expired_message_keeps_its_name() {
    let mut test = Test::single(&[]);
    test.expire_and_wait(A, NAME);
    let other = test.expire_and_wait(A, "other");
    test.expect_exit(A, &["pause", TOPIC], 0);
    test.deliver_expired(2);
    // An imported message that is due counts as attempted.
    test.send(A, &named(NAME, "cancel", 0));
    test.expect_exit(A, &["resume", TOPIC], 0);
    test.await_nothing_pending();
    assert_eq!(test.outcome(A, "other"), DELIVERED);
    test.finish(&[&other]);
}

#[test]
fn a_proxy_that_returns_drops_what_its_standby_has_cancelled() {
    let mut test = Test::timed_pair();
    test.expire_and_wait(A, NAME);
    let (_, id) = test.expire_with_key(A, "by-id");
    test.expire_with_key(A, "by-key");
    let (bystander, _) = test.expire_with_key(A, "bystander");
    test.group.crash(A);
    test.group.await_owner(B, A);
    test.apply(B, "cancel");
    test.expect_exit(B, &["cancel", &id], 0);
    test.expect_exit(B, &["cancel", "by-key", "--topic", TOPIC], 0);

    test.start(A);
    test.group.await_recovery();
    test.deliver_expired(1);
    test.finish(&[&bystander]);
}

#[test]
fn a_file_that_was_on_its_way_to_a_peer_loses_what_was_cancelled_meanwhile() {
    let mut test = Test::journal_pair();
    test.expire_with_key(A, "by-key");
    let (bystander, _) = test.expire_with_key(A, "bystander");
    let lines = test.saved(A);
    for file in test.expired_files(A) {
        fs::remove_file(file).unwrap();
    }
    test.expect_exit(B, &["cancel", "by-key", "--topic", TOPIC], 0);
    let response = test.group.api(B, "POST", "import/file?kind=expired&name=a.jsonl", &lines);
    assert!(response.status < 300, "{response:?}");

    test.deliver_expired(1);
    test.finish(&[&bystander]);
}
