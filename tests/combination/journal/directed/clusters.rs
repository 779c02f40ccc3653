//! The name servers list a second cluster, which the proxies serve only once it gets a message.

use serde_json::Value;

use super::Test;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::names::sender::{NamedSender, named};
use crate::journal::producer::By;
use crate::journal::{A, B, TOPIC};
use crate::model::Model;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Kind, Setup};
use crate::wire::request::{CONFIG, PULL, SEND};
use crate::wire::response::OK;

impl Test {
    /// Returns `broker-b`, which has the topic too. Sends go to `broker-a`.
    fn add_second_cluster(&mut self) -> Model {
        let other = Model::start(Setup::default());
        other.create_topic(TOPIC);
        self.broker.share_name_server(&other);
        self.producer.broker = Some("broker-a".into());
        other
    }

    /// Returns once `b` has saved that `a` is a member.
    fn start_pair_without_queues(&mut self) {
        self.group.start_pair();
        let overrides = || self.group.api(B, "GET", "overrides", "").json();
        let is_member = || (overrides()["proxies"]["a"]["membership"] == "member").then_some(());
        poll_until(TIMEOUT, || overrides().to_string(), is_member);
        self.group.await_recovery();
    }
}

fn journal_topics(broker: &Model) -> Vec<String> {
    broker.topics().into_iter().filter(|it| it.starts_with("RTP_JOURNAL")).collect()
}

#[test]
fn a_pair_has_queues_only_on_the_clusters_of_its_messages() {
    let mut test = Test::new(Setup::default());
    let other = test.add_second_cluster();
    test.group.start_pair();
    assert!(!test.group.waits_for_journal(A));
    test.expect_not_found(A);
    assert!(journal_topics(&test.broker).is_empty());

    let first = test.hold();
    // The roster tells `b` of the cluster.
    test.group.await_owner(B, B);
    test.group.await_recovery();
    assert_eq!(journal_topics(&test.broker), ["RTP_JOURNAL_a", "RTP_JOURNAL_b"]);
    assert!(journal_topics(&other).is_empty());

    test.producer.broker = Some("broker-b".into());
    let second = test.send(A, OK);
    test.await_queue(B, "broker-b", |it| it["copies"] == 1);
    test.group.stop(A);
    test.group.settle();
    for held in [first, second] {
        assert_eq!(test.producer.cancel(B, By::Id, held), "never");
    }
}

#[test]
fn the_stop_of_an_unrelated_broker_is_only_noted_although_a_producer_has_connected() {
    let mut test = Test::new(Setup::default());
    let other = test.add_second_cluster();
    test.group.start(A);
    assert_eq!(test.producer.connect_all(A), ["broker-a", "broker-b"]);
    test.hold();
    other.crash();
    let conditions = || test.group.api(A, "GET", "status", "").json()["conditions"].take();
    let is_reported = |it: &Value| it.to_string().contains("broker-unreachable");
    let all = poll_until(TIMEOUT, || test.status(A), || Some(conditions()).filter(is_reported));
    assert!(all.as_array().unwrap().iter().all(|it| it["severity"] == "info"), "{all}");
}

#[test]
fn an_empty_disk_finds_its_cluster_and_does_not_wait_for_a_frozen_one() {
    let mut test = Test::timed();
    let _other = test.add_second_cluster();
    test.producer.broker = Some("broker-b".into());
    test.group.start(A);
    let held = test.hold();
    test.group.lose(A);
    test.broker.inject(&[CONFIG, PULL, SEND], Fault::DropRequest);
    test.group.start_unsettled(A);
    let is_ready = || (!test.group.waits_for_journal(A)).then_some(());
    test.await_messages(A, "broker-b", 1);
    poll_until(TIMEOUT, || test.status(A), is_ready);
    test.await_only_queue(A, "broker-b");
    assert_eq!(test.state(A, held), "pending");
    assert!(journal_topics(&test.broker).is_empty());
}

#[test]
fn an_empty_disk_recovers_from_a_cluster_that_registers_after_its_start() {
    let mut test = Test::timed();
    let other = test.add_second_cluster();
    test.producer.broker = Some("broker-b".into());
    test.group.start(A);
    let held = test.hold();
    test.group.lose(A);
    test.broker.remove_other_broker();
    test.group.start(A);
    test.broker.share_name_server(&other);
    test.await_messages(A, "broker-b", 1);
    assert_eq!(test.state(A, held), "pending");
}

#[test]
fn a_standby_finds_a_queue_that_no_roster_has_told_it_of() {
    let mut test = Test::timed();
    let _other = test.add_second_cluster();
    test.group.set_flag(B, "--standby-for", "a");
    test.group.start_both();
    test.hold();
    test.group.lose(A);
    test.await_messages(B, "broker-a", 1);
}

#[test]
fn no_request_waits_for_a_member_that_has_crashed_before_the_first_message() {
    let mut test = Test::new(Setup::default());
    let other = test.add_second_cluster();
    test.start_pair_without_queues();
    test.group.crash(A);
    test.await_not_found(B);
    assert!(journal_topics(&test.broker).is_empty());

    let mut sender = NamedSender::new(&test.group);
    sender.broker = Some("broker-a");
    for mode in ["replace", "cancel"] {
        let response = sender.send(B, Kind::Single, &[named("order-4711", mode, HOUR)]);
        assert_eq!(response.code, OK, "{mode}: {response:?}");
    }
    test.expect_not_found(B);

    test.group.start(A);
    let held = test.hold();
    test.group.await_recovery();
    assert_eq!(test.producer.cancel(B, By::Key, held), "never");
    assert!(journal_topics(&other).is_empty());
}

#[test]
fn a_member_is_needed_from_its_first_message_on() {
    let mut test = Test::new(Setup::default());
    let _other = test.add_second_cluster();
    test.start_pair_without_queues();
    // `b` is stopped, so no roster tells it of the queue.
    test.group.crash(B);
    let held = test.hold();
    test.group.crash(A);
    test.group.start_unsettled(B);
    for _ in 0..2 {
        assert_eq!(test.producer.cancel(B, By::Key, held), "undecided");
    }
}

#[test]
fn a_member_without_a_queue_replaces_its_lost_directory() {
    let mut test = Test::new(Setup::default());
    let _other = test.add_second_cluster();
    test.start_pair_without_queues();
    test.group.lose(A);
    test.group.start(A);
    test.await_not_found(B);
}

#[test]
fn a_second_cluster_gets_its_first_message_while_a_member_is_down() {
    let mut test = Test::timed();
    let _other = test.add_second_cluster();
    test.group.start_pair();
    let first = test.hold();
    test.await_queue(B, "broker-a", |it| it["copies"] == 1);
    test.group.crash(A);
    test.await_not_found(B);
    test.producer.broker = Some("broker-b".into());
    test.producer.disconnect();
    let second = test.send(B, OK);
    test.group.settle();
    test.expect_not_found(B);
    for held in [first, second] {
        assert_eq!(test.producer.cancel(B, By::Key, held), "never");
    }
}

#[test]
fn a_sidecar_is_ready_before_its_first_message() {
    let mut test = Test::timed();
    let other = test.add_second_cluster();
    test.group.configure_pair();
    for side in [A, B] {
        test.group.remove_flag(side, "--standby-for");
        test.group.set_flag(side, "--standbys", "b");
    }
    test.group.start_both();
    assert!(!test.group.waits_for_journal(A));
    test.hold();
    test.group.lose(A);
    test.await_messages(B, "broker-a", 1);
    assert!(journal_topics(&other).is_empty());
}
