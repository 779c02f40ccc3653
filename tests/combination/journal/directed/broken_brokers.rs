//! A broken broker affects only its own messages.

use std::process::Command;

use rustix::process::Signal;

use super::Test;
use crate::child_guard::poll_until;
use crate::journal::producer::By;
use crate::journal::{A, B, copy_dir};
use crate::model::Model;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, Setup};
use crate::wire::request::{CONFIG, PULL, SEND};
use crate::wire::response::BUSY;

fn broken_broker() -> Model {
    let broker = Model::start(Setup::default());
    broker.inject(&[CONFIG], Fault::Reject(BUSY));
    broker
}

#[test]
fn a_replacement_does_not_wait_for_a_broken_broker() {
    let mut test = Test::timed_single();
    test.hold();
    test.group.lose(A);
    let other = broken_broker();
    test.broker.add_broker(&other);
    test.group.start(A);
    test.await_messages(A, "broker-a", 1);
}

#[test]
fn a_broken_broker_that_never_had_the_journal_blocks_nothing() {
    let mut test = Test::timed();
    let other = broken_broker();
    test.broker.add_broker_without_topics(&other);
    test.start_owner();
    test.hold();
    test.replace_machine();
    test.await_messages(A, "broker-a", 1);
}

#[test]
fn a_standby_that_has_seen_the_owner_does_not_wait_for_a_broken_broker() {
    let mut test = Test::timed_pair();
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
fn a_replacement_does_not_wait_for_a_lost_master() {
    let mut test = Test::timed_single();
    test.hold();
    test.group.lose(A);
    let slave = Model::start(Setup::default());
    test.broker.add_slave(&slave);
    test.group.start(A);
    test.await_messages(A, "broker-a", 1);
}

#[test]
fn after_a_restart_a_broken_broker_does_not_make_other_cancels_incomplete() {
    let mut test = Test::timed();
    let other = Model::start(Setup::default());
    test.broker.add_broker(&other);
    test.start_owner();
    test.await_messages(A, "broker-b", 0);
    let held = test.hold();
    test.group.stop(A);
    other.inject(&[CONFIG], Fault::Reject(BUSY));
    test.group.start(A);
    assert_eq!(test.producer.cancel(A, By::RecallHandle, held), "never");
    assert_eq!(test.group.api(A, "DELETE", "timers/unknown", "").status, 404);
    assert_eq!(test.group.api(A, "POST", "timers/cancel", "unknown").body, "unknown unknown\n");
}

/// Also returns `broker-b`, which stays healthy.
fn pair_with_two_brokers() -> (Test, Model) {
    start_on_two_brokers(Test::timed())
}

fn start_on_two_brokers(mut test: Test) -> (Test, Model) {
    test.group.has_small_segments = false;
    let other = Model::start(Setup::default());
    test.broker.add_broker(&other);
    test.group.start_pair();
    (test, other)
}

#[test]
fn a_returning_proxy_resumes_no_queue_while_a_standby_responds_for_it() {
    // The frozen standby's lease must outlast the start.
    let (mut test, _other) = start_on_two_brokers(Test::new(Setup::default()));
    test.broker.inject(&[CONFIG, PULL, SEND], Fault::Reject(BUSY));
    test.group.stop(A);
    test.await_not_found(B);
    test.group.process(B).signal(Signal::STOP);
    test.broker.heal();
    test.group.start_unsettled(A);
    test.await_queue(A, "broker-b", |it| it["role"] == "removing");
    // A resume follows the first read that reaches the end of the queue.
    test.broker.inject(&[PULL], Fault::Slow(0));
    let earlier = test.broker.fault_hits().len();
    let has_read_often = || (test.broker.fault_hits().len() >= earlier + 20).then_some(());
    poll_until(TIMEOUT, || "reads of the queue".into(), has_read_often);
    let queues = test.queues(A);
    assert!(queues.iter().all(|it| it["role"] != "owner"), "{queues:?}");

    test.group.process(B).signal(Signal::CONT);
    test.await_queue(A, "broker-a", |it| it["role"] == "owner");
    let queues = test.queues(A);
    assert!(queues.iter().all(|it| it["role"] == "owner" || it["role"] == "loading"), "{queues:?}");
}

#[test]
fn an_outage_during_a_takeover_affects_only_the_messages_of_that_broker() {
    let (mut test, _other) = pair_with_two_brokers();
    // The load leaves all but its first page in the copies.
    let held: Vec<_> = (0..600).map(|_| test.hold()).collect();
    test.group.stop(A);
    test.await_queue(B, "broker-a", |it| it["role"] == "owner");
    test.broker.inject(&[CONFIG, PULL, SEND], Fault::Reject(BUSY));
    test.await_problem(B, "broker-a", "injected fault");
    test.await_not_found(B);
    assert_eq!(test.producer.cancel(B, By::Id, held[599]), "undecided");
    test.group.start(A);
    test.await_messages(A, "broker-b", 0);
    test.await_not_found(A);
}

#[test]
fn a_frozen_broker_blocks_a_standby_only_until_its_lease_runs_out() {
    let (mut test, _other) = pair_with_two_brokers();
    test.hold();
    test.group.stop(A);
    test.await_messages(B, "broker-a", 1);
    test.broker.inject(&[SEND], Fault::DropRequest);
    test.await_not_found(B);
    let queues = test.queues(B);
    assert!(queues.iter().all(|it| it["role"] == "owner"), "an append has timed out: {queues:?}");
    test.broker.close_stalled_connections();
}

#[test]
fn a_broker_that_fails_between_a_release_and_the_claim_affects_only_its_messages() {
    let (mut test, _other) = pair_with_two_brokers();
    let held = test.hold();
    test.await_queue(B, "broker-a", |it| it["copies"] == 1);
    // The stopping owner only appends, so the broker looks healthy to it.
    test.broker.inject(&[PULL], Fault::Reject(BUSY));
    test.group.stop(A);
    test.await_not_found(B);
    assert_eq!(test.producer.cancel(B, By::Id, held), "undecided");
}

#[test]
fn a_standby_that_restarts_with_an_unreachable_queue_leaves_requests_decided() {
    let (mut test, _other) = pair_with_two_brokers();
    test.hold();
    test.group.stop(A);
    test.await_messages(B, "broker-a", 1);
    test.broker.inject(&[CONFIG, PULL, SEND], Fault::Reject(BUSY));
    test.group.start(A);
    test.await_messages(A, "broker-b", 0);
    test.group.stop(B);
    test.group.start(B);
    test.await_problem(B, "broker-a", "injected fault");
    [A, B].into_iter().for_each(|side| test.await_not_found(side));
}

#[test]
fn a_restart_during_an_outage_affects_only_the_messages_of_that_broker() {
    let (mut test, _other) = pair_with_two_brokers();
    // The large messages keep the first one out of the list of last holds.
    let copied = test.hold();
    test.producer.body = Some(vec![7; 3_000_000]);
    let _large = [(); 3].map(|()| test.hold());
    test.producer.body = None;
    test.await_queue(B, "broker-a", |it| it["copies"] == 4);
    test.broker.inject(&[PULL], Fault::Reject(BUSY));
    test.await_problem(B, "broker-a", "injected fault");
    let [unread, cancelled] = [(); 2].map(|()| test.hold());
    test.broker.inject(&[CONFIG, SEND], Fault::Reject(BUSY));
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "undecided");

    for stopped in [A, B, A] {
        let running = A + B - stopped;
        test.group.stop(stopped);
        test.await_not_found(running);
        for held in [copied, unread, cancelled].into_iter().filter(|_| stopped == A) {
            for by in [By::Id, By::UniqueKey] {
                assert_eq!(test.producer.cancel(running, by, held), "undecided");
            }
        }
        let bulk = format!("{}\nunknown", test.producer.messages[cancelled].id);
        let outcomes = test.group.api(running, "POST", "timers/cancel", &bulk).body;
        assert!(
            outcomes.starts_with("undecided") && outcomes.ends_with("\nunknown unknown\n"),
            "{outcomes}"
        );
        test.group.start(stopped);
        test.await_problem(stopped, "broker-a", "injected fault");
        test.await_messages(A, "broker-b", 0);
        test.await_not_found(stopped);
    }
    test.broker.heal();
    test.group.await_recovery();
    for held in [copied, unread] {
        assert_eq!(test.producer.cancel(B, By::Id, held), "never");
    }
}

#[test]
fn an_older_copy_is_recognized_although_only_the_broken_broker_got_later_messages() {
    let mut test = Test::timed();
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
}
