//! A send that reaches a proxy around a takeover does not arrive if its retry was cancelled.

mod by_key;
mod with_other_events;

use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use super::bad_input::set_aside;
use super::{JOURNAL_A, Test};
use crate::accounts::Sender;
use crate::backend::Backend;
use crate::child_guard::{now_ms, poll_until};
use crate::client::{Client, Transactions, broker_address};
use crate::journal::Timeouts;
use crate::journal::producer::{By, Index, Promise};
use crate::journal::{A, B, GROUP, Group, SHORT_LEASE, TOPIC};
use crate::pair::relay::{Mode, Relay};
use crate::producer::send_request;
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Send, Setup};
use crate::wire::response::{BUSY, OK};
use crate::wire::{Packet, Record};

impl Test {
    /// The request of the attempt that preceded a message.
    fn first_attempt(&self, retry: Index, change: impl FnOnce(&mut Record)) -> Packet {
        let mut record = self.producer.messages[retry].record.clone();
        record.born_ms -= 3_000;
        change(&mut record);
        Sender::Publisher.sign(send_request(GROUP, &Send::new(Kind::Single, &[]), &[record]))
    }

    /// Writes it to `a`, without waiting for a response.
    fn write_first_attempt(&mut self, retry: Index, change: impl FnOnce(&mut Record)) {
        let request = self.first_attempt(retry, change);
        self.producer.connect(A).unwrap().write(&request);
    }

    fn connect_to_a(&self) -> Client {
        let address = broker_address(&self.group.members[A].endpoint.namesrv, TOPIC).unwrap();
        Client::producer(&address, GROUP, Transactions::default()).unwrap()
    }

    /// A pair whose peer requests pass through relays, by the side that receives them.
    fn pair_with_relays() -> (Self, [Relay; 2]) {
        let mut test = Self::new(Setup::default());
        let relays = [Relay::start(), Relay::start()];
        for (side, other) in [(A, B), (B, A)] {
            relays[side].attach(&test.group.members[side].endpoint.admin);
            let peers = format!("--peers={}", relays[other].address);
            test.group.flags(side).extend([peers, "--standby-for=a,b".into()]);
            test.group.start(side);
        }
        test.group.await_pair();
        (test, relays)
    }

    /// `a` returns on an empty disk, and `b` keeps its queue because the base has expired.
    fn return_without_handback(&mut self) {
        self.producer.body = Some(vec![7; 100_000]);
        for _ in 0..12 {
            self.hold();
        }
        self.producer.body = None;
        self.group.lose(A);
        self.group.await_owner(B, A);
        self.broker.configure(|it| it.disk_usage = 0.82);
        self.broker.expire(JOURNAL_A, self.broker.end_offset(JOURNAL_A) - 1);
        self.group.start(A);
        self.group.await_problem(A, A, "keeps the journal");
        self.producer.disconnect();
        // So that b knows whose journal it has.
        assert_eq!(self.group.api(B, "GET", "status", "").status, 200);
    }

    /// The response to a cancel at `b`.
    fn cancel_at_b(&self, index: Index) -> Value {
        let path = format!("timers/{}", self.producer.messages[index].id);
        self.group.api(B, "DELETE", &path, "").json()
    }

    fn await_complete_cancel(&self, index: Index) {
        let cancel = || Some(self.cancel_at_b(index)).filter(|it| it["complete"] == true);
        let response = poll_until(TIMEOUT, || "a complete cancel".into(), cancel);
        assert_eq!(response["messages"][0]["outcome"], "never", "{response}");
    }

    /// Freezes `a` while a producer is connected.
    fn freeze(&mut self) {
        self.hold();
        // So that b knows whose journal it takes over.
        assert_eq!(self.group.api(B, "GET", "status", "").json()["pending"], 1);
        self.group.process(A).signal(Signal::STOP);
    }

    /// Leaves `b` with only what a compaction pass has kept of its journal.
    fn compact_and_replace_b(&mut self) {
        assert_eq!(self.group.api(B, "POST", "journal/compact?name=b", "").status, 200);
        let is_compacted =
            || self.group.process(B).log().contains("journal compacted").then_some(());
        poll_until(TIMEOUT, || "a compaction".into(), is_compacted);
        self.group.lose(B);
        self.group.start(B);
        self.group.await_owner(B, B);
    }

    fn await_cancelled_attempts(&self, count: usize) {
        let cancelled = || self.group.process(A).log().matches("whose retry was cancelled").count();
        poll_until(TIMEOUT, || "the cancels".into(), || (cancelled() == count).then_some(()));
    }
}

#[test]
fn a_frozen_proxy_delivers_no_send_whose_retry_was_cancelled() {
    let mut test = Test::with_timeouts(Setup::default(), Timeouts::Short);
    test.group.start_pair();
    test.freeze();
    let reused = test.send(B, OK);
    // They are overdue when a resumes.
    let soon = [(); 3].map(|()| test.producer.send(B, Kind::Single, 3_000));
    soon.into_iter().for_each(|index| test.write_first_attempt(index, |_| {}));
    // From a producer whose clock is past the due time.
    test.producer.clock_lead_ms = 60_000;
    let fast = test.producer.send(B, Kind::Single, 3_000);
    test.producer.clock_lead_ms = 0;
    test.producer.try_cancel(B, By::Id, fast);
    test.write_first_attempt(fast, |_| {});
    test.write_first_attempt(reused, |record| record.body = b"another message"[..].into());
    // Before they are due, although the cancel is not complete yet.
    let ids = soon.map(|index| test.producer.messages[index].id.clone());
    assert_eq!(test.group.api(B, "POST", "timers/cancel", &ids.join("\n")).status, 200);
    test.group.await_owner(B, A);
    // A cancel by key would wait in the socket of a too, and find the first attempt there.
    for index in [soon[0], fast, reused] {
        assert_eq!(test.producer.cancel(B, By::Id, index), "never");
    }

    soon.iter().for_each(|index| test.producer.messages[*index].promise = Promise::Cancelled);

    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();
    let pending = || {
        let listed = test.group.api(A, "GET", &format!("timers?topic={TOPIC}"), "").json();
        listed["messages"].as_array().map(Vec::len)
    };
    test.await_cancelled_attempts(4);
    assert_eq!(pending(), Some(2));
    test.finish();
}

#[test]
fn a_late_send_is_rejected_if_its_retry_was_cancelled() {
    let mut test = Test::pair();
    let mut clients = [(); 4].map(|()| test.connect_to_a());
    test.freeze();
    let [cancelled, kept] = [(); 2].map(|()| test.send(B, OK));
    let overdue = test.producer.send(B, Kind::Single, 1_500);
    test.producer.try_cancel(B, By::Id, overdue);
    test.group.await_owner(B, A);
    test.await_complete_cancel(overdue);
    test.await_complete_cancel(cancelled);
    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();

    let attempts = [
        (test.first_attempt(cancelled, |_| {}), BUSY),
        // The producer's clock is ahead by just as much as the send is late.
        (test.first_attempt(cancelled, |record| record.born_ms = now_ms()), BUSY),
        (test.first_attempt(overdue, |_| {}), BUSY),
        (test.first_attempt(kept, |_| {}), OK),
    ];
    for (client, (request, code)) in clients.iter_mut().zip(attempts) {
        let response = client.call(request, TIMEOUT).unwrap();
        assert_eq!(response.code, code, "{response:?}");
    }
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 3);
    assert_eq!(test.deliveries(overdue), 0);

    // The application may send a cancelled message again.
    let mut resend = || {
        let request = test.first_attempt(cancelled, |record| record.born_ms = now_ms());
        let response = clients[0].call(request, TIMEOUT)?;
        (response.code == OK).then_some(())
    };
    poll_until(TIMEOUT, || "the end of the connection's backlog".into(), &mut resend);
    // A stall has split the backlog, or a forwarder has connected late.
    clients[1] = test.connect_to_a();
    for (client, lead_ms) in [(0, 0), (0, 600_000), (1, 0)] {
        let request = test.first_attempt(cancelled, |record| record.born_ms += lead_ms);
        let response = clients[client].call(request, TIMEOUT).unwrap();
        assert_eq!(response.code, BUSY, "{response:?}");
    }
}

/// `a` has been frozen and taken over, and has its queue back.
fn return_from_freeze(test: &mut Test) {
    test.freeze();
    test.group.await_owner(B, A);
    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();
}

#[test]
fn a_silent_peer_rejects_only_the_sends_that_may_be_late() {
    let (mut test, relays) = Test::pair_with_relays();
    let mut client = test.connect_to_a();
    return_from_freeze(&mut test);
    relays[B].set_mode(Mode::DropAll);
    test.hold();
    let response = client.call(test.first_attempt(0, |_| {}), TIMEOUT).unwrap();
    assert_eq!(response.code, BUSY, "{response:?}");
}

#[test]
fn a_cancel_waits_for_a_send_that_is_being_checked() {
    let (mut test, relays) = Test::pair_with_relays();
    let client = test.connect_to_a();
    return_from_freeze(&mut test);
    let retry = test.send(B, OK);
    relays[B].set_mode(Mode::DropAll);
    let is_waiting = || {
        client.write(&test.first_attempt(retry, |_| {}));
        (test.cancel_at_b(retry)["complete"] == false).then_some(())
    };
    poll_until(TIMEOUT, || "an incomplete cancel".into(), is_waiting);
    relays[B].set_mode(Mode::Open);
    test.await_complete_cancel(retry);
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 1);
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
fn an_unchecked_send_is_neither_rescheduled_nor_evacuated() {
    let mut test = first_attempt_with_silent_peer(HOUR);
    test.group.await_owner(A, A);
    let path = format!("timers/{}", test.producer.messages[1].record.key());
    let moved = test.group.api(A, "PATCH", &path, r#"{"due":"1ms"}"#).json();
    assert_eq!(moved["messages"][0]["outcome"], "undecided", "{moved}");

    let mut target = Group::new(&test.broker.namesrv(), SHORT_LEASE);
    target.flags(A).retain(|it| !it.starts_with("--journal") && !it.starts_with("--name"));
    target.start(A);
    let path = format!("evacuate?to={}", target.members[A].endpoint.admin);
    let refusal = test.group.api(A, "POST", &path, "").json();
    assert!(refusal.to_string().contains("cancelled during a takeover"), "{refusal}");

    test.group.start(B);
    test.await_cancelled_attempts(1);
    test.group.await_owner(A, A);
    test.finish();
}

#[test]
fn a_restart_during_a_refill_does_not_skip_the_check() {
    let mut test = first_attempt_with_silent_peer(HOUR);
    test.group.await_journal(A, A, |it| it["role"] == "owner" && it["messages"] == 2);
    test.group.stop(A);
    test.broker.expire(JOURNAL_A, test.broker.end_offset(JOURNAL_A));
    for _ in 0..2 {
        test.group.start(A);
        test.group.await_owner(A, A);
        test.group.await_problem(A, A, "may have been cancelled elsewhere");
        test.group.stop(A);
    }
    test.group.start(A);
    test.group.start(B);
    test.await_cancelled_attempts(1);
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
    test.compact_and_replace_b();
    test.group.await_owner(B, A);

    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();
    test.group.await_journal(A, A, |it| it["messages"] == 2 && it["unprotected"] == 0);
    let saved = set_aside(&test, A);
    let is_saved = |index: Index| saved.contains(test.producer.messages[index].record.key());
    assert_eq!([retry, kept].map(is_saved), [true, false], "{saved}");
}

#[test]
fn a_second_failure_before_the_handback_does_not_defeat_a_cancel() {
    for is_crash in [true, false] {
        let mut test = Test::pair();
        test.return_without_handback();
        let retry = test.send(B, OK);
        test.write_first_attempt(retry, |_| {});
        test.group.await_journal(A, A, |it| it["messages"] == 1);
        if is_crash {
            test.group.crash(A);
        } else {
            test.group.process(A).signal(Signal::STOP);
        }
        test.await_complete_cancel(retry);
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
fn a_proxy_that_is_cut_off_from_its_standby_delivers_no_unjournaled_send() {
    let (mut test, relays) = Test::pair_with_relays();
    test.return_without_handback();
    let retry = test.producer.send(B, Kind::Single, 4_000);
    // With an older born time, it could be rejected as a late send.
    test.write_first_attempt(retry, |record| record.born_ms = now_ms());
    test.producer.send(A, Kind::Single, 4_000);
    relays.iter().for_each(|relay| relay.set_mode(Mode::DropAll));
    test.await_complete_cancel(retry);
    test.group.await_problem(A, A, "a standby may be cancelling their retries");

    // Both sends at a are overdue once this one arrives.
    let later = test.producer.send(B, Kind::Single, 4_500);
    poll_until(TIMEOUT, || "a delivery".into(), || (test.deliveries(later) > 0).then_some(()));
    assert_eq!(test.broker.read_topic(TOPIC).len(), 1);

    relays.iter().for_each(|relay| relay.set_mode(Mode::Open));
    test.await_cancelled_attempts(1);
    let has_both = || (test.broker.read_topic(TOPIC).len() == 2).then_some(());
    poll_until(TIMEOUT, || "the other send".into(), has_both);
    assert_eq!(test.deliveries(retry), 0);
}

#[test]
fn a_standby_does_not_respond_for_a_proxy_that_has_announced_itself() {
    let (mut test, relays) = Test::pair_with_relays();
    test.return_without_handback();
    let cancelled = test.send(B, OK);
    relays[A].set_mode(Mode::DropAll);
    let unjournaled = test.producer.send(A, Kind::Single, 1_000);
    poll_until(
        TIMEOUT,
        || "a delivery".into(),
        || (test.deliveries(unjournaled) > 0).then_some(()),
    );
    let cancel = || Some(test.cancel_at_b(cancelled)).filter(|it| it["complete"] == false);
    poll_until(TIMEOUT, || "an incomplete cancel".into(), cancel);

    relays[B].set_mode(Mode::DropAll);
    test.await_complete_cancel(cancelled);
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
