//! A send that reaches a proxy around a takeover does not arrive if its retry was cancelled.

use std::time::Duration;

use rustix::process::Signal;

use super::bad_input::set_aside;
use super::{JOURNAL_A, Test};
use crate::accounts::Sender;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::producer::{By, Index, Promise};
use crate::journal::{A, B, GROUP, TOPIC};
use crate::producer::send_request;
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Send, Setup};
use crate::wire::Record;
use crate::wire::response::OK;

impl Test {
    /// Writes the attempt that preceded a message to `a`, without waiting for a response.
    fn write_first_attempt(&mut self, retry: Index, change: impl FnOnce(&mut Record)) {
        let mut record = self.producer.messages[retry].record.clone();
        record.born_ms -= 3_000;
        change(&mut record);
        let request = send_request(GROUP, &Send::new(Kind::Single, &[]), &[record]);
        self.producer.connect(A).unwrap().write(&Sender::Publisher.sign(request));
    }

    /// Freezes `a` while a producer is connected.
    fn freeze(&mut self) {
        self.hold();
        // So that b knows whose journal it takes over.
        assert_eq!(self.group.api(B, "GET", "status", "").json()["pending"], 1);
        self.group.process(A).signal(Signal::STOP);
    }

    fn await_cancelled_attempts(&self, count: usize) {
        let cancelled = || self.group.process(A).log().matches("whose retry was cancelled").count();
        poll_until(TIMEOUT, || "the cancels".into(), || (cancelled() == count).then_some(()));
    }
}

#[test]
fn a_frozen_proxy_delivers_no_send_whose_retry_was_cancelled() {
    let mut test = Test::pair();
    test.freeze();
    let [late, reused] = [(); 2].map(|()| test.send(B, OK));
    // They are overdue when a resumes.
    let soon = [(); 3].map(|()| test.producer.send(B, Kind::Single, 3_000));
    soon.into_iter().for_each(|index| test.write_first_attempt(index, |_| {}));
    test.write_first_attempt(reused, |record| record.body = b"another message"[..].into());
    // Before they are due, although the cancel is not complete yet.
    let ids = soon.map(|index| test.producer.messages[index].id.clone());
    assert_eq!(test.group.api(B, "POST", "timers/cancel", &ids.join("\n")).status, 200);
    test.group.await_owner(B, A);
    // A cancel by key would wait in the socket of a too, and find the first attempt there.
    for index in [soon[0], late, reused] {
        assert_eq!(test.producer.cancel(B, By::Id, index), "never");
    }

    soon.iter().for_each(|index| test.producer.messages[*index].promise = Promise::Cancelled);

    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();
    // The network may deliver a send much later.
    test.write_first_attempt(late, |_| {});
    test.write_first_attempt(soon[0], |_| {});
    let pending = || {
        let listed = test.group.api(A, "GET", &format!("timers?topic={TOPIC}"), "").json();
        listed["messages"].as_array().map(Vec::len)
    };
    test.await_cancelled_attempts(5);
    assert_eq!(pending(), Some(2));
    test.finish();
}

/// Leaves `a` with the first attempt of a message that `b` has cancelled, and stops `b`.
fn first_attempt_with_silent_peer(delay_ms: i64) -> Test {
    let mut test = Test::new(Setup::default());
    // Without --standby-for, only b can say what it has cancelled.
    let [peer_a, peer_b] =
        [A, B].map(|side| format!("--peers={}", test.group.members[side].endpoint.admin));
    test.group.flags(A).push(peer_b);
    test.group.flags(B).extend([peer_a, "--standby-for=a".into()]);
    test.group.start(B);
    test.start_owner();
    test.group.await_owner(B, B);
    test.freeze();
    let retry = test.producer.send(B, Kind::Single, delay_ms);
    test.write_first_attempt(retry, |_| {});
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, retry), "never");
    test.group.stop(B);

    test.group.process(A).signal(Signal::CONT);
    test.group.await_problem(A, A, "may have been cancelled elsewhere");
    test
}

#[test]
fn a_forced_takeover_ends_the_wait_for_a_silent_peer() {
    let test = first_attempt_with_silent_peer(HOUR);
    assert_eq!(test.group.api(A, "POST", "journal/takeover?name=a", "").status, 200);
    test.group.await_journal(A, A, |it| it["role"] == "owner" && it["messages"] == 2);
}

#[test]
fn an_unjournaled_send_waits_for_a_silent_peer_across_restarts() {
    let mut test = first_attempt_with_silent_peer(HOUR);
    test.group.crash(A);
    test.group.start(A);
    test.group.await_problem(A, A, "may have been cancelled elsewhere");
    test.group.start(B);
    test.await_cancelled_attempts(1);
    test.group.await_owner(A, A);
    test.finish();
}

#[test]
fn a_send_is_set_aside_if_only_a_cancel_record_is_left_of_its_retry() {
    let mut test = Test::pair();
    test.freeze();
    let [retry, kept] = [(); 2].map(|()| test.send(B, OK));
    test.write_first_attempt(retry, |_| {});
    test.write_first_attempt(kept, |_| {});
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, retry), "never");
    assert_eq!(test.group.api(B, "POST", "journal/compact?name=b", "").status, 200);
    let is_compacted = || test.group.process(B).log().contains("journal compacted").then_some(());
    poll_until(TIMEOUT, || "a compaction".into(), is_compacted);
    test.group.lose(B);
    test.group.start(B);
    test.group.await_owner(B, B);
    test.group.await_owner(B, A);

    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();
    test.group.await_journal(A, A, |it| it["messages"] == 2 && it["unprotected"] == 0);
    let saved = set_aside(&test, A);
    let is_saved = |index: Index| saved.contains(test.producer.messages[index].record.key());
    assert_eq!([retry, kept].map(is_saved), [true, false], "{saved}");
}

/// `a` has returned on an empty disk, and `b` keeps its queue because the base has expired.
fn returned_without_handback() -> Test {
    let mut test = Test::pair();
    test.producer.body = Some(vec![7; 100_000]);
    for _ in 0..12 {
        test.hold();
    }
    test.producer.body = None;
    test.group.lose(A);
    test.group.await_owner(B, A);
    test.broker.configure(|it| it.disk_usage = 0.82);
    test.broker.expire(JOURNAL_A, test.broker.end_offset(JOURNAL_A) - 1);
    test.group.start(A);
    test.group.await_problem(A, A, "keeps the journal");
    test.producer.disconnect();
    test
}

#[test]
fn a_second_failure_before_the_handback_does_not_defeat_a_cancel() {
    for is_crash in [true, false] {
        let mut test = returned_without_handback();
        let retry = test.send(B, OK);
        test.write_first_attempt(retry, |_| {});
        test.group.await_journal(A, A, |it| it["messages"] == 1);
        // So that b knows whose journal it has.
        assert_eq!(test.group.api(B, "GET", "status", "").status, 200);
        if is_crash {
            test.group.crash(A);
        } else {
            test.group.process(A).signal(Signal::STOP);
        }
        assert_eq!(test.producer.cancel(B, By::Id, retry), "never");
        if is_crash {
            test.group.start(A);
        } else {
            test.group.process(A).signal(Signal::CONT);
        }
        test.await_cancelled_attempts(1);
        assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 12);
    }
}

#[test]
#[ignore = "takes over a minute"]
fn a_due_send_that_cannot_be_checked_is_set_aside_after_a_minute() {
    let mut test = first_attempt_with_silent_peer(15_000);
    let files = test.group.data_dir(A).join("journal/set-aside");
    let has_file = || files.read_dir().ok()?.next().map(drop);
    poll_until(2 * TIMEOUT + Duration::from_secs(60), || "a set-aside file".into(), has_file);
    test.group.await_journal(A, A, |it| it["role"] == "owner" && it["messages"] == 1);
    assert_eq!(test.broker.read_topic(TOPIC).len(), 0);
    test.producer.disconnect();
    let later = test.hold();
    test.group.start(B);
    test.deliver(A, later);
}
