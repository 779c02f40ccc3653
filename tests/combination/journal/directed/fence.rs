//! Requests that their callers have given up have no effect after a takeover.

use std::io::Write;
use std::net::TcpStream;

use rustix::process::Signal;
use serde_json::Value;

use super::{JOURNAL_A, Test};
use crate::accounts::Sender;
use crate::child_guard::poll_until;
use crate::client::{Client, Transactions};
use crate::journal::producer::{Index, Promise};
use crate::journal::{A, B, GROUP, Side, TOPIC};
use crate::producer::send_request;
use crate::runner::TIMEOUT;
use crate::scenario::{Kind, Send};
use crate::wire::response::OK;
use crate::wire::{Packet, Record};

impl Test {
    /// The request of the attempt that preceded a message.
    pub(super) fn first_attempt(&self, retry: Index, change: impl FnOnce(&mut Record)) -> Packet {
        let mut record = self.producer.messages[retry].record.clone();
        record.born_ms -= 3_000;
        change(&mut record);
        Sender::Publisher.sign(send_request(GROUP, &Send::new(Kind::Single, &[]), &[record]))
    }

    /// Writes it to `a`, without waiting for a response.
    fn write_first_attempt(&mut self, retry: Index) {
        let request = self.first_attempt(retry, |_| {});
        self.producer.connect(A).unwrap().write(&request);
    }

    pub(super) fn connect_to_a(&self) -> Client {
        let address = self.group.members[A].endpoint.broker_address(TOPIC, None).unwrap();
        Client::producer(&address, GROUP, Transactions::default()).unwrap()
    }

    /// `a` returns on an empty disk, and `b` keeps its queue because the base has expired.
    pub(super) fn return_without_handback(&mut self) {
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

    pub(super) fn expect_complete_cancel(&self, index: Index) {
        let response = self.cancel_at_b(index);
        assert_eq!(response["complete"], true, "{response}");
        assert_eq!(response["messages"][0]["outcome"], "never", "{response}");
    }

    pub(super) fn has_set_aside(&self, side: Side) -> bool {
        let dir = self.group.data_dir(side).join("journal/set-aside");
        std::fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some())
    }

    /// Repeats the request if a peer misses its short timeout on a busy machine.
    fn pending_in_group(&self, at: Side) -> Value {
        let status = || self.group.api(at, "GET", "status", "").json();
        let is_complete = |it: &Value| it["unanswered"].is_null();
        let complete = || Some(status()).filter(is_complete);
        poll_until(TIMEOUT, || status().to_string(), complete)["pending"].take()
    }

    /// Freezes `a` while a producer is connected.
    fn freeze(&mut self) {
        self.hold();
        // So that b knows whose journal it takes over.
        assert_eq!(self.pending_in_group(B), 1);
        self.group.process(A).signal(Signal::STOP);
    }
}

#[test]
fn a_frozen_proxy_discards_the_sends_in_its_sockets() {
    let mut test = Test::pair_with_short_timeouts();
    let address = test.group.members[A].endpoint.broker_address(TOPIC, None).unwrap();
    test.freeze();
    let [cancelled, kept, queued] = [(); 3].map(|()| test.send(B, OK));
    test.write_first_attempt(cancelled);
    test.write_first_attempt(kept);
    // It waits in the listen queue.
    let late_client = Client::connect(&address, Transactions::default()).unwrap();
    late_client.write(&test.first_attempt(queued, |_| {}));
    test.group.await_owner(B, A);
    test.expect_complete_cancel(cancelled);
    test.producer.messages[cancelled].promise = Promise::Cancelled;

    test.group.process(A).signal(Signal::CONT);
    test.group.await_recovery();
    assert_eq!(test.pending_in_group(A), 3);
    assert!(!test.has_set_aside(A));
    test.producer.disconnect();
    test.finish();
}

/// Writes a cancel of the key that all messages have.
fn write_cancel(test: &Test) -> TcpStream {
    let mut connection = TcpStream::connect(&test.group.members[A].endpoint.admin).unwrap();
    let path = format!("/api/v1/timers?topic={TOPIC}&key={GROUP}");
    let request = format!("DELETE {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    connection.write_all(request.as_bytes()).unwrap();
    connection
}

#[test]
fn an_abandoned_cancel_does_not_reach_a_later_message() {
    let mut test = Test::pair_with_short_timeouts();
    test.freeze();
    let _still_open = write_cancel(&test);
    test.group.await_owner(B, A);
    test.expect_complete_cancel(0);
    test.producer.messages[0].promise = Promise::Cancelled;
    let later = test.send(B, OK);

    test.group.process(A).signal(Signal::CONT);
    test.group.await_recovery();
    assert_eq!(test.state(A, later), "pending");
    test.producer.disconnect();
    test.finish();
}

#[test]
fn no_change_starts_for_a_caller_that_has_hung_up() {
    let mut test = Test::single();
    test.hold();
    test.group.process(A).freeze();
    (0..20).for_each(|_| drop(write_cancel(&test)));
    test.group.process(A).signal(Signal::CONT);
    let later = test.hold();
    test.deliver(A, later);
    assert_eq!(test.state(A, 0), "pending");
}

#[test]
fn a_proxy_is_not_ready_while_its_standby_has_the_only_copies() {
    let mut test = Test::timed_pair();
    test.return_without_handback();
    assert!(test.group.waits_for_journal(A));
}
