//! A cancel withdraws its message although the journal is not writable, and is confirmed later.

use super::Test;
use crate::accounts::Sender;
use crate::child_guard::poll_until;
use crate::client::CLIENT_TIMEOUT;
use crate::journal::producer::{By, Index, Promise};
use crate::journal::{A, B, GROUP, Side, TOPIC, add_second_broker};
use crate::producer::send_request;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Kind, Send};
use crate::wire::Record;
use crate::wire::request::SEND;
use crate::wire::response::{BUSY, OK};

impl Test {
    fn block_journal(&self) {
        self.broker.inject(&[SEND], Fault::Reject(BUSY));
        self.group.await_problem(A, A, "are not delivered");
    }

    /// The audit fails if the message arrives.
    #[track_caller]
    fn withdraw(&mut self, at: Side, by: By, index: Index) {
        assert_eq!(self.producer.cancel(at, by, index), "undecided");
        self.producer.messages[index].promise = Promise::Cancelled;
    }

    /// Returns the code of a send that cancels the message.
    fn send_cancel(&mut self, index: Index) -> i32 {
        let mut record = Record { topic: TOPIC.into(), body: vec![0].into(), ..Record::default() };
        record.set("TIMER_DEL_UNIQKEY", self.producer.messages[index].record.key());
        let request = send_request(GROUP, &Send::new(Kind::Single, &[]), &[record]);
        let client = self.producer.connect(A).unwrap();
        client.call(Sender::Publisher.sign(request), CLIENT_TIMEOUT).unwrap().code
    }

    /// The number of messages in the store of `at`.
    fn await_pending(&self, at: Side, count: u64) {
        self.group.await_journal(at, A, |it| it["role"] == "owner" && it["messages"] == count);
    }
}

#[test]
fn every_kind_of_cancel_withdraws_while_the_journal_is_not_writable() {
    let mut test = Test::timed_single();
    let near = [(); 3].map(|()| test.producer.send(A, Kind::Single, 60_000));
    let by_send = test.hold();
    let in_range = test.producer.send(A, Kind::Single, 2 * HOUR);
    test.hold();
    test.block_journal();
    let range = format!("timers?topic={TOPIC}&from=90m&to=3h");
    let preview = test.group.api(A, "DELETE", &range, "").json();
    let confirm = format!("{range}&confirm={}", preview["confirm"].as_str().unwrap());
    let kinds = [By::Id, By::UniqueKey, By::RecallHandle];
    for _attempt in 0..2 {
        kinds.into_iter().zip(near).for_each(|(by, index)| test.withdraw(A, by, index));
        assert_eq!(test.send_cancel(by_send), BUSY);
        let cancelled = test.group.api(A, "DELETE", &confirm, "").json();
        assert_eq!(cancelled["messages"][0]["outcome"], "undecided", "{cancelled}");
    }
    test.group.await_journal(A, A, |it| it["messages"] == 1);
    assert_eq!(test.group.api(A, "DELETE", &range, "").status, 503);

    test.broker.heal();
    test.group.await_recovery();
    for (by, index) in kinds.into_iter().zip(near).chain([(By::Id, in_range)]) {
        assert_eq!(test.producer.cancel(A, by, index), "never");
    }
    assert_eq!(test.send_cancel(by_send), OK);
    test.producer.messages[by_send].promise = Promise::Cancelled;
    test.replace_machine();
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 1);
    test.finish();
}

#[test]
fn an_unconfirmed_cancel_reaches_the_journal_after_a_crash() {
    let mut test = Test::timed_single();
    let [unanswered, rejected, _] = [(); 3].map(|()| test.hold());
    // The lease is still valid.
    test.broker.inject(&[SEND], Fault::DropRequest);
    test.withdraw(A, By::Id, unanswered);
    test.group.await_journal(A, A, |it| it["messages"] == 2);
    test.group.crash(A);
    test.broker.inject(&[SEND], Fault::Reject(BUSY));
    test.group.start(A);
    test.group.await_journal(A, A, |it| it["messages"] == 2);
    test.withdraw(A, By::Id, unanswered);
    test.withdraw(A, By::UniqueKey, rejected);
    test.group.await_journal(A, A, |it| it["messages"] == 1);
    test.group.crash(A);

    // Nobody repeats the cancels.
    test.broker.heal();
    test.start_owner();
    test.group.stop(A);
    test.start_owner();
    assert_eq!(test.group.logs().matches("resuming unconfirmed cancels").count(), 2);
    test.replace_machine();
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 1);
    assert_eq!([unanswered, rejected].map(|it| test.state(A, it)), ["cancelled"; 2]);
    test.finish();
}

#[test]
fn a_handback_applies_the_cancels_that_a_takeover_has_undone() {
    let mut test = Test::timed_single();
    // Without --peers, only the journal connects the proxies.
    test.group.flags(B).push("--standby-for=a".into());
    test.group.start(B);
    let [withdrawn, delivered] = [(); 2].map(|()| test.hold());
    test.group.await_journal(B, A, |it| it["copies"] == 2);
    test.block_journal();
    test.withdraw(A, By::Id, withdrawn);
    assert_eq!(test.producer.cancel(A, By::Id, delivered), "undecided");
    test.group.crash(A);
    test.broker.heal();
    test.await_pending(B, 2);
    test.deliver(B, delivered);

    test.start_owner();
    assert_eq!(test.producer.cancel(A, By::Id, delivered), "delivered");
    let is_cancelled = || (test.state(A, withdrawn) == "cancelled").then_some(());
    poll_until(TIMEOUT, || "the cancel".into(), is_cancelled);
    assert_eq!(test.producer.cancel(A, By::UniqueKey, withdrawn), "never");
    test.group.await_journal(B, A, |it| it["role"] == "standby" && it["copies"] == 0);
    test.finish();
}

#[test]
fn a_range_cancel_is_incomplete_while_an_earlier_cancel_is_unconfirmed() {
    let mut test = Test::timed();
    let _other = add_second_broker(&test.broker);
    test.start_owner();
    test.await_messages(A, "broker-b", 0);
    // The producer knows only broker-a, so an import provides the message for the other.
    let first = test.hold();
    let mut line = test.group.api(A, "GET", "export", "").json();
    line["broker"] = "broker-b".into();
    line["id"] = "4000000000000100".into();
    line["acceptedMs"] = 1.into();
    line["marks"] = "".into();
    let line = line.to_string().replace(test.producer.messages[first].record.key(), "another");
    let imported = test.group.api(A, "POST", "import?again=true", &line);
    assert!(imported.body.starts_with("held"), "{imported:?}");
    test.broker.inject(&[SEND], Fault::Reject(BUSY));
    test.await_problem(A, "broker-a", "are not delivered");
    test.withdraw(A, By::Id, first);

    let range = format!("timers?topic={TOPIC}&to=3h");
    let preview = test.group.api(A, "DELETE", &range, "").json();
    assert_eq!(preview["count"], 1, "{preview}");
    let confirm = format!("{range}&confirm={}", preview["confirm"].as_str().unwrap());
    let cancelled = test.group.api(A, "DELETE", &confirm, "").json();
    assert!(cancelled["messages"].to_string().contains("never"), "{cancelled}");
    assert_eq!(cancelled["complete"], false, "{cancelled}");
}
