//! A broker that returns under a new name, and imports for a broker that the cluster never had.

use std::time::Duration;

use serde_json::Value;
use test_support::fault::Fault as RelayFault;

use super::{JOURNAL_A, Test};
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::producer::By;
use crate::journal::{A, B, NAMES, Side, TOPIC};
use crate::model::Model;
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, Fault, HOUR, Kind, Setup};
use crate::wire::request::{END_TRANSACTION, VIEW};
use crate::wire::response::BUSY;

impl Test {
    /// What the proxy `at` reports about the queues of `a`.
    pub(super) fn queues(&self, at: Side) -> Vec<Value> {
        self.group.queues_of(at, NAMES[A])
    }

    #[track_caller]
    pub(super) fn await_queue(
        &self,
        at: Side,
        broker: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let find =
            || self.queues(at).into_iter().find(|it| it["broker"] == broker && condition(it));
        poll_until(TIMEOUT, || format!("the queue on {broker}: {:?}", self.queues(at)), find)
    }

    #[track_caller]
    pub(super) fn await_messages(&self, at: Side, broker: &str, count: u64) {
        let has_all = |it: &Value| it["messages"] == count && it["unprotected"] == 0;
        let is_healthy = |it: &Value| it["problems"] == Value::Array(Vec::new());
        self.await_queue(at, broker, |it| it["role"] == "owner" && has_all(it) && is_healthy(it));
    }

    pub(super) fn await_only_queue(&self, at: Side, broker: &str) {
        let is_alone = || matches!(&self.queues(at)[..], [it] if it["broker"] == broker);
        poll_until(TIMEOUT, || format!("{:?}", self.queues(at)), || is_alone().then_some(()));
    }

    /// Without a compaction, the empty queue of a former name stays for an hour.
    pub(super) fn end_former_queue(&self, at: Side, current: &str) {
        let is_alone = || {
            self.group.api(at, "POST", "journal/compact?name=a", "");
            matches!(&self.queues(at)[..], [it] if it["broker"] == current).then_some(())
        };
        poll_until(TIMEOUT, || format!("{:?}", self.queues(at)), is_alone);
    }

    #[track_caller]
    pub(super) fn await_problem(&self, at: Side, broker: &str, text: &str) -> Value {
        self.await_queue(at, broker, |it| it["problems"].to_string().contains(text))
    }

    #[track_caller]
    pub(super) fn redirect(&self, from: &str, to: &str) {
        self.expect_ok(A, "PUT", &format!("redirects?from={from}&to={to}"), "");
    }

    #[track_caller]
    pub(super) fn force_takeover(&self) {
        assert_eq!(self.group.api(A, "POST", "journal/takeover?name=a", "").status, 200);
    }

    pub(super) fn pending(&self, at: Side) -> Value {
        self.group.api(at, "GET", "status", "").json()["pending"].take()
    }

    /// Starts `a` on an empty directory, after a rename that no proxy has seen.
    pub(super) fn lose_disk_and_rename(&mut self, name: &'static str) {
        self.group.lose(A);
        self.rename(name);
        self.group.start(A);
        self.await_queue(A, name, |it| it["role"] == "owner");
    }

    /// Renames the broker, and waits until `a` owns the empty queue of the new name.
    #[track_caller]
    pub(super) fn rename_and_await(&mut self, name: &'static str) {
        self.rename(name);
        self.await_messages(A, name, 0);
    }

    /// Holds one message on `broker-a`, and one after its rename to `broker-c`.
    fn hold_under_two_names(&mut self) {
        self.hold();
        self.rename_and_await("broker-c");
        self.hold();
        self.await_messages(A, "broker-a", 1);
        self.await_messages(A, "broker-c", 1);
    }

    pub(super) fn rename(&mut self, name: &'static str) {
        self.broker.rename_broker(name);
        self.producer.disconnect();
    }
}

#[test]
fn a_renamed_brokers_queue_keeps_its_lease_and_its_standby() {
    // Two queues compete for the offsets of one topic, so a short lease lapses on a busy machine.
    let mut test = Test::with_default_lease().into_pair();
    let [delivered, cancelled, taken_over] = [(); 3].map(|()| test.hold());
    test.rename_and_await("broker-c");
    test.await_messages(A, "broker-a", 3);
    let new = test.hold();
    test.deliver(A, delivered);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.await_queue(B, "broker-a", |it| it["copies"] == 1 && it["lagMs"].is_u64());
    test.await_queue(B, "broker-c", |it| it["copies"] == 1);

    test.group.lose(A);
    test.await_messages(B, "broker-a", 1);
    test.await_messages(B, "broker-c", 1);
    test.deliver(B, taken_over);
    test.end_former_queue(B, "broker-c");
    test.group.start(A);
    test.await_messages(A, "broker-c", 1);
    test.producer.disconnect();
    test.deliver(A, new);
    test.finish();
}

#[test]
fn a_former_name_that_returns_is_journaled_again() {
    let mut test = Test::timed_single();
    test.rename("broker-c");
    test.end_former_queue(A, "broker-c");
    test.await_messages(A, "broker-c", 0);
    test.hold();
    test.rename_and_await("broker-a");
    test.hold();
    test.await_messages(A, "broker-c", 1);
    test.replace_machine();
    test.await_messages(A, "broker-c", 1);
    test.await_messages(A, "broker-a", 1);
    test.finish();
}

#[test]
fn a_redirect_recovers_a_former_name_on_an_empty_directory() {
    let mut test = Test::timed_single();
    let message = test.hold();
    test.lose_disk_and_rename("broker-c");
    test.redirect("broker-a", "broker-c");
    test.await_messages(A, "broker-a", 1);
    test.await_messages(A, "broker-c", 0);
    test.deliver(A, message);
    test.finish();
}

#[test]
fn an_empty_directory_recovers_the_queue_of_a_name_that_was_given_up() {
    let mut test = Test::timed_single();
    test.hold_under_two_names();
    test.lose_disk_and_rename("broker-a");
    test.await_messages(A, "broker-c", 1);
    test.await_messages(A, "broker-a", 1);
    test.finish();
}

#[test]
fn another_store_grants_no_lease_until_the_redirect_is_forced() {
    let mut test = Test::single();
    let message = test.hold();
    let pause = format!("pauses?topic={TOPIC}");
    assert_eq!(test.group.api(A, "PUT", &pause, r#"{"for": "1h"}"#).status, 200);
    assert_eq!(test.producer.reschedule(A, message, 1), "moved");
    test.group.stop(A);
    test.broker.replace_broker();
    test.rename("broker-c");
    test.group.start(A);
    assert_eq!(test.group.api(A, "DELETE", &pause, "").status, 200);
    let hint = "broker-c does not have its journal (if it is lost for good, run `redirect broker-a \
                broker-c --force`)";
    let status = || test.group.api(A, "GET", "status", "").body;
    poll_until(TIMEOUT, status, || status().contains(hint).then_some(()));
    assert_eq!(test.deliveries(message), 0);

    let forced = "redirects?from=broker-a&to=broker-c&force=true";
    assert_eq!(test.group.api(A, "PUT", forced, "").status, 200);
    poll_until(TIMEOUT, status, || (test.deliveries(message) == 1).then_some(()));
}

#[test]
fn an_import_for_another_broker_name_is_journaled_on_the_target() {
    let mut source = Test::single();
    source.hold();
    let export = source.group.api(A, "GET", "export", "").body;
    let mut test = Test::timed();
    test.rename("broker-c");
    test.start_owner();
    assert_eq!(test.group.api(A, "PUT", "redirects?from=broker-a&to=broker-c", "").status, 200);
    assert_eq!(test.group.api(A, "POST", "import", &export).status, 200);
    test.replace_machine();
    test.await_messages(A, "broker-c", 1);
    test.await_only_queue(A, "broker-c");
    assert_eq!(test.broker.read_topic(TOPIC).len(), 0);
}

#[test]
fn an_import_right_after_a_redirect_waits_for_the_peer_to_look_for_the_former_name() {
    let mut source = Test::single();
    source.hold();
    let export = source.expect_ok(A, "GET", "export", "").body;
    drop(source);

    let mut test = Test::new(Setup::default());
    test.rename("broker-c");
    // Peers recognize their cluster by a broker address that both see.
    let other = Model::start(Setup::default());
    test.broker.add_broker_without_topics(&other);
    let (relay, _namesrv) = test.group.relay_broker(B, &test.broker);
    test.group.start_pair();
    // The peer's search takes several requests, and so outlasts that of the importer.
    relay.blocking_set(RelayFault::DelayRequests(Duration::from_millis(500)));
    test.redirect("broker-a", "broker-c");
    let results = test.expect_ok(A, "POST", "import", &export).body;
    assert!(results.starts_with("held"), "{results}");
    assert_eq!(test.pending(A), 1);
}

#[test]
fn a_check_back_after_a_rename_does_not_restore_a_cancelled_transaction() {
    for at in [A, B] {
        let mut test = Test::pair();
        test.broker.inject(&[END_TRANSACTION], Fault::Reject(BUSY));
        let [kept, cancelled] = [(); 2].map(|()| test.producer.send(A, Kind::Half, HOUR));
        for index in [kept, cancelled] {
            test.producer.end(Some(A), index, Decision::Commit);
        }
        test.await_queue(B, "broker-a", |it| it["copies"] == 2);
        assert_eq!(test.producer.cancel(A, By::UniqueKey, cancelled), "never");
        test.rename_and_await("broker-c");
        test.await_queue(B, "broker-c", |it| it["role"] == "standby");
        test.broker.heal();
        let is_closed = || {
            test.producer.connect(at)?;
            test.broker.open_halves().is_empty().then_some(())
        };
        poll_until(TIMEOUT, || "the rollbacks".into(), is_closed);
        assert_eq!(test.pending(A), 1);
        test.finish();
    }
}

#[test]
fn an_open_commit_completes_on_the_renamed_broker_without_a_check_back() {
    let mut test = Test::single();
    let index = test.producer.send(A, Kind::Half, HOUR);
    test.broker.exhaust_check_backs();
    test.broker.inject(&[VIEW], Fault::Reject(BUSY));
    test.producer.end(Some(A), index, Decision::Commit);
    let status = |test: &Test| test.group.api(A, "GET", "status", "").body;
    let is_open = |test: &Test| status(test).contains("commits have not completed");
    poll_until(TIMEOUT, || status(&test), || is_open(&test).then_some(()));
    test.rename("broker-c");
    test.broker.heal();
    poll_until(TIMEOUT, || status(&test), || (!is_open(&test)).then_some(()));
    test.group.settle();
    test.await_messages(A, "broker-a", 1);
    assert_eq!(test.producer.cancel(A, By::UniqueKey, index), "never");
}

#[test]
fn a_redirect_to_a_clone_grants_no_lease() {
    let mut test = Test::single();
    let [cancelled, _kept] = [(); 2].map(|()| test.hold());
    let restore_clone = test.broker.snapshot(JOURNAL_A);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.group.stop(A);
    restore_clone(&test.broker);
    test.broker.restart_as_clone("broker-c");
    test.group.start(A);
    test.await_queue(A, "broker-c", |it| it["role"] == "owner");
    test.redirect("broker-a", "broker-c");
    test.await_problem(A, "broker-a", "broker-c does not have its journal");
}

#[test]
fn a_queue_follows_the_rename_and_not_an_operators_redirect() {
    let mut test = Test::timed_single();
    test.hold();
    let other = Model::start(Setup::default());
    test.broker.add_broker(&other);
    test.await_messages(A, "broker-b", 0);
    test.redirect("broker-a", "broker-b");
    test.rename_and_await("broker-c");
    test.await_messages(A, "broker-a", 1);
    test.group.lose(A);
    test.group.start(A);
    test.await_messages(A, "broker-a", 1);
}

#[test]
fn a_backup_that_is_imported_during_a_recovery_restores_nothing() {
    let mut test = Test::timed_single();
    let [cancelled, _kept] = [(); 2].map(|()| test.hold());
    let export = test.group.api(A, "GET", "export", "").body;
    test.rename_and_await("broker-c");
    // The former name's queue reconnects when it appends the redirect.
    test.group.settle();
    test.await_messages(A, "broker-a", 2);
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");
    test.group.lose(A);
    test.group.start_unsettled(A);
    let is_imported = || (test.group.api(A, "POST", "import", &export).status == 200).then_some(());
    poll_until(TIMEOUT, || "the import".into(), is_imported);
    test.await_messages(A, "broker-a", 1);
    assert_eq!(test.pending(A), 1);
    test.finish();
}

#[test]
fn an_unreadable_entry_may_belong_to_a_former_name() {
    let mut test = Test::timed_single();
    test.group.stop(A);
    let newer_entry = |at: u64| [&b"RTPJ\0\x02"[..], &at.to_be_bytes()].concat();
    test.broker.append(JOURNAL_A, newer_entry);
    test.group.start(A);
    test.redirect("former", "broker-a");
    test.await_problem(A, "former", "newer release (version 2)");
}
