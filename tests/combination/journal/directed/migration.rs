//! A takeover during and after a migration to stock brokers.

use serde_json::{Value, json};

use super::Test;
use crate::journal::producer::{By, Index};
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::wire::Packet;
use crate::wire::request::RECALL;

impl Test {
    /// Reserves the only pending message.
    fn reserve(&self) -> Value {
        let export = self.group.api(A, "GET", "export", "").body;
        let line: Value = serde_json::from_str(&export).unwrap();
        let messages = json!([{"id": line["id"], "dueMs": line["dueMs"]}]);
        let body = json!({"to": "new:9876", "messages": messages});
        let reserved = self.expect_ok(A, "POST", "migration/reserve", &body.to_string()).json();
        assert_eq!(reserved["ids"], json!([line["id"]]));
        reserved
    }

    /// No history has it, because the proxies keep none.
    fn hold_and_migrate(&mut self) -> Index {
        let index = self.hold();
        let reserved = self.reserve();
        let report =
            json!({"reservation": reserved["reservation"], "moved": reserved["ids"], "kept": []});
        self.expect_ok(A, "POST", "migration/complete", &report.to_string());
        self.group.settle();
        index
    }

    #[track_caller]
    fn assert_migrated(&mut self, at: Side, index: Index) {
        assert_eq!(self.state(at, index), "moved");
        for by in [By::Id, By::UniqueKey, By::Key] {
            assert_eq!(self.producer.cancel(at, by, index), "maybe", "{by:?}");
        }
        let record = &self.producer.messages[index].record;
        let (_, key) = record.get("KEYS").split_once(' ').unwrap();
        let bulk = self.expect_ok(at, "POST", "timers/cancel", record.key()).body;
        assert!(bulk.starts_with("maybe "), "{bulk}");
        let other_tag = format!("timers?topic={TOPIC}&key={key}&tag=other");
        assert_eq!(self.group.api(at, "DELETE", &other_tag, "").status, 404);

        let handle = self.producer.messages[index].response.get("recallHandle");
        let recall = Packet::new(RECALL, &[("topic", TOPIC), ("recallHandle", handle)]);
        let recalled = self.producer.connect(at).unwrap().call(recall, TIMEOUT).unwrap();
        assert!(recalled.remark.contains("too late: migrated"), "{recalled:?}");
    }
}

#[test]
fn a_standby_does_not_confirm_the_cancel_of_a_reserved_message() {
    let mut test = Test::timed_pair();
    let reserved = test.hold();
    test.reserve();

    test.group.lose(A);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel_eventually(B, By::Id, reserved), "maybe");
}

#[test]
fn a_standby_knows_a_migrated_message_without_a_history() {
    let mut test = Test::timed();
    for side in [A, B] {
        test.group.flags(side).push("--history=0s".into());
    }
    let mut test = test.into_pair();
    let migrated = test.hold_and_migrate();

    test.group.lose(A);
    test.group.await_owner(B, A);
    test.group.settle();
    test.assert_migrated(B, migrated);
}

#[test]
fn a_migrated_message_is_known_after_compactions_and_lost_disks() {
    let mut test = Test::timed();
    test.group.flags(A).push("--history=0s".into());
    let mut test = test.into_single();
    let migrated = test.hold_and_migrate();
    for _ in 0..2 {
        test.compact();
        test.replace_machine();
        test.assert_migrated(A, migrated);
    }
    test.group.stop(A);
    test.start_owner();
    test.assert_migrated(A, migrated);
}
