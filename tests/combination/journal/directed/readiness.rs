//! A new directory is not ready while a peer may have the only copy of a message.

use rustix::process::Signal;

use super::roster::await_entry;
use super::{JOURNAL_A, Test};
use crate::backend::Backend;
use crate::journal::{A, B, NAMES, Side, TOPIC, journal_topic};
use crate::model::Model;
use crate::releases;
use crate::scenario::Setup;
use crate::wire::response::OK;

const SILENT_PEER: &str = "does not respond";

impl Test {
    fn lose_store_of_broker(&self) {
        for topic in [A, B].map(journal_topic) {
            self.broker.truncate(&topic, 0);
        }
    }

    fn overrule_wait(&self, at: Side, of: Side) {
        let path = format!("journal/takeover?name={}", NAMES[of]);
        let response = self.group.api(at, "POST", &path, "");
        assert_eq!(response.status, 200, "{response:?}");
    }

    /// Leaves `a` with a message on `broker-a`, and `b` without its disk. The name server that
    /// both use after their next start does not list that broker.
    fn lose_standby_and_first_broker(&mut self) -> Model {
        self.group.configure_pair();
        let other = self.start_with_two_brokers();
        self.group.start(B);
        self.hold();
        await_entry(&other, JOURNAL_A, r#""b":{"broker-a""#);
        self.group.lose(B);
        other.rename_broker("broker-b");
        for side in [A, B] {
            self.group.members[side].settings.upstream = other.namesrv();
        }
        other
    }
}

#[test]
fn a_new_standby_waits_for_a_frozen_owner_whose_broker_has_lost_its_store() {
    let mut test = Test::timed();
    test.group.start_pair();
    let message = test.hold();
    test.group.lose(B);
    test.group.process(A).signal(Signal::STOP);
    test.lose_store_of_broker();
    test.group.start(B);
    test.group.await_owner(B, B);
    test.group.await_problem(B, A, SILENT_PEER);
    assert!(test.group.waits_for_journal(B));

    test.group.process(A).signal(Signal::CONT);
    test.group.await_recovery();
    assert!(!test.group.waits_for_journal(B));
    assert_eq!(test.group.journal(B, A)["copies"], 1);
    test.group.lose(A);
    test.group.await_owner(B, A);
    test.deliver(B, message);
}

#[test]
fn the_first_proxy_of_an_installation_is_ready_before_its_peer_starts() {
    let mut test = Test::new(Setup::default());
    test.group.configure_pair();
    test.start_owner();
    assert!(!test.group.waits_for_journal(A));
    test.send(A, OK);
}

#[test]
fn with_wait_for_peers_a_stopped_peer_delays_readiness_until_that_is_overruled() {
    let mut test = Test::timed();
    for side in [A, B] {
        test.group.flags(side).push("--wait-for-peers".into());
    }
    test.group.start_pair();
    test.group.await_recovery();
    test.hold();
    test.group.lose(B);
    test.group.crash(A);
    test.lose_store_of_broker();
    test.group.start(B);
    test.group.await_owner(B, B);
    test.group.await_problem(B, A, SILENT_PEER);
    assert!(test.group.waits_for_journal(B));

    test.overrule_wait(B, A);
    test.group.process(B).settle();
    assert!(!test.group.waits_for_journal(B));
}

#[test]
fn a_new_standby_waits_for_a_broker_without_a_master_while_its_peer_has_messages_for_it() {
    let mut test = Test::timed();
    let _other = test.lose_standby_and_first_broker();
    for _ in 0..2 {
        test.group.start(B);
        test.await_status(B, "cannot copy while the broker has no master");
        assert!(test.group.waits_for_journal(B));
        test.group.crash(B);
    }
    test.group.members[B].settings.upstream = test.broker.namesrv();
    test.group.start(B);
    test.group.await_recovery();
    assert!(!test.group.waits_for_journal(B));
    assert_eq!(test.group.journal(B, A)["copies"], 1);
}

#[test]
fn the_printed_takeovers_end_the_wait_for_a_broker_without_a_master() {
    let start = "journal --force-takeover";
    let mut test = Test::timed();
    let _other = test.lose_standby_and_first_broker();
    test.group.await_owner(A, B);
    test.group.start(B);
    for journal in [A, B] {
        let queue =
            test.group.await_problem(B, journal, "cannot copy while the broker has no master");
        let problems = queue["problems"].to_string();
        test.run_command(B, problems.split('`').find(|it| it.starts_with(start)).unwrap());
    }
    test.group.process(B).settle();
    assert!(!test.group.waits_for_journal(B));
    assert_eq!(test.group.journal(A, A)["messages"], 1);
    assert_eq!(test.deliveries(0), 0);
}

#[test]
fn two_new_directories_do_not_wait_for_a_broker_without_a_master() {
    let mut test = Test::timed();
    let _other = test.lose_standby_and_first_broker();
    test.group.lose(A);
    test.group.start_both();
    for side in [A, B] {
        assert!(!test.group.waits_for_journal(side));
    }
}

#[test]
fn a_new_directory_waits_while_its_peer_has_set_its_lost_messages_aside() {
    let mut test = Test::timed();
    test.group.start_pair();
    let message = test.send(B, OK);
    test.group.await_journal(A, B, |it| it["copies"] == 1);
    test.group.lose(B);
    test.lose_store_of_broker();
    test.group.await_journal(A, B, |it| it["unrecovered"] == true);
    test.group.start(B);
    test.group.await_problem(B, B, "a peer has the messages in journal/set-aside/");
    // `a` still reports the role that it had before the loss. Only `b` shows its new claim.
    test.group.await_journal(B, A, |it| !it["owner"].is_null());
    test.group.await_owner(A, A);
    test.group.settle();
    assert!(test.group.waits_for_journal(B));

    test.group.crash(A);
    // Either shows that `b` has missed its peer for longer than a survey takes.
    test.group.await_journal(B, A, |it| it["role"] == "owner" || it["unrecovered"] == true);
    assert!(test.group.waits_for_journal(B));
    test.group.start(A);
    test.group.await_owner(A, A);
    test.group.settle();

    test.restore_set_aside(A, message);
    test.run_remedy(B, "journal --acknowledge-loss b");
    test.group.await_recovery();
    assert!(!test.group.waits_for_journal(B));
    test.deliver(A, message);
}

fn pair_with_paused_backfill() -> Test {
    with_paused_backfill(Test::timed())
}

fn with_paused_backfill(mut test: Test) -> Test {
    test.group.has_small_segments = false;
    let flags = std::mem::take(test.group.flags(A));
    test.group.start(A);
    test.producer.body = Some(vec![7; 400_000]);
    for _ in 0..4 {
        test.hold();
    }
    test.group.stop(A);
    *test.group.flags(A) = flags;
    test.broker.configure(|it| it.disk_usage = 0.87);
    test.group.configure_pair();
    // A standby that finds the queue empty has no backfill to wait for.
    test.group.start(A);
    test.group.start(B);
    test.group.settle();
    test.group.await_problem(B, A, "has not written all of its earlier messages");
    assert!(test.group.waits_for_journal(B));
    test
}

#[test]
fn the_printed_command_ends_the_wait_for_the_backfill_of_a_lost_disk() {
    let mut test = pair_with_paused_backfill();
    test.group.lose(A);
    test.group.await_owner(B, A);
    test.run_remedy(B, "journal --force-takeover a");
    test.group.process(B).settle();
    assert!(!test.group.waits_for_journal(B));
    assert!((0..4).all(|it| test.deliveries(it) == 0));
}

#[track_caller]
fn assert_cancel_at_b(test: &Test, status: u16) {
    test.group.await_owner(B, A);
    let path = format!("timers?topic={TOPIC}&key={}", test.producer.messages[0].record.key());
    let response = test.group.api(B, "DELETE", &path, "");
    assert_eq!(response.status, status, "{response:?}");
    assert_eq!(response.json()["complete"] == true, status == 200, "{response:?}");
}

#[test]
fn removing_a_lost_proxy_ends_the_wait_for_its_backfill() {
    let mut test = pair_with_paused_backfill();
    test.group.lose(A);
    test.group.await_owner(B, A);
    assert!(test.group.waits_for_journal(B));
    assert_eq!(test.group.api(B, "DELETE", "peers?address=a", "").status, 200);
    test.group.process(B).settle();
    assert!(!test.group.waits_for_journal(B));
}

#[test]
fn an_upgraded_standby_waits_only_for_an_unfinished_backfill() {
    for (is_finished, status) in [(false, 503), (true, 200)] {
        let mut test = Test::timed();
        let current = test.group.members[B].settings.binary.clone();
        for member in &mut test.group.members {
            member.settings.binary = releases::last_binary();
        }
        let mut test = with_paused_backfill(test);
        test.group.stop(A);
        test.group.await_owner(B, A);
        if is_finished {
            test.broker.configure(|it| it.disk_usage = 0.5);
            test.group.start(A);
            test.group.await_recovery();
            assert!(!test.group.waits_for_journal(B));
            test.group.await_journal(B, A, |it| it["copies"] == 4);
            test.group.crash(A);
            test.group.await_owner(B, A);
        }
        test.group.stop(B);
        test.group.members[B].settings.binary = current;
        test.group.start(B);
        assert_cancel_at_b(&test, status);
    }
}
