//! Proxies that are not peers find each other through the broker, and confirm no change that misses
//! the other's messages.

use std::time::Duration;

use serde_json::Value;

use super::sender::{named, unnamed};
use super::{NAME, Test, assert_response};
use crate::child_guard::poll_until;
use crate::journal::{A, B, GROUP, Side, TOPIC, add_second_broker};
use crate::model::{Fault, Model};
use crate::producer::send_request;
use crate::releases;
use crate::scenario::{HOUR, Kind, Send, Setup};
use crate::wire::request::{PRODUCER_LIST, RECALL};
use crate::wire::response::{BUSY, ILLEGAL};
use crate::wire::{ONE_WAY, Packet};

const MINUTE: Duration = Duration::from_secs(60);
const REMARK: &str = "which is not a peer, has messages of topic";

impl Test {
    fn strangers() -> Self {
        let mut this = Self::new(Setup::default());
        [A, B].into_iter().for_each(|side| this.start(side));
        this
    }

    fn condition(&self, at: Side, code: &str) -> Option<Value> {
        let status = self.group.api(at, "GET", "status", "").json();
        status["conditions"].as_array().unwrap().iter().find(|it| it["code"] == code).cloned()
    }

    /// The detail of the condition `shared-topic`.
    fn shared_topic(&self, at: Side) -> Option<String> {
        Some(self.condition(at, "shared-topic")?["detail"].as_str().unwrap().to_owned())
    }

    fn await_no_shared_topic(&self, at: Side) {
        let is_over = || self.shared_topic(at).is_none().then_some(());
        poll_until(MINUTE, || "the end of the page".into(), is_over);
    }

    /// Returns the remark.
    #[track_caller]
    fn expect_refusal(&mut self, at: Side, mode: &str) -> String {
        let response = self.send(at, &named(NAME, mode, HOUR));
        assert_response(&response, BUSY, REMARK);
        response.remark
    }

    fn await_refusal(&mut self, at: Side) {
        let cancel = named("unused", "cancel", 0);
        let is_refused = || self.send(at, &cancel).remark.contains(REMARK).then_some(());
        poll_until(MINUTE, || "a refusal".into(), is_refused);
    }

    fn cancel_in_other_topic(&self, at: Side) {
        let response = self.group.api(at, "DELETE", "timers?topic=invoices&key=4711", "");
        assert_eq!(response.status, 404, "{}", response.json());
    }

    fn count_of(&self, code: i32) -> usize {
        self.broker.request_counts().get(&code).copied().unwrap_or(0)
    }

    /// Each running proxy lists the others twice a second.
    fn await_more_lists(&self, count: usize) {
        let count = count + self.count_of(PRODUCER_LIST);
        let has_all = || (self.count_of(PRODUCER_LIST) >= count).then_some(());
        poll_until(MINUTE, || format!("{count} lists"), has_all);
    }
}

#[test]
fn the_second_proxy_refuses_names_and_the_first_keeps_working() {
    let mut test = Test::strangers();
    test.apply(A, "replace");
    let other = test.group.members[A].endpoint.namesrv.clone();
    for mode in ["cancel", "replace", "keep"] {
        let remark = test.expect_refusal(B, mode);
        assert!(remark.contains(&other) && remark.contains("--peers"), "{remark}");
        test.apply(A, "replace");
    }
    let half = test.sender.send(B, Kind::Half, &[named(NAME, "replace", HOUR)]);
    assert_response(&half, BUSY, REMARK);
    assert_eq!(test.metric(B, "store_pending"), 0);
    test.cancel_in_other_topic(B);

    let detail = poll_until(MINUTE, || "the page".into(), || test.shared_topic(B));
    assert!(detail.starts_with(&other) && detail.ends_with(&format!("uses {TOPIC}")), "{detail}");
    let report = test.group.check_report(B);
    assert!(report.contains("bad   other proxies: ") && report.contains(&detail), "{report}");
    assert_eq!(test.shared_topic(A), None);

    test.group.crash(B);
    let report = test.group.check_report(B);
    assert!(report.contains(&format!("warn  other proxies: {other} ")), "{report}");
    let last = test.apply(A, "replace");
    test.finish(&[&last]);
}

#[test]
fn no_route_confirms_a_change_while_another_proxy_has_messages() {
    let mut test = Test::strangers();
    let mut message = unnamed(HOUR);
    message.set("KEYS", "order");
    let at_first = test.accept(A, &message);
    let path = format!("timers?topic={TOPIC}&key=unknown");
    assert_eq!(test.group.api(A, "DELETE", &path, "").status, 404);
    // A retry of the same send.
    test.accept(B, &message);

    let requests = [
        ("PATCH", format!("timers?topic={TOPIC}&key=order"), r#"{"due": "2h"}"#),
        ("DELETE", path, ""),
        ("DELETE", format!("timers?topic={TOPIC}&name={NAME}"), ""),
        ("DELETE", format!("timers/{}", at_first.get("msgId")), ""),
        ("DELETE", format!("timers/{}", message.key()), ""),
        ("DELETE", format!("timers?topic={TOPIC}&key=order"), ""),
    ];
    for (method, path, body) in requests {
        let response = test.group.api(A, method, &path, body);
        let is_confirmed = response.status == 404 || response.json()["complete"] == true;
        assert!(!is_confirmed && response.body.contains(REMARK), "{path}: {response:?}");
    }
    let list = test.group.api(A, "POST", &format!("timers/cancel?topic={TOPIC}"), "order\nother");
    assert_eq!(list.body.lines().filter(|it| it.starts_with("undecided")).count(), 2, "{list:?}");
    let handle = at_first.get("recallHandle");
    let ext = [("producerGroup", GROUP), ("topic", TOPIC), ("recallHandle", handle)];
    assert_response(&test.sender.call(A, Packet::new(RECALL, &ext)), BUSY, REMARK);

    // The remedy.
    [A, B].into_iter().for_each(|side| test.group.stop(side));
    test.start_peers();
    let response = test.group.api(A, "DELETE", &format!("timers?topic={TOPIC}&key=order"), "");
    assert_eq!(response.json()["complete"], true, "{response:?}");
    test.finish(&[]);
}

#[test]
fn unnamed_messages_of_another_proxy_do_not_stop_the_names_of_the_first() {
    let mut test = Test::strangers();
    test.apply(A, "replace");
    let plain = unnamed(HOUR);
    test.accept(B, &plain);
    test.apply(A, "replace");
    test.expect_refusal(B, "cancel");
    test.group.stop(B);
    test.apply(A, "cancel");
    let response = test.group.api(A, "DELETE", &format!("timers?topic={TOPIC}&key=any"), "");
    assert!(response.status == 503 && response.body.contains(REMARK), "{response:?}");
}

#[test]
fn a_claim_outlasts_a_stop_or_a_crash_until_it_is_removed() {
    let mut test = Test::strangers();
    test.apply(A, "replace");
    // The other proxy has had no request for the topic so far.
    test.group.stop(A);
    test.expect_refusal(B, "cancel");
    test.start(A);
    test.expect_refusal(B, "cancel");
    test.apply(A, "replace");
    test.group.lose(A);
    let remark = test.expect_refusal(B, "cancel");
    poll_until(MINUTE, || "the page".into(), || test.shared_topic(B));

    let command = remark.split('`').nth(1).unwrap();
    test.expect_exit(B, &Vec::from_iter(command.split(' ')), 0);
    test.apply(B, "cancel");
    test.await_no_shared_topic(B);
}

#[test]
fn a_claim_outlasts_the_restart_of_both_proxies() {
    let mut test = Test::strangers();
    test.apply(A, "replace");
    test.expect_refusal(B, "cancel");
    let file = test.group.data_dir(B).join("other-proxies.json");
    poll_until(MINUTE, || "the saved claim".into(), || file.exists().then_some(()));
    [A, B].into_iter().for_each(|side| test.group.crash(side));

    test.start(B);
    test.expect_refusal(B, "cancel");
    test.cancel_in_other_topic(B);
    test.start(A);
    test.apply(A, "cancel");
    let last = [named(NAME, "cancel", 0)];
    test.confirm_eventually(B, Kind::Single, &last);
    test.finish(&[]);
}

#[test]
fn a_proxy_that_has_only_cancelled_leaves_no_claim_when_it_crashes() {
    let mut test = Test::strangers();
    test.apply(B, "cancel");
    test.await_more_lists(8);
    test.group.crash(B);
    test.confirm_eventually(A, Kind::Single, &[named(NAME, "replace", HOUR)]);
}

#[test]
fn removing_a_running_proxy_does_not_end_its_claim() {
    let mut test = Test::strangers();
    test.apply(A, "replace");
    let remark = test.expect_refusal(B, "cancel");
    test.expect_exit(B, &Vec::from_iter(remark.split('`').nth(1).unwrap().split(' ')), 0);
    test.expect_refusal(B, "cancel");
}

#[test]
fn a_claim_ends_with_the_last_message() {
    let mut test = Test::strangers();
    test.apply(A, "replace");
    test.expect_refusal(B, "cancel");
    poll_until(MINUTE, || "the page".into(), || test.shared_topic(B));
    test.apply(A, "cancel");
    test.await_no_shared_topic(B);
    test.apply(B, "replace");
    test.expect_refusal(A, "cancel");

    test.apply(B, "cancel");
    test.group.stop(B);
    test.apply(A, "replace");
}

#[test]
fn the_target_of_an_evacuation_takes_the_topic_over() {
    let mut test = Test::strangers();
    test.apply(A, "replace");
    test.expect_refusal(B, "cancel");
    test.expect_exit(A, &["evacuate", "--to", &test.group.members[B].endpoint.admin], 0);
    test.group.crash(A);
    let last = test.apply(B, "replace");
    test.finish(&[&last]);
}

#[test]
fn a_one_way_send_is_held_and_stops_the_other_proxy() {
    let mut test = Test::strangers();
    test.apply(A, "replace");
    let message = [named(NAME, "replace", HOUR)];
    let mut request = send_request(GROUP, &Send::new(Kind::Single, &[]), &message);
    request.flag |= ONE_WAY;
    test.sender.connect(B).unwrap().write(&request);
    let is_held = || (test.metric(B, "store_pending") == 1).then_some(());
    poll_until(MINUTE, || "the message".into(), is_held);
    test.await_more_lists(8);
    test.expect_refusal(A, "cancel");
}

#[test]
fn only_the_first_request_of_a_topic_asks_the_broker() {
    let mut test = Test::strangers();
    test.apply(A, "replace");
    test.cancel_in_other_topic(B);
    test.await_more_lists(8);
    let lists = test.count_of(PRODUCER_LIST);
    for _ in 0..100 {
        test.apply(A, "replace");
        test.cancel_in_other_topic(B);
    }
    // A request that asked would need two lists. The polls need four a second.
    assert!(test.count_of(PRODUCER_LIST) < lists + 200);
    assert_eq!([A, B].map(|side| test.shared_topic(side)), [None, None]);
}

#[test]
fn a_silent_broker_stops_no_request_and_the_second_one_decides() {
    let mut test = Test::new(Setup::default()).with_short_timeouts();
    let _second = add_second_broker(&test.broker);
    test.broker.inject(&[PRODUCER_LIST], Fault::DropRequest);
    [A, B].into_iter().for_each(|side| test.start(side));
    test.confirm_eventually(A, Kind::Single, &[named(NAME, "replace", HOUR)]);
    test.await_refusal(B);
}

#[test]
fn a_proxy_of_the_last_release_is_found() {
    let mut test = Test::new(Setup::default());
    test.group.members[A].settings.binary = releases::last_binary();
    [A, B].into_iter().for_each(|side| test.start(side));
    test.apply(A, "replace");
    test.await_refusal(B);
}

#[test]
fn if_only_one_proxy_lists_the_other_only_its_changes_are_confirmed() {
    let mut test = Test::new(Setup::default());
    let peers = format!("--peers={}", test.group.members[B].endpoint.admin);
    test.group.flags(A).push(peers);
    [B, A].into_iter().for_each(|side| test.start(side));
    test.apply(A, "replace");
    test.apply(A, "replace");
    let plain = unnamed(HOUR);
    test.accept(B, &plain);
    let path = format!("timers?topic={TOPIC}&key={}", plain.key());
    let response = test.group.api(A, "DELETE", &path, "");
    assert_eq!(response.json()["complete"], true, "{response:?}");
    test.expect_refusal(B, "cancel");
    test.apply(A, "cancel");
    test.finish(&[]);
}

#[test]
fn peers_share_a_topic_also_on_a_new_disk() {
    let mut test = Test::timed_pair();
    test.apply(A, "replace");
    test.apply(B, "replace");
    test.group.lose(A);
    test.start(A);
    test.group.await_recovery();
    test.apply(A, "replace");
    test.apply(B, "cancel");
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
    // The conditions are published every 5 s.
    test.await_more_lists(14);
    assert_eq!(test.condition(A, "discovery-rejected"), None);
}
