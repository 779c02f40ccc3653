//! A claim waits for the brokers that may know better, and for no others.

use std::process::Command;

use super::{JOURNAL_A, Test};
use crate::backend::Backend;
use crate::journal::producer::By;
use crate::journal::{A, B, copy_dir};
use crate::model::Model;
use crate::scenario::{Fault, Setup};
use crate::wire::request::CONFIG;
use crate::wire::response::BUSY;

const WAITING: &str = "waiting for the journal on broker-b";

fn broken_broker() -> Model {
    let broker = Model::start(Setup::default());
    broker.inject(&[CONFIG], Fault::Reject(BUSY));
    broker
}

/// The name `broker-a` moves to `broker-b`, which then breaks. Returns that broker, and a test with
/// an empty directory whose `broker-a` is `replacement`.
fn after_a_move(mut test: Test, replacement: Model) -> (Test, Model) {
    test.group.lose(A);
    let moved = std::mem::replace(&mut test.broker, replacement);
    moved.inject(&[CONFIG], Fault::Reject(BUSY));
    test.broker.add_broker(&moved);
    test.group.members[A].settings.upstream = test.broker.namesrv();
    test.group.start(A);
    (test, moved)
}

#[test]
fn an_outdated_copy_waits_for_the_broker_that_has_recorded_the_move() {
    let mut test = Test::single();
    let cancelled = test.hold();
    let original = Model::start(Setup::default());
    original.create_topic(JOURNAL_A);
    for entry in test.broker.read_topic(JOURNAL_A) {
        original.append(JOURNAL_A, |_| entry.body.to_vec());
    }
    test.rename_and_await("broker-b");
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.end_former_queue(A, "broker-b");

    let (test, moved) = after_a_move(test, original);
    let queue = test.await_problem(A, "broker-a", WAITING);
    assert!(queue["problems"].to_string().contains("journal --force-takeover a"), "{queue}");
    moved.heal();
    test.await_problem(A, "broker-a", "outdated: it was continued on broker-b");
    assert_eq!(test.pending(A), 0);
}

#[test]
fn a_reused_name_waits_for_the_broker_that_had_it() {
    let mut test = Test::single();
    test.hold();
    test.rename_and_await("broker-b");
    test.await_messages(A, "broker-a", 1);

    let (test, moved) = after_a_move(test, Model::start(Setup::default()));
    test.await_problem(A, "broker-a", WAITING);
    moved.heal();
    test.await_problem(A, "broker-a", "broker-b had the name broker-a, and still has this queue");
}

#[test]
fn a_reused_name_waits_for_a_recorded_broker_without_a_master() {
    let mut test = Test::single();
    let other = Model::start(Setup::default());
    test.broker.add_broker(&other);
    test.hold();
    test.rename_and_await("broker-c");
    test.await_messages(A, "broker-a", 1);
    test.await_messages(A, "broker-b", 0);
    // An owner's first entry has the overrides.
    test.group.stop(A);
    test.group.start(A);
    test.await_messages(A, "broker-b", 0);
    test.group.lose(A);
    test.broker.replace_broker();
    test.rename("broker-a");
    test.group.start(A);
    test.await_problem(A, "broker-a", "broker-c had the name broker-a, and may still have");
    test.force_takeover();
    test.await_messages(A, "broker-a", 0);
}

#[test]
fn a_forced_takeover_does_not_wait_for_a_broken_broker() {
    let mut test = Test::single();
    test.hold();
    test.group.lose(A);
    let other = broken_broker();
    test.broker.add_broker(&other);
    test.group.start(A);
    test.await_problem(A, "broker-a", WAITING);
    test.force_takeover();
    test.await_messages(A, "broker-a", 1);
}

#[test]
fn a_broken_broker_that_never_had_the_journal_blocks_nothing() {
    let mut test = Test::new(Setup::default());
    let other = broken_broker();
    test.broker.add_broker_without_topics(&other);
    test.start_owner();
    test.hold();
    test.replace_machine();
    test.await_messages(A, "broker-a", 1);
}

#[test]
fn a_standby_that_has_seen_the_owner_does_not_wait_for_a_broken_broker() {
    let mut test = Test::pair();
    let other = broken_broker();
    test.broker.add_broker(&other);
    test.await_problem(B, "broker-b", "injected fault");
    test.hold();
    test.await_queue(B, "broker-a", |it| it["copies"] == 1);
    test.group.lose(A);
    test.await_messages(B, "broker-a", 1);
    // Neither does the handback.
    test.group.start(A);
    test.await_messages(A, "broker-a", 1);
}

/// A name server that has restarted while a master is down knows only the slave, and no topics.
#[test]
fn a_slave_without_topics_does_not_show_that_its_master_lacks_the_journal() {
    let mut test = Test::single();
    test.hold();
    test.group.lose(A);
    let slave = Model::start(Setup::default());
    test.broker.add_slave(&slave);
    test.group.start(A);
    test.await_problem(A, "broker-a", WAITING);
    test.force_takeover();
    test.await_messages(A, "broker-a", 1);
}

#[test]
fn after_a_restart_a_broken_broker_does_not_make_other_cancels_incomplete() {
    let mut test = Test::new(Setup::default());
    let other = Model::start(Setup::default());
    test.broker.add_broker(&other);
    test.start_owner();
    test.await_messages(A, "broker-b", 0);
    let held = test.hold();
    test.group.stop(A);
    other.inject(&[CONFIG], Fault::Reject(BUSY));
    test.group.start(A);
    assert_eq!(test.producer.cancel(A, By::RecallHandle, held), "never");

    // The directory may still be an older copy.
    let unknown = test.group.api(A, "DELETE", "timers/unknown", "");
    assert!(unknown.status == 503 && unknown.body.contains("unreachable"), "{unknown:?}");
    assert_eq!(test.group.api(A, "POST", "timers/cancel", "unknown").body, "undecided unknown\n");
}

#[test]
fn an_older_copy_is_recognized_although_only_the_broken_broker_got_later_messages() {
    let mut test = Test::new(Setup::default());
    let other = Model::start(Setup::default());
    test.broker.add_broker(&other);
    test.start_owner();
    test.await_messages(A, "broker-b", 0);
    test.group.stop(A);
    let copy = tempfile::tempdir().unwrap();
    copy_dir(&test.group.data_dir(A), &copy.path().join("data"));
    test.start_owner();
    test.hold();
    test.group.stop(A);

    std::fs::remove_dir_all(test.group.data_dir(A)).unwrap();
    copy_dir(&copy.path().join("data"), &test.group.data_dir(A));
    test.broker.inject(&[CONFIG], Fault::Reject(BUSY));
    // The second start must remember what the first has found.
    for _ in 0..2 {
        test.group.start(A);
        test.await_problem(A, "broker-a", "configuration");
        test.await_messages(A, "broker-b", 0);
        let listed = test.group.api(A, "GET", "timers?topic=Orders", "");
        assert_eq!(listed.json()["unanswered"][0], "journal a (being recovered)", "{listed:?}");
        let admin = test.group.members[A].endpoint.admin.to_string();
        let mut export = Command::new(env!("CARGO_BIN_EXE_rocketmq-timer-proxy"));
        let export = export.args(["export", "--admin", &admin]).output().unwrap();
        let trailer = String::from_utf8_lossy(&export.stdout);
        assert!(export.status.code() == Some(1) && trailer.contains("false"), "{export:?}");
        test.group.stop(A);
    }
}
