//! Recovery on an empty disk, takeover by a standby, and handback.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::Test;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::producer::{By, Promise};
use crate::journal::{A, B, TOPIC, add_second_broker};
use crate::model::Model;
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, Fault, HOUR, Kind, Setup};
use crate::wire::request::{END_TRANSACTION, SEND};
use crate::wire::response::{BUSY, UNAVAILABLE};

#[test]
fn empty_disk_recovers_messages_history_and_pauses() {
    let mut test = Test::timed_with_large_messages();
    let [delivered, cancelled, by_id, by_handle, paused] = [(); 5].map(|()| test.hold());
    test.producer.send(A, Kind::Batch, HOUR);
    // Four entries.
    test.producer.body = Some((0..3_500_000_u32).map(|it| (it % 251) as u8).collect());
    let large = test.producer.send(A, Kind::Single, HOUR);
    test.group.await_journal(A, A, |it| it["messages"] == 9 && it["unprotected"] == 0);
    test.deliver(A, delivered);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    let pause = format!("pauses?topic={TOPIC}");
    assert_eq!(test.group.api(A, "PUT", &pause, r#"{"for": "1h"}"#).status, 200);
    assert_eq!(test.producer.reschedule(A, paused, 1), "moved");

    test.replace_machine();
    assert_eq!([delivered, cancelled].map(|it| test.state(A, it)), ["delivered", "cancelled"]);
    assert_eq!(test.producer.cancel(A, By::Id, by_id), "never");
    assert_eq!(test.producer.cancel(A, By::RecallHandle, by_handle), "never");
    assert_eq!(test.producer.cancel(A, By::UniqueKey, delivered), "delivered");
    assert!(test.group.api(A, "GET", "topics", "").body.contains("paused"));
    assert_eq!(test.deliveries(paused), 0);

    // The recovered messages are protected too.
    test.replace_machine();
    assert_eq!(test.group.api(A, "DELETE", &pause, "").status, 200);
    test.deliver(A, large);
    test.finish();
}

#[test]
fn standby_takes_over_and_hands_back() {
    let mut test = Test::timed_pair();
    let [delivered, by_id, by_handle, later] = [(); 4].map(|()| test.hold());
    test.group.await_journal(B, A, |it| it["copies"] == 4);
    assert_eq!(test.group.api(B, "GET", "status", "").json()["pending"], 4);

    test.group.crash(A);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, by_id), "never");
    assert_eq!(test.producer.cancel(B, By::RecallHandle, by_handle), "never");
    test.deliver(B, delivered);

    // Its directory still has all four.
    test.group.start(A);
    test.group.await_recovery();
    test.group.await_journal(A, A, |it| it["messages"] == 1);
    test.group.await_journal(B, A, |it| it["messages"] == 0 && it["copies"] == 1);
    assert_eq!([delivered, by_id].map(|it| test.state(A, it)), ["delivered", "cancelled"]);
    test.deliver(B, later);

    // b has handed that message back, and only the journal's tombstone knows what became of it.
    test.group.lose(A);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, later), "delivered");
    test.finish();
}

#[test]
fn suspended_owner_delivers_nothing_that_its_standby_took() {
    let mut test = Test::timed_pair();
    let messages = [(); 2].map(|()| test.producer.send(A, Kind::Single, 2_000));
    test.group.process(A).signal(Signal::STOP);
    let is_delivered = || messages.iter().all(|it| test.deliveries(*it) == 1).then_some(());
    poll_until(TIMEOUT, || "the standby's deliveries".into(), is_delivered);
    test.group.process(A).signal(Signal::CONT);
    test.group.await_recovery();
    test.finish();
}

#[test]
fn check_back_after_a_loss_does_not_restore_a_cancelled_transaction() {
    let mut test = Test::timed_pair();
    test.broker.inject(&[END_TRANSACTION], Fault::Reject(BUSY));
    let [kept, cancelled] = [(); 2].map(|()| test.producer.send(A, Kind::Half, HOUR));
    for index in [kept, cancelled] {
        test.producer.end(Some(A), index, Decision::Commit);
    }
    test.group.await_journal(B, A, |it| it["copies"] == 2);
    assert_eq!(test.producer.cancel(A, By::UniqueKey, cancelled), "never");
    test.group.lose(A);
    test.broker.heal();
    test.producer.connect(B).unwrap();
    let is_closed = || test.broker.open_halves().is_empty().then_some(());
    poll_until(TIMEOUT, || "the rollbacks".into(), is_closed);
    test.group.await_owner(B, A);
    assert_eq!(test.group.api(B, "GET", "status", "").json()["pending"], 1);
    test.finish();
}

#[test]
fn commit_at_a_proxy_that_is_still_recovering_is_held_once() {
    let mut test = Test::timed_pair();
    test.group.lose(A);
    test.group.await_owner(B, A);
    // Keeps the journal from being handed back.
    test.group.process(B).signal(Signal::STOP);
    test.group.start_unsettled(A);
    let half = test.producer.send(A, Kind::Half, HOUR);
    test.producer.end(Some(A), half, Decision::Commit);
    test.group.process(B).signal(Signal::CONT);
    let is_closed = || {
        // After a freeze that outlasts its lease, b closes its first connections.
        test.producer.connect(B)?;
        test.broker.open_halves().is_empty().then_some(())
    };
    poll_until(TIMEOUT, || "the rollback".into(), is_closed);
    test.group.await_recovery();
    test.finish();
}

#[test]
fn only_the_first_send_of_an_outage_is_stored_without_the_journal() {
    let mut test = Test::timed_single();
    test.hold();
    test.hold_unjournaled();
    for language in [None, Some("CPP")] {
        test.producer.language = language;
        test.send(A, UNAVAILABLE);
    }
    assert_eq!(test.pending(A), 2);
    test.broker.heal();
    test.group.await_recovery();
    test.hold();
    test.finish();
}

#[test]
fn unwritable_journal_decides_no_cancel_and_catches_up() {
    let mut test = Test::timed_single();
    let first = test.hold();
    let unprotected = test.hold_unjournaled();
    assert_eq!(test.producer.cancel(A, By::Id, first), "undecided");
    test.group.await_problem(A, A, "are not delivered");
    test.group.await_journal(A, A, |it| it["unprotected"] == 1);

    test.broker.heal();
    test.group.await_journal(A, A, |it| it["role"] == "owner" && it["unprotected"] == 0);
    test.replace_machine();
    assert_eq!(test.producer.cancel(A, By::Id, first), "never");
    test.deliver(A, unprotected);
    test.finish();
}

#[test]
fn forced_redirect_promises_nothing_and_the_journal_catches_up() {
    let mut test = Test::timed();
    let other = add_second_broker(&test.broker);
    test.start_owner();
    let [redirected, withdrawn, cancelled, kept] = [(); 4].map(|()| test.hold());
    test.broker.inject(&[SEND], Fault::Reject(BUSY));
    test.group.await_problem(A, A, "are not delivered");

    let redirect = "redirects?from=broker-a&to=broker-b";
    assert!(test.group.api(A, "PUT", redirect, "").body.contains("add --force"));
    assert_eq!(test.producer.cancel(A, By::Id, withdrawn), "undecided");
    let forced = test.group.api(A, "PUT", &format!("{redirect}&force=true"), "");
    assert!(forced.body.contains("can deliver them again"), "{forced:?}");
    test.group.await_journal(A, A, |it| it["role"] == "forced");
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "maybe");
    assert_eq!(test.producer.cancel(A, By::Id, withdrawn), "maybe");
    assert_eq!(test.producer.reschedule(A, redirected, 1), "undecided");
    let is_delivered = || (test.state(A, redirected) == "delivered").then_some(());
    poll_until(TIMEOUT, || "the redirected message".into(), is_delivered);
    // The audit reads only the first broker.
    test.producer.messages[redirected].promise = Promise::Open;

    assert_eq!(test.group.api(A, "DELETE", "redirects?from=broker-a", "").status, 200);
    test.broker.heal();
    let is_protected = |it: &Value| it["messages"] == 1 && it["unprotected"] == 0;
    test.group.await_journal(A, A, |it| it["role"] == "owner" && is_protected(it));
    test.group.await_journal(A, A, |it| it["problems"] == json!([]));
    test.replace_machine();
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 1);
    test.deliver(A, kept);
    assert_eq!([redirected, withdrawn, cancelled].map(|it| test.deliveries(it)), [0; 3]);
    let arrived: Vec<_> = other.read_topic(TOPIC).iter().map(|it| it.key().to_owned()).collect();
    assert_eq!(arrived, [test.producer.messages[redirected].record.key()]);
    test.finish();
}

#[test]
fn forced_redirect_applies_while_the_broker_leaves_an_entry_unanswered() {
    let mut test = Test::timed();
    let other = Model::start(Setup::default());
    test.broker.add_broker(&other);
    test.start_owner();
    let cancelled = test.hold();
    test.broker.inject(&[SEND], Fault::Reject(BUSY));
    test.await_problem(A, "broker-a", "are not delivered");
    test.group.api(A, "PUT", "redirects?from=broker-a&to=broker-b&force=true", "");
    test.await_queue(A, "broker-a", |it| it["role"] == "forced");

    test.broker.inject(&[SEND], Fault::DropRequest);
    let hits = test.broker.fault_hits().len();
    let is_writing = || (test.broker.fault_hits().len() > hits).then_some(());
    poll_until(TIMEOUT, || "an entry".into(), is_writing);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "maybe");

    // The journal resumes although the redirect is still set.
    test.broker.heal();
    test.await_messages(A, "broker-a", 0);
}

#[test]
fn the_remedy_for_a_corrupt_record_recovers_its_message() {
    const BODY: &[u8] = b"a body with a flipped bit";
    let mut test = Test::timed_single();
    test.producer.body = Some(BODY.to_vec());
    let corrupt = test.hold();
    test.producer.body = None;
    test.hold();
    test.group.crash(A);
    for entry in std::fs::read_dir(test.group.data_dir(A).join("timerlog")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(BODY.len()).position(|it| it == BODY) {
            bytes[at] ^= 1;
            std::fs::write(path, bytes).unwrap();
        }
    }
    test.start_owner();
    let status = test.group.api(A, "GET", "status", "");
    assert!(status.body.contains("start on an empty directory"), "{status:?}");
    test.replace_machine();
    test.deliver(A, corrupt);
}
