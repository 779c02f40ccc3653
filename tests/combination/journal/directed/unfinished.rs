//! The status lists the work that a proxy has not finished, and the fault that blocks it.

use serde_json::Value;

use super::Test;
use crate::child_guard::poll_until;
use crate::journal::producer::By;
use crate::journal::{A, B, Side};
use crate::model::INJECTED;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, Setup};
use crate::wire::request::{CONFIG, RUNTIME_INFO, SEND};
use crate::wire::response::{BUSY, NO_SLAVE};

impl Test {
    /// The list of a proxy and its peers.
    fn unfinished(&self, at: Side) -> Vec<Value> {
        let status = self.expect_ok(at, "GET", "status", "").json();
        status["unfinished"].as_array().unwrap().clone()
    }

    /// The fault that blocks this work, which must be listed.
    #[track_caller]
    fn blocked_by(&self, at: Side, work: &str, subject: &str) -> String {
        let all = self.unfinished(at);
        let listed = all.iter().find(|it| it["work"] == work && it["subject"] == subject);
        let cause = listed.and_then(|it| it["blockedBy"].as_str());
        cause.unwrap_or_else(|| panic!("{work} of {subject} is not blocked: {all:?}")).to_owned()
    }
}

#[test]
fn a_settled_pair_has_no_work_or_condition_and_confirms_the_first_request() {
    let mut test = Test::pair();
    for at in [A, B] {
        let status = test.expect_ok(at, "GET", "status", "").json();
        assert_eq!(status["unfinished"], Value::Array(Vec::new()), "{status}");
        assert!(!status["conditions"].to_string().contains("peer-unreachable"), "{status}");
        assert_eq!(test.group.members[at].endpoint.readiness().unwrap().status, 200);
    }
    let [cancelled, _kept] = [(); 2].map(|()| test.hold());
    assert_eq!(test.producer.cancel(B, By::Id, cancelled), "never");
    test.group.settle();
    assert_eq!(test.group.journal(B, A)["copies"], 1);
}

#[test]
fn work_is_blocked_by_a_missing_peer_or_a_failing_broker_until_that_ends() {
    let mut test = Test::new(Setup::default());
    test.group.configure_pair();
    test.broker.inject(&[CONFIG], Fault::Reject(BUSY));
    test.broker.inject(&[RUNTIME_INFO], Fault::Slow(0));
    test.group.start(A);
    // The response to the proxy's fallback request has only a part of the configuration.
    let fallback = || test.broker.fault_hits().into_iter().find(|code| *code == RUNTIME_INFO);
    poll_until(TIMEOUT, || "the fallback request".into(), fallback);
    let peer = test.group.members[B].endpoint.admin.clone();
    assert_eq!(test.blocked_by(A, "peer-sync", &peer), "it does not respond");
    assert!(test.blocked_by(A, "broker-config", "broker-a").contains("its configuration"));
    assert!(test.blocked_by(A, "claim", "a/broker-a").contains(INJECTED));
    assert!(test.blocked_by(A, "read", "b/broker-a").contains(INJECTED));
    let printed = test.run_command(A, "status");
    let is_row = |line: &str| line.starts_with("claim") && line.contains(INJECTED);
    assert!(printed.contains("UNFINISHED") && printed.lines().any(is_row), "{printed}");

    test.broker.heal();
    test.group.start(B);
    test.group.await_recovery();
    assert_eq!(test.unfinished(A), Vec::<Value>::new());
}

#[test]
fn a_stopped_peer_is_listed_at_once_although_its_journal_is_taken_over() {
    let mut test = Test::pair();
    test.group.stop(A);
    test.group.await_owner(B, A);
    let peer = &test.group.members[A].endpoint.admin;
    assert_eq!(test.blocked_by(B, "peer-sync", peer), "it does not respond");
    assert_eq!(test.unfinished(B).iter().filter(|it| it["subject"] == **peer).count(), 1);
}

#[test]
fn a_change_is_listed_until_the_broker_has_stored_it() {
    let mut test = Test::single();
    test.broker.inject(&[SEND], Fault::DropRequest);
    test.send(A, NO_SLAVE);
    let all = test.unfinished(A);
    let is_append = |it: &Value| it["work"] == "append" && it["blockedBy"].is_null();
    assert!(matches!(&all[..], [it] if is_append(it)), "{all:?}");

    test.broker.heal();
    test.broker.close_stalled_connections();
    test.group.await_recovery();
    test.group.await_journal(A, A, |it| it["messages"] == 1 && it["unprotected"] == 0);
}

#[test]
fn a_claim_is_running_during_the_takeover_timeout() {
    let mut test = Test::single();
    test.group.lose(A);
    test.group.start_unsettled(A);
    let is_claim = |it: &Value| it["work"] == "claim" && it["blockedBy"].is_null();
    let only_claim = || {
        let status = test.group.api(A, "GET", "status", "").json();
        let all = status["unfinished"].as_array()?;
        assert!(all.iter().any(|it| it["blockedBy"].is_null()), "settled too early: {status}");
        matches!(&all[..], [it] if is_claim(it)).then_some(())
    };
    poll_until(TIMEOUT, || format!("only the claim: {:?}", test.unfinished(A)), only_claim);
}
