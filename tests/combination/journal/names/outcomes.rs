//! What a cancel by name reports, also when it is repeated.

use std::fs;

use super::sender::named;
use super::{NAME, Test, assert_response};
use crate::accounts::{Account, acl_file};
use crate::child_guard::poll_until;
use crate::journal::{A, B, Side, TOPIC};
use crate::releases;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Kind, Setup};
use crate::wire::Packet;
use crate::wire::request::ALL_SENDS;
use crate::wire::response::{BUSY, NOT_CANCELLED, OK};

pub(super) const CANCELLED: &str = "-101";
pub(super) const DELIVERED: &str = "-102";
pub(super) const UNKNOWN: &str = "-103";

impl Test {
    fn cancel_name(&mut self, at: Side, name: &str) -> Packet {
        self.send(at, &named(name, "cancel", 0))
    }

    /// Cancels the name, and requires code 0.
    #[track_caller]
    pub(super) fn outcome(&mut self, at: Side, name: &str) -> String {
        self.accept(at, &named(name, "cancel", 0)).get("queueOffset").to_owned()
    }

    fn deliver_name(&mut self, at: Side, name: &str) {
        let message = named(name, "replace", 0);
        self.accept(at, &message);
        self.await_state(at, &message, "delivered");
    }

    /// Holds "early" and delivers "late".
    fn hold_early_and_deliver_late(&mut self, at: Side) {
        self.accept(at, &named("early", "replace", HOUR));
        self.deliver_name(at, "late");
    }

    #[track_caller]
    fn assert_outcomes(&mut self, at: Side) {
        for (name, expected) in [("early", CANCELLED), ("late", DELIVERED), ("other", UNKNOWN)] {
            assert_eq!(self.outcome(at, name), expected, "{name} at {at}");
        }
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
        assert_eq!(test.outcome(A, NAME), CANCELLED);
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

#[test]
fn every_proxy_repeats_the_outcome_after_a_crash_and_after_the_loss_of_a_disk() {
    let mut test = Test::timed_pair();
    test.hold_early_and_deliver_late(A);
    for at in [B, A, B] {
        test.assert_outcomes(at);
    }
    test.group.crash(A);
    test.start(A);
    test.group.await_recovery();
    test.assert_outcomes(A);

    test.group.lose(A);
    test.group.await_owner(B, A);
    // The standby loads the cancel records in the background.
    let has_loaded = || (test.outcome(B, "late") != UNKNOWN).then_some(());
    poll_until(TIMEOUT, || "an outcome".into(), has_loaded);
    test.assert_outcomes(B);
}

#[test]
fn the_outcome_is_that_of_the_last_message_and_needs_no_history() {
    let mut test = Test::new(Setup::default());
    for side in [A, B] {
        test.group.flags(side).push("--history=0s".into());
    }
    test.start_peers();
    test.apply(A, "replace");
    assert_eq!(test.outcome(B, NAME), CANCELLED);
    test.accept(B, &named(NAME, "replace", 0));
    test.await_nothing_pending();
    assert_eq!([A, B].map(|at| test.outcome(at, NAME)), [DELIVERED; 2]);

    let path = format!("timers/{}", test.accept(A, &named(NAME, "keep", HOUR)).get("msgId"));
    assert_eq!(test.group.api(B, "DELETE", &path, "").status, 200);
    assert_eq!([A, B].map(|at| test.outcome(at, NAME)), [CANCELLED; 2]);
}

#[test]
fn a_batch_is_cancelled_only_if_each_of_its_cancels_is() {
    let mut test = Test::single(&[]);
    test.hold_early_and_deliver_late(A);
    for (members, expected) in [
        (&[("early", "cancel"), ("new", "replace")][..], CANCELLED),
        (&[("early", "cancel"), ("new", "cancel")], CANCELLED),
        (&[("early", "cancel"), ("other", "cancel")], UNKNOWN),
        (&[("early", "cancel"), ("late", "cancel"), ("other", "cancel")], DELIVERED),
        (&[("late", "cancel"), ("late", "replace")], UNKNOWN),
        (&[("late", "replace"), ("new", "keep")], "0"),
    ] {
        let batch = Vec::from_iter(members.iter().map(|(name, mode)| named(name, mode, HOUR)));
        let response = test.sender.send(A, Kind::Batch, &batch);
        assert_eq!((response.code, response.get("queueOffset")), (OK, expected), "{members:?}");
    }
}

#[test]
fn send_prints_the_outcome() {
    let mut test = Test::single(&[]);
    test.hold_early_and_deliver_late(A);
    for (name, outcome) in [
        ("early", "cancelled"),
        ("early", "cancelled"),
        ("late", "already delivered"),
        ("other", "unknown"),
    ] {
        let cancel = ["send", "--topic", TOPIC, "--name", name, "--mode", "cancel"];
        let printed = test.expect_exit(A, &cancel, 0);
        assert!(printed.contains(&format!("; outcome: {outcome}")), "{printed}");
    }
}

#[test]
fn a_peer_of_the_last_release_causes_no_wrong_outcome() {
    let mut test = Test::with_journals(Setup::default());
    let current =
        std::mem::replace(&mut test.group.members[B].settings.binary, releases::last_binary());
    test.group.start_pair();
    test.apply(A, "replace");
    assert_eq!(test.outcome(A, NAME), CANCELLED);
    test.deliver_name(B, NAME);
    assert_eq!([A, B].map(|at| test.outcome(at, NAME)), [UNKNOWN, "0"]);

    test.group.stop(B);
    test.group.members[B].settings.binary = current;
    test.start(B);
    test.group.await_recovery();
    assert_eq!([A, B].map(|at| test.outcome(at, NAME)), [UNKNOWN; 2]);
}
