//! A permanent or forced redirect away from a running broker takes its messages to the target's journal.

use super::Test;
use super::bad_input::set_aside;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::producer::{By, Index};
use crate::journal::{A, B, TOPIC, add_second_broker};
use crate::model::Model;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Setup};
use crate::wire::request::SEND;
use crate::wire::response::BUSY;

impl Test {
    fn force_redirect(&self, from: &str, to: &str) {
        let path = format!("redirects?from={from}&to={to}&force=true");
        let response = self.group.api(A, "PUT", &path, "");
        assert!(response.status == 200 && response.body.contains("reassigned"), "{response:?}");
    }

    #[track_caller]
    fn await_counts(&self, on_a: u64, on_b: u64) {
        self.await_messages(A, "broker-a", on_a);
        self.await_messages(A, "broker-b", on_b);
        // A queue reports no messages until it has been counted.
        let is_exact = || (self.pending(A) == on_a + on_b).then_some(());
        poll_until(TIMEOUT, || format!("the total; it is {}", self.pending(A)), is_exact);
    }

    /// The message must be the only one that ever arrives.
    fn deliver_only(&mut self, index: Index, target: &Model) {
        self.producer.reschedule(A, index, 1);
        self.await_counts(0, 0);
        let arrived: Vec<_> =
            target.read_topic(TOPIC).iter().map(|it| it.key().to_owned()).collect();
        assert_eq!(arrived, [self.producer.messages[index].record.key()]);
        assert_eq!(self.broker.read_topic(TOPIC).len(), 0);
    }
}

#[test]
fn messages_and_cancels_survive_the_removal_of_their_broker_and_of_the_disk() {
    let mut test = Test::timed();
    let other = test.start_with_two_brokers();
    let [earlier, recalled, by_id, _kept] = [(); 4].map(|()| test.hold());
    let backup = test.group.api(A, "GET", "export", "").body;
    assert_eq!(test.producer.cancel(A, By::Id, earlier), "never");
    test.force_redirect("broker-a", "broker-b");
    test.await_counts(0, 3);
    test.hold();
    test.await_counts(0, 4);
    assert_eq!(test.state(A, by_id), "pending");
    assert_eq!(test.producer.cancel(A, By::RecallHandle, recalled), "never");
    assert_eq!(test.producer.cancel(A, By::Id, by_id), "never");

    test.group.lose(A);
    other.rename_broker("broker-b");
    test.group.members[A].settings.upstream = other.namesrv();
    test.group.start(A);
    test.await_messages(A, "broker-b", 2);
    let imported = test.expect_ok(A, "POST", "import", &backup);
    assert_eq!(imported.body.matches("known").count(), 4, "{imported:?}");
    assert_eq!(test.pending(A), 2);
}

#[test]
fn an_interrupted_reassignment_neither_repeats_nor_restores_a_message() {
    for loses_disk in [false, true] {
        let mut test = Test::timed();
        let other = test.start_with_two_brokers();
        let [cancelled, kept] = [(); 2].map(|()| test.hold());
        // No replacement is stored without the target's lease, so heartbeats must pass until then.
        other.configure(|it| it.rejected_text = Some("order-"));
        test.force_redirect("broker-a", "broker-b");
        poll_until(TIMEOUT, || "the replacements".into(), || (test.pending(A) == 4).then_some(()));
        other.inject(&[SEND], Fault::DropRequest);
        other.configure(|it| it.rejected_text = None);
        test.await_status(A, "cannot reassign");
        // The replacement's tombstone is not journaled.
        assert_eq!(test.producer.cancel(A, By::Id, cancelled), "undecided");
        match loses_disk {
            true => test.group.lose(A),
            false => test.group.crash(A),
        }
        other.heal();
        test.start_owner();
        assert_eq!(test.producer.cancel_eventually(A, By::Id, cancelled), "never");
        test.await_counts(0, 1);
        test.deliver_only(kept, &other);
    }
}

#[test]
fn messages_wait_for_the_target_and_can_be_reassigned_back() {
    let mut test = Test::timed();
    let other = test.start_with_two_brokers();
    let message = test.hold();
    other.inject(&[SEND], Fault::Reject(BUSY));
    test.await_problem(A, "broker-b", "are not delivered");
    test.force_redirect("broker-a", "broker-b");
    test.await_status(A, "journal a on broker-b is not writable");
    other.heal();
    test.await_counts(0, 1);
    test.force_redirect("broker-b", "broker-a");
    test.await_status(A, "broker-a is redirected too");
    test.group.api(A, "DELETE", "redirects?from=broker-a", "");
    test.await_counts(1, 0);
    test.group.api(A, "DELETE", "redirects?from=broker-b", "");
    test.force_redirect("broker-a", "broker-b");
    test.await_counts(0, 1);
    test.replace_machine();
    test.await_counts(0, 1);
    test.deliver_only(message, &other);
}

#[test]
fn an_export_does_not_skip_a_reassigned_message() {
    let mut test = Test::new(Setup::default());
    let _other = test.start_with_two_brokers();
    test.hold();
    test.hold();
    let first = test.group.api(A, "GET", "export?limit=1", "");
    let cursor = first.header("x-timer-proxy-next");
    let next = format!("export?after={}", cursor.unwrap());
    test.force_redirect("broker-a", "broker-b");
    test.await_counts(0, 2);
    let second = test.group.api(A, "GET", &next, "");
    assert!(second.status >= 400 && second.body.contains("again"), "{second:?}");
    assert_eq!(test.group.api(A, "GET", "export", "").body.lines().count(), 2);
}

/// A pair in which `a` has stored a message's replacement, but cannot journal it.
fn with_unjournaled_replacement() -> (Test, Model, Index) {
    let mut test = Test::timed();
    let other = add_second_broker(&test.broker);
    test.group.start_pair();
    let message = test.hold();
    test.await_counts(1, 0);
    assert_eq!(test.pending(B), 1);
    // The target stores heartbeats, but no entry with a message.
    other.configure(|it| it.rejected_text = Some("order-"));
    test.force_redirect("broker-a", "broker-b");
    poll_until(TIMEOUT, || "the replacement".into(), || (test.pending(A) == 2).then_some(()));
    (test, other, message)
}

#[test]
fn the_original_stays_if_only_the_target_queue_is_taken_over() {
    let (mut test, other, message) = with_unjournaled_replacement();
    let has_removed = || test.group.process(A).log().contains("set_aside=1").then_some(());
    poll_until(TIMEOUT, || "the removal".into(), has_removed);
    other.configure(|it| it.rejected_text = None);
    test.await_counts(0, 1);
    test.deliver_only(message, &other);
}

#[test]
fn an_unjournaled_replacement_does_not_survive_a_cancel_at_the_standby() {
    let (mut test, other, message) = with_unjournaled_replacement();
    test.group.crash(A);
    test.group.api(B, "DELETE", "redirects?from=broker-a", "");
    other.configure(|it| it.rejected_text = None);
    assert_eq!(test.producer.cancel_eventually(B, By::Id, message), "never");

    test.group.start(A);
    test.await_counts(0, 0);
    assert!(set_aside(&test, A).contains(test.producer.messages[message].record.key()));
}

#[test]
fn a_token_ends_when_its_message_is_reassigned() {
    for history in ["--history=0s", "--history=1h"] {
        let mut test = Test::new(Setup::default());
        test.group.flags(A).push(history.into());
        let _other = test.start_with_two_brokers();
        test.hold();
        let range = format!("timers?topic={TOPIC}&to=2h");
        let preview = test.group.api(A, "DELETE", &range, "").json();
        let confirmed = format!("{range}&confirm={}", preview["confirm"].as_str().unwrap());
        test.force_redirect("broker-a", "broker-b");
        test.await_counts(0, 1);
        let refusal = test.group.api(A, "DELETE", &confirmed, "");
        assert!(refusal.status == 409 && refusal.body.contains("preview again"), "{refusal:?}");
        test.group.settle();
        let preview = test.group.api(A, "DELETE", &range, "").json();
        let confirmed = format!("{range}&confirm={}", preview["confirm"].as_str().unwrap());
        let response = test.group.api(A, "DELETE", &confirmed, "").json();
        assert_eq!(response["messages"][0]["outcome"], "never", "{history}: {response}");
        test.await_counts(0, 0);
    }
}

#[test]
fn a_removed_broker_does_not_block_a_later_takeover() {
    let mut test = Test::timed();
    let other = add_second_broker(&test.broker);
    test.group.start_pair();
    test.await_messages(A, "broker-b", 0);
    let kept = test.hold();
    test.producer.broker = Some("broker-b".into());
    let moved = test.hold();
    let path = "redirects?from=broker-b&to=broker-a&permanent=true";
    let response = test.group.api(A, "PUT", path, "");
    assert!(response.status == 200 && response.body.contains("reassigned"), "{response:?}");
    let journal = || test.group.api(A, "GET", "journal", "").body;
    poll_until(TIMEOUT, journal, || (!journal().contains("broker-b")).then_some(()));

    // The broker table still has the broker for 40 s.
    test.broker.remove_other_broker();
    other.crash();
    test.producer.broker = None;
    test.group.crash(A);
    test.group.await_owner(B, A);
    for message in [kept, moved] {
        assert_eq!(test.producer.cancel(B, By::UniqueKey, message), "never");
    }
    test.expect_not_found(B);
}

#[test]
fn a_removed_broker_does_not_block_the_reschedule_of_its_former_messages() {
    for history in ["--history=0s", "--history=1h"] {
        let mut test = Test::new(Setup::default());
        test.group.flags(A).push(history.into());
        let other = test.start_with_two_brokers();
        test.producer.broker = Some("broker-b".into());
        let message = test.hold();
        test.group.api(A, "PUT", "redirects?from=broker-b&to=broker-a&permanent=true", "");
        let log = || test.group.process(A).log();
        poll_until(TIMEOUT, log, || log().contains("dropped the empty journal").then_some(()));
        test.broker.remove_other_broker();
        other.crash();
        test.group.stop(A);
        test.start_owner();
        // Code 0 shows that the target's queue is writable.
        test.producer.broker = None;
        test.hold();
        assert_eq!(test.producer.reschedule(A, message, HOUR), "moved", "{history}");
    }
}
