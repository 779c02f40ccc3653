//! What a cancel by name reports, also when it is repeated.

use std::fs;

use super::sender::named;
use super::{NAME, Test, assert_response};
use crate::accounts::{Account, acl_file};
use crate::child_guard::poll_until;
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, Setup};
use crate::wire::Packet;
use crate::wire::request::ALL_SENDS;
use crate::wire::response::{BUSY, NOT_CANCELLED};

impl Test {
    fn cancel_name(&mut self, at: Side, name: &str) -> Packet {
        self.send(at, &named(name, "cancel", 0))
    }
}

#[test]
fn no_repetition_of_a_cancel_succeeds_while_a_frozen_broker_has_the_message() {
    let mut test = Test::new(Setup { broker_acl: true, ..Setup::default() });
    let dir = test.group.members[A].settings.dir.clone();
    fs::write(dir.join("plain_acl.yml"), acl_file()).unwrap();
    test.group.flags(A).extend(["--acl=file".to_owned(), format!("--acl-dir={}", dir.display())]);
    test.group.use_account(A, Account::Proxy);
    test.start(A);
    test.apply(A, "replace");
    test.broker.inject(ALL_SENDS, Fault::DropRequest);
    test.accept(A, &named(NAME, "replace", 0));
    let is_in_flight = || (!test.broker.fault_hits().is_empty()).then_some(());
    poll_until(TIMEOUT, || "an attempt".into(), is_in_flight);
    assert_response(&test.cancel_name(A, NAME), BUSY, "undecided");

    // The withdrawal of that cancel takes effect when the attempt fails.
    test.broker.close_stalled_connections();
    test.await_nothing_pending();
    assert_response(&test.cancel_name(A, NAME), NOT_CANCELLED, "may still arrive");
    test.broker.heal();
    test.group.crash(A);
    test.start(A);
    assert_response(&test.cancel_name(A, NAME), NOT_CANCELLED, "may still arrive");

    test.apply(A, "replace");
    for _attempt in 0..2 {
        test.apply(A, "cancel");
    }
}

#[test]
fn a_standby_knows_that_a_cancelled_message_may_arrive() {
    let mut test = Test::timed_pair();
    test.expect_exit(A, &["pause", TOPIC], 0);
    test.accept(A, &named(NAME, "replace", 0));
    test.group.lose(A);
    test.group.await_owner(B, A);
    assert_response(&test.cancel_name(B, NAME), NOT_CANCELLED, "too late");

    test.start(A);
    test.group.await_recovery();
    test.group.lose(B);
    test.group.await_owner(A, B);
    assert_response(&test.cancel_name(A, NAME), NOT_CANCELLED, "may still arrive");
}
