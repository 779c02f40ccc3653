//! Requests get a final response once the messages have their new owner.

use super::Test;
use crate::child_guard::poll_until;
use crate::journal::producer::By;
use crate::journal::{A, B, TOPIC};
use crate::runner::TIMEOUT;

#[test]
fn overrides_are_complete_once_the_silent_peer_is_taken_over() {
    let mut test = Test::timed_pair();
    let pause = format!("pauses?topic={TOPIC}");
    let rate = format!("rates?topic={TOPIC}");
    let requests = [
        ("PUT", &*pause, r#"{"for": "1h"}"#),
        ("DELETE", &pause, ""),
        ("PUT", &rate, r#"{"perSecond": 5}"#),
        ("DELETE", &rate, ""),
        ("DELETE", "redirects?from=broker-b", ""),
        ("POST", "parked/redrive", ""),
    ];
    test.group.lose(A);
    assert!(test.group.api(B, "DELETE", &pause, "").json()["unanswered"].is_array());
    test.group.await_owner(B, A);
    for (method, path, body) in requests {
        let response = test.group.api(B, method, path, body);
        assert_eq!(response.status, 200, "{response:?}");
        assert!(response.json()["unanswered"].is_null(), "{method} {path}: {response:?}");
    }
}

#[test]
fn a_cancel_is_decided_after_a_handback_although_no_history_has_the_message() {
    let mut test = Test::timed_pair();
    let [delivered, pending] = [(); 2].map(|()| test.hold());
    test.group.crash(A);
    test.group.await_owner(B, A);
    test.deliver(B, delivered);
    // Its tombstone leaves the journal, and its history goes with the disk of b.
    assert_eq!(test.group.api(B, "POST", "journal/compact?name=a", "").status, 200);
    let is_compacted = || test.group.process(B).log().contains("journal compacted").then_some(());
    poll_until(TIMEOUT, || "a compaction".into(), is_compacted);
    test.group.start(A);
    test.group.await_recovery();
    for at in [A, B] {
        assert_eq!(test.producer.cancel(at, By::Id, delivered), "delivered");
        assert_eq!(test.producer.cancel(at, By::Id, pending), "never");
    }
    test.group.lose(B);
    test.group.await_owner(A, B);
    for by in [By::Id, By::UniqueKey, By::RecallHandle] {
        assert_eq!(test.producer.cancel(A, by, delivered), "maybe");
        assert_eq!(test.producer.cancel(A, by, pending), "never");
    }
    test.finish();
}

#[test]
fn cancels_are_complete_while_a_peer_that_stopped_empty_is_down() {
    let mut test = Test::timed_pair();
    let [before_restart, after_restart] = [(); 2].map(|()| test.hold());
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 2);
    test.group.stop(B);
    test.group.await_owner(A, B);
    assert_eq!(test.producer.cancel(A, By::Id, before_restart), "never");
    test.group.crash(A);
    test.group.start(A);
    assert_eq!(test.producer.cancel(A, By::Id, after_restart), "never");
}

#[test]
fn a_cancel_by_id_does_not_find_a_message_that_the_journal_lacks() {
    let mut test = Test::with_default_lease().into_pair();
    let journaled = test.hold();
    assert_eq!(test.group.api(B, "GET", "status", "").json()["pending"], 1);
    let unjournaled = test.hold_unjournaled();
    test.group.crash(A);
    test.broker.heal();
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, journaled), "never");
    let path = format!("timers/{}", test.producer.messages[unjournaled].id);
    assert_eq!(test.group.api(B, "DELETE", &path, "").status, 404);
    test.group.start(A);
    test.group.await_recovery();
    assert_eq!(test.producer.cancel(B, By::Id, unjournaled), "never");
    test.finish();
}
