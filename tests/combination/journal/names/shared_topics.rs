//! Proxies that are not peers find each other through the broker.

use std::time::Duration;

use serde_json::Value;

use super::Test;
use crate::child_guard::poll_until;
use crate::journal::{A, B, Side, TOPIC};
use crate::model::{Fault, Model};
use crate::scenario::Setup;
use crate::wire::request::PRODUCER_LIST;
use crate::wire::response::ILLEGAL;

const MINUTE: Duration = Duration::from_secs(60);

impl Test {
    fn condition(&self, at: Side, code: &str) -> Option<Value> {
        let status = self.group.api(at, "GET", "status", "").json();
        status["conditions"].as_array().unwrap().iter().find(|it| it["code"] == code).cloned()
    }

    /// The detail of the condition `shared-topic`.
    fn shared_topic(&self, at: Side) -> Option<String> {
        Some(self.condition(at, "shared-topic")?["detail"].as_str().unwrap().to_owned())
    }

    fn cancel_in_other_topic(&self, at: Side) {
        let response = self.group.api(at, "DELETE", "timers?topic=invoices&key=4711", "");
        assert_eq!(response.status, 404, "{}", response.json());
    }

    fn list_count(&self) -> usize {
        self.broker.request_counts().get(&PRODUCER_LIST).copied().unwrap_or(0)
    }

    fn await_lists(&self, count: usize) {
        let has_all = || (self.list_count() >= count).then_some(());
        poll_until(MINUTE, || format!("{count} lists"), has_all);
    }
}

#[test]
fn a_cancel_at_a_proxy_that_is_not_a_peer_pages() {
    let mut test = Test::new(Setup::default());
    [A, B].into_iter().for_each(|side| test.start(side));
    test.apply(A, "replace");
    test.apply(B, "cancel");

    let detail = poll_until(MINUTE, || "the page".into(), || test.shared_topic(B));
    let other = test.group.members[A].endpoint.namesrv.clone();
    assert!(detail.starts_with(&other) && detail.ends_with(&format!("uses {TOPIC}")), "{detail}");
    let report = test.group.check_report(B);
    assert!(report.contains("bad   other proxies: ") && report.contains(&detail), "{report}");

    test.group.stop(B);
    let report = test.group.check_report(B);
    assert!(report.contains(&format!("warn  other proxies: {other} ")), "{report}");
}

#[test]
fn proxies_with_separate_topics_stay_quiet() {
    let mut test = Test::new(Setup::default());
    [A, B].into_iter().for_each(|side| test.start(side));
    test.apply(A, "replace");
    test.cancel_in_other_topic(B);
    // Each lists all proxies and its own topic. The first to start has no reason for the latter in
    // its first round. So both have begun their third round.
    test.await_lists(11);
    assert_eq!([A, B].map(|side| test.shared_topic(side)), [None, None]);
}

#[test]
fn peers_stay_quiet() {
    let mut test = Test::new(Setup::default());
    test.start_peers();
    test.apply(A, "replace");
    test.apply(B, "cancel");
    test.await_lists(11);
    assert_eq!([A, B].map(|side| test.shared_topic(side)), [None, None]);
}

#[test]
fn a_rejected_search_is_reported() {
    let mut test = Test::new(Setup::default());
    test.broker.inject(&[PRODUCER_LIST], Fault::Reject(ILLEGAL));
    test.start(A);
    test.apply(A, "cancel");

    let is_noted = || test.condition(A, "discovery-rejected");
    let note = poll_until(MINUTE, || "the note".into(), is_noted);
    assert_eq!(note["severity"], "info");
    assert_eq!(note["detail"], "rejected by broker-a");
    let report = test.group.check_report(A);
    assert!(report.contains("warn  other proxies: This proxy cannot look for"), "{report}");
    assert!(report.contains("rejected by broker-a"), "{report}");
}

#[test]
fn a_rejected_search_is_reported_before_a_client_connects() {
    let mut test = Test::new(Setup::default());
    test.broker.inject(&[PRODUCER_LIST], Fault::Reject(ILLEGAL));
    test.start(A);
    test.cancel_in_other_topic(A);
    poll_until(MINUTE, || "the note".into(), || test.condition(A, "discovery-rejected"));
}

#[test]
fn a_rejection_in_another_teams_cluster_is_not_reported() {
    let mut test = Test::new(Setup::default());
    let foreign = Model::start(Setup::default());
    foreign.inject(&[PRODUCER_LIST], Fault::Reject(ILLEGAL));
    test.broker.add_other_cluster(&foreign);
    test.start(A);
    test.apply(A, "cancel");

    poll_until(MINUTE, || "the rejection".into(), || foreign.fault_hits().pop());
    // Each round lists the proxies once. After two more lists, the round with the rejection has ended.
    test.await_lists(test.list_count() + 2);
    assert_eq!(test.condition(A, "discovery-rejected"), None);
}
