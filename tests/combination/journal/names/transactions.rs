//! A transaction replaces at its commit, in the order of its half message.

use super::sender::{named, with_expiry};
use super::{NAME, Test, assert_response};
use crate::child_guard::{now_ms, poll_until};
use crate::clock::Clock;
use crate::journal::{A, B, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, Fault, HOUR, Kind, Setup};
use crate::wire::request::{END_TRANSACTION, PULL, VIEW};
use crate::wire::response::{BUSY, ILLEGAL, OK};
use crate::wire::{Packet, Record};

impl Test {
    pub(super) fn prepare(&mut self, message: Record) -> (Record, Packet) {
        let response = self.sender.send(A, Kind::Half, std::slice::from_ref(&message));
        assert_eq!(response.code, OK, "{response:?}");
        (message, response)
    }

    pub(super) fn end(
        &mut self,
        (message, response): &(Record, Packet),
        decision: Decision,
    ) -> i32 {
        self.sender.end(A, message, response, decision).code
    }

    pub(super) fn await_transactions(&mut self) {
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
fn every_cancel_by_name_confirms_that_it_has_voided_a_transaction() {
    let mut test = Test::journal_pair();
    for at in [A, B] {
        let names = ["single", "counted", "listed"].map(|it| format!("{it}-{at}"));
        let halves = names.each_ref().map(|name| test.prepare(named(name, "replace", 0)));
        let [single, counted, listed] = &names;
        let output = test.expect_exit(at, &["cancel", "--name", single, "--topic", TOPIC], 0);
        assert!(output.contains("is now void"), "{output}");
        test.expect_exit(at, &["cancel", "--name", counted, "--topic", TOPIC, "--expect=0"], 0);
        let path = format!("timers/cancel?topic={TOPIC}");
        let list = test.group.api(at, "POST", &path, &format!("{listed}\nnone"));
        assert_eq!(list.body, format!("never {listed}\nunknown none\n"));
        for half in &halves {
            test.end(half, Decision::Commit);
        }
    }
    test.await_transactions();
    test.finish(&[]);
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
fn open_commits_keep_their_order_across_a_restart_and_block_only_a_keep() {
    let mut test = Test::single(&[]);
    let halves: Vec<_> = (0..5).map(|_| test.prepare(named(NAME, "replace", HOUR))).collect();
    test.broker.inject(&[VIEW], Fault::Reject(BUSY));
    for half in &halves {
        assert_eq!(test.end(half, Decision::Commit), BUSY);
    }
    // Only the retries may commit them.
    test.sender.transactions.lock().unwrap().clear();
    assert_response(&test.send(A, &named(NAME, "keep", HOUR)), BUSY, "is being committed");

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

#[test]
fn a_cancel_covers_a_commit_that_has_not_arrived_but_no_later_transaction() {
    let mut test = Test::journal_pair();
    let earlier = test.prepare(named(NAME, "replace", 0));
    test.apply(B, "cancel");
    test.end(&earlier, Decision::Commit);
    test.await_transactions();
    let later = test.prepare(named(NAME, "replace", HOUR));
    test.end(&later, Decision::Commit);
    test.await_transactions();
    test.finish(&[&later.0]);
}

#[test]
fn a_cancel_is_confirmed_while_a_commit_is_open_and_outlasts_a_crash() {
    let mut test = Test::single(&[]);
    let half = test.prepare(named(NAME, "replace", 0));
    test.broker.inject(&[VIEW], Fault::Reject(BUSY));
    assert_eq!(test.end(&half, Decision::Commit), BUSY);
    assert_eq!(test.send(A, &named(NAME, "cancel", 0)).code, OK);
    test.group.crash(A);
    test.broker.heal();
    test.start(A);
    test.await_transactions();
    test.finish(&[]);
}

#[test]
fn a_check_back_finds_the_floors_after_the_loss_of_all_disks() {
    let mut test = Test::timed_pair();
    let names = ["cancelled", "replaced", "delivered", "untouched", NAME];
    let halves = names.map(|name| test.prepare(named(name, "replace", HOUR)));
    test.expect_exit(A, &["cancel", "--name", NAME, "--topic", TOPIC], 0);
    test.broker.inject(&[VIEW], Fault::Reject(BUSY));
    for half in &halves {
        assert_eq!(test.end(half, Decision::Commit), BUSY);
    }
    let delivered = named("delivered", "replace", 0);
    test.accept(B, &delivered);
    test.await_state(B, &delivered, "delivered");
    let replacement = named("replaced", "replace", HOUR);
    test.accept(B, &replacement);
    test.accept(B, &named("cancelled", "cancel", 0));
    test.group.lose(A);
    test.group.lose(B);
    test.broker.heal();
    test.group.start_both();
    test.group.await_recovery();
    test.await_transactions();
    test.finish(&[&delivered, &replacement, &halves[3].0]);
}

#[test]
fn the_order_of_half_messages_and_cancels_does_not_depend_on_clocks() {
    for ahead in [A, B] {
        let mut test = Test::new(Setup::default());
        let (mut clock, mut timeline) = Clock::install(&mut test.group.members[ahead].settings, 0);
        let offset_ms = timeline.now() - now_ms();
        clock.step(&mut timeline, HOUR / 2 - offset_ms);
        test.start_peers();
        test.apply(B, "cancel");
        let later = test.prepare(named(NAME, "replace", HOUR));
        let earlier = test.prepare(named("other", "replace", HOUR));
        test.accept(B, &named("other", "cancel", 0));
        for half in [&earlier, &later] {
            test.end(half, Decision::Commit);
        }
        test.await_transactions();
        assert_eq!([&earlier.0, &later.0].map(|it| test.state(A, it)), ["", "pending"]);
    }
}

#[test]
fn half_messages_from_a_fast_clock_stay_earlier_after_a_restart_or_a_takeover() {
    for (is_taken_over, has_crashed) in [(false, false), (false, true), (true, false)] {
        let mut test = Test::with_timed_journals(Setup::default());
        let (mut clock, mut timeline) = Clock::install(&mut test.group.members[A].settings, 0);
        let offset_ms = timeline.now() - now_ms();
        clock.step(&mut timeline, HOUR / 2 - offset_ms);
        let at = if is_taken_over { B } else { A };
        if is_taken_over {
            test.group.start_pair();
        } else {
            test.group.flags(A).retain(|flag| flag.starts_with("--scrub-rate"));
            test.start(A);
        }
        let halves = ["cancelled", "replaced"].map(|it| test.prepare(named(it, "replace", HOUR)));
        clock.step(&mut timeline, -HOUR / 2);
        if has_crashed {
            test.group.crash(A);
        } else {
            test.group.stop(A);
        }
        test.start(at);

        test.accept(at, &named("cancelled", "cancel", 0));
        let replacement = named("replaced", "replace", HOUR);
        test.accept(at, &replacement);
        for (message, response) in &halves {
            test.sender.end(at, message, response, Decision::Commit);
        }
        test.start(A);
        test.await_transactions();
        test.finish(&[&replacement]);
    }
}

#[test]
fn stamps_follow_a_steady_clock_after_a_restart() {
    let mut test = Test::single(&[]);
    test.prepare(named(NAME, "replace", HOUR));
    test.group.stop(A);
    test.start(A);
    let (message, _) = test.prepare(named(NAME, "replace", HOUR));
    let half = test.broker.commit_log().into_iter().find(|it| it.key() == message.key()).unwrap();
    let (time_us, _) = half.get("SCHEDULE_STAMP").split_once('.').unwrap();
    assert!(time_us.parse::<i64>().unwrap() / 1_000 <= now_ms(), "{time_us}");
}

#[test]
fn a_cancel_covers_a_half_message_from_a_replaced_proxy() {
    let mut test = Test::with_timed_journals(Setup::default());
    let (mut clock, mut timeline) = Clock::install(&mut test.group.members[A].settings, 0);
    let offset_ms = timeline.now() - now_ms();
    clock.step(&mut timeline, HOUR / 2 - offset_ms);
    test.group.start_pair();
    test.group.stop(A);
    test.group.await_owner(B, A);
    test.apply(B, "cancel");
    // `a` cannot read its queue, so it stays replaced.
    test.broker.inject(&[PULL], Fault::Reject(BUSY));
    test.start(A);
    let messages = [named(NAME, "replace", HOUR)];
    let half = test.sender.send(A, Kind::Half, &messages);
    test.apply(B, "cancel");

    test.broker.heal();
    test.group.await_recovery();
    test.sender.end(A, &messages[0], &half, Decision::Commit);
    test.await_transactions();
    test.finish(&[]);
}

#[test]
fn a_commit_replaces_the_message_of_a_peer_that_was_down() {
    let mut test = Test::new(Setup::default());
    test.start_peers();
    test.apply(B, "replace");
    let half = test.prepare(named(NAME, "replace", HOUR));
    test.group.crash(B);
    test.end(&half, Decision::Commit);
    test.start(B);
    test.await_transactions();
    test.finish(&[&half.0]);
}

#[test]
fn a_keep_that_overtakes_a_commit_yields_to_it() {
    for decision in [Decision::Commit, Decision::Rollback] {
        let mut test = Test::new(Setup::default());
        test.start_peers();
        let half = test.prepare(named(NAME, "replace", HOUR));
        let kept = test.apply(B, "keep");
        test.end(&half, decision);
        test.await_transactions();
        test.finish(&[if decision == Decision::Commit { &half.0 } else { &kept }]);
    }
}

#[test]
fn an_operators_cancel_by_name_covers_an_open_transaction() {
    let mut test = Test::journal_pair();
    test.apply(B, "replace");
    let halves = [NAME, "listed"].map(|name| test.prepare(named(name, "replace", 0)));
    test.expect_exit(B, &["cancel", NAME, "--topic", TOPIC], 0);
    let list = test.group.api(B, "POST", &format!("timers/cancel?topic={TOPIC}"), "listed");
    assert_eq!(list.status, 200);
    for half in &halves {
        test.end(half, Decision::Commit);
    }
    test.await_transactions();
    test.finish(&[]);
}
