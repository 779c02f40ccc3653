//! A transaction replaces at its commit.

use super::sender::{named, with_expiry};
use super::{NAME, Test, assert_response};
use crate::child_guard::poll_until;
use crate::journal::A;
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, Fault, HOUR, Kind};
use crate::wire::request::{END_TRANSACTION, VIEW};
use crate::wire::response::{BUSY, ILLEGAL, OK};
use crate::wire::{Packet, Record};

impl Test {
    fn prepare(&mut self, message: Record) -> (Record, Packet) {
        let response = self.sender.send(A, Kind::Half, std::slice::from_ref(&message));
        assert_eq!(response.code, OK, "{response:?}");
        (message, response)
    }

    fn end(&mut self, (message, response): &(Record, Packet), decision: Decision) -> i32 {
        self.sender.end(A, message, response, decision).code
    }

    fn await_transactions(&mut self) {
        let is_done = || {
            self.sender.connect(A);
            self.broker.open_halves().is_empty().then_some(())
        };
        poll_until(TIMEOUT, || "the end of all transactions".into(), is_done);
    }
}

#[test]
fn only_a_commit_replaces() {
    let mut test = Test::single(&[]);
    let old = test.apply(A, "replace");
    let rolled_back = test.prepare(named(NAME, "replace", HOUR));
    let committed = test.prepare(named(NAME, "replace", 0));
    assert_eq!(test.end(&rolled_back, Decision::Rollback), OK);
    assert_eq!(test.state(A, &old), "pending");
    assert_eq!(test.end(&committed, Decision::Commit), OK);
    test.await_state(A, &old, "replaced");
    test.finish(&[&committed.0]);
}

#[test]
fn keep_and_cancel_are_rejected() {
    let mut test = Test::single(&[]);
    for mode in ["keep", "cancel"] {
        let response = test.sender.send(A, Kind::Half, &[named(NAME, mode, HOUR)]);
        assert_response(&response, ILLEGAL, "must be replace in a transaction");
    }
    assert!(test.broker.open_halves().is_empty());
}

#[test]
fn a_repeated_commit_does_not_replace_a_later_message() {
    let mut test = Test::single(&[]);
    let half = test.prepare(named(NAME, "replace", HOUR));
    test.broker.inject(&[END_TRANSACTION], Fault::Reject(BUSY));
    test.end(&half, Decision::Commit);
    test.await_state(A, &half.0, "pending");
    let later = test.apply(A, "replace");
    test.group.crash(A);
    test.broker.heal();
    test.start(A);
    test.await_transactions();
    test.finish(&[&later]);
}

#[test]
fn open_commits_keep_their_order_across_a_restart_and_block_only_their_topic() {
    let mut test = Test::single(&[]);
    let halves: Vec<_> = (0..5).map(|_| test.prepare(named(NAME, "replace", HOUR))).collect();
    test.broker.inject(&[VIEW], Fault::Reject(BUSY));
    for half in &halves {
        assert_eq!(test.end(half, Decision::Commit), BUSY);
    }
    // A check-back would be a later commit.
    test.sender.transactions.lock().unwrap().clear();
    assert_response(&test.send(A, &named(NAME, "cancel", 0)), BUSY, "is being committed");
    let elsewhere = Record { topic: "Other".into(), ..named(NAME, "cancel", 0) };
    test.accept(A, &elsewhere);

    test.group.stop(A);
    test.broker.heal();
    test.start(A);
    let is_done = || (test.metric(A, "transactions_open_commits") == 0).then_some(());
    poll_until(TIMEOUT, || "the commits".into(), is_done);
    test.finish(&[&halves[4].0]);
}

#[test]
fn a_late_commit_expires_from_its_due_time() {
    let mut test = Test::single(&[]);
    let half = test.prepare(with_expiry(named(NAME, "replace", -HOUR), 1_000));
    assert_eq!(test.end(&half, Decision::Commit), OK);
    test.await_state(A, &half.0, "expired");
    test.await_transactions();
    test.finish(&[]);
}
