//! A complete cancel or reschedule by key covers the unjournaled messages of a silent proxy.

use super::*;
use crate::scenario::Fault;
use crate::wire::request::SEND;

const UNREPLICATED: i32 = 11;

impl Test {
    /// A message that is no copy of `other`, but has its keys.
    fn with_same_keys(&self, other: Index, unique_key: &str, tag: &str) -> Packet {
        self.first_attempt(other, |record| {
            record.set("UNIQ_KEY", unique_key);
            record.set("TAGS", tag);
            record.body = unique_key.as_bytes().to_vec().into();
            record.born_ms = now_ms();
        })
    }

    fn own_key(&self, index: Index) -> &str {
        self.producer.messages[index].record.get("KEYS").split_once(' ').unwrap().1
    }

    fn await_complete_change(&self, method: &str, index: Index, query: &str, body: &str) {
        let path = format!("timers?topic={TOPIC}&key={}{query}", self.own_key(index));
        let change = || self.group.api(B, method, &path, body).json();
        let is_complete = || (change()["complete"] == true).then_some(());
        poll_until(TIMEOUT, || format!("a complete change, not {}", change()), is_complete);
    }

    /// `a` accepts the requests without journaling them, crashes, and is taken over.
    fn crash_with_unjournaled(&mut self, requests: Vec<Packet>) {
        assert_eq!(self.group.api(B, "GET", "status", "").status, 200);
        self.broker.inject(&[SEND], Fault::Reject(BUSY));
        let mut client = self.connect_to_a();
        for request in requests {
            assert_eq!(client.call(request, TIMEOUT).unwrap().code, UNREPLICATED);
        }
        self.group.crash(A);
        self.broker.heal();
        self.group.await_owner(B, A);
    }

    fn await_checked(&self, pending: u64) -> String {
        self.group.await_pair();
        self.group.await_journal(A, A, |it| it["messages"] == pending && it["unprotected"] == 0);
        set_aside(self, A)
    }
}

#[test]
fn every_change_by_key_reaches_a_proxy_that_was_down() {
    let mut test = Test::pair();
    let [cancelled, moved, listed, by_id] = [(); 4].map(|()| test.send(B, OK));
    let unjournaled = [
        (cancelled, "same-tag", "tag", true),
        (cancelled, "other-tag", "remind", false),
        (moved, "rescheduled-key", "tag", true),
        (listed, "listed-key", "tag", true),
        (by_id, "unnamed-key", "tag", false),
    ];
    let requests = unjournaled.map(|(other, name, tag, _)| test.with_same_keys(other, name, tag));
    test.crash_with_unjournaled(requests.into());
    test.await_complete_change("DELETE", cancelled, "&tag=tag", "");
    test.await_complete_change("PATCH", moved, "&expect=1", r#"{"due": "2h"}"#);
    test.await_complete_cancel(by_id);
    let path = format!("timers/cancel?topic={TOPIC}");
    let cancel = || test.group.api(B, "POST", &path, test.own_key(listed)).body;
    poll_until(TIMEOUT, cancel, || cancel().starts_with("never").then_some(()));

    test.group.start(A);
    let saved = test.await_checked(2);
    for (_, name, _, is_selected) in unjournaled {
        assert_eq!(saved.contains(name), is_selected, "{name}: {saved}");
    }
    // The key can be used again.
    let request = test.with_same_keys(cancelled, "new", "tag");
    assert_eq!(test.connect_to_a().call(request, TIMEOUT).unwrap().code, OK);
}

#[test]
fn a_recorded_request_survives_a_compaction_and_the_loss_of_its_disk() {
    let mut test = Test::pair();
    let [cancelled, kept] = [(); 2].map(|()| test.hold());
    let selected = test.with_same_keys(cancelled, "named-key", "tag");
    let other = test.with_same_keys(kept, "other-key", "tag");
    test.crash_with_unjournaled(vec![selected, other]);
    test.group.await_owner(B, B);
    test.await_complete_change("DELETE", cancelled, "", "");
    test.compact_and_replace_b();

    test.group.start(A);
    let saved = test.await_checked(2);
    assert!(saved.contains("named-key") && !saved.contains("other-key"), "{saved}");
}

#[test]
fn a_send_that_was_in_the_network_during_the_request_is_rejected() {
    let mut test = Test::pair();
    let mut late_client = test.connect_to_a();
    test.freeze();
    let cancelled = test.send(B, OK);
    let request = test.with_same_keys(cancelled, "late", "tag");
    test.group.await_owner(B, A);
    test.await_complete_change("DELETE", cancelled, "", "");

    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();
    let response = late_client.call(request, TIMEOUT).unwrap();
    assert_eq!(response.code, BUSY, "{response:?}");
}

#[test]
fn a_cancel_by_due_time_is_incomplete_while_a_proxy_is_down() {
    let mut test = Test::pair();
    let probe = test.hold();
    test.hold();
    test.crash_with_unjournaled(Vec::new());
    test.await_complete_cancel(probe);
    let range = format!("timers?topic={TOPIC}&to=3h");
    let preview = test.group.api(B, "DELETE", &range, "").json();
    let confirm = format!("{range}&confirm={}", preview["confirm"].as_str().unwrap());
    let cancelled = test.group.api(B, "DELETE", &confirm, "").json();
    assert_eq!(cancelled["messages"][0]["outcome"], "never", "{cancelled}");
    assert_eq!(cancelled["complete"], false, "{cancelled}");
    assert!(cancelled["problems"].to_string().contains("without journaling"), "{cancelled}");
}

#[test]
fn a_change_by_key_is_incomplete_while_an_earlier_release_is_down() {
    let mut test = Test::new(Setup::default());
    let released = crate::cluster::from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_0CD96F6");
    test.group.members[A].settings.binary = released;
    test.group.start_pair();
    let message = test.hold();
    test.crash_with_unjournaled(Vec::new());
    let path = format!("timers?topic={TOPIC}&key={}", test.own_key(message));
    let cancel = || test.group.api(B, "DELETE", &path, "");
    let is_explained = || cancel().body.contains("it ran an earlier release").then_some(());
    poll_until(TIMEOUT, || cancel().body, is_explained);
    assert_eq!(cancel().json()["complete"], false);
}
