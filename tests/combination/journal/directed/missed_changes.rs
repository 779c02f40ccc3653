//! A standby's cancels and reschedules reach the unjournaled messages of the proxy that it replaces.

use std::thread::scope;

use super::Test;
use crate::child_guard::{now_ms, poll_until};
use crate::journal::producer::Index;
use crate::journal::{A, B, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Kind};
use crate::wire::request::SEND;
use crate::wire::response::{OK, UNAVAILABLE};
use crate::wire::{ONE_WAY, Packet};

const UNJOURNALED: i32 = 11;

impl Test {
    /// Its lease outlasts the sends of [`Self::crash_with_unjournaled`].
    fn pair_with_default_lease() -> Self {
        Self::with_default_lease().into_pair()
    }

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

    fn expect_complete_change(&self, method: &str, index: Index, query: &str, body: &str) {
        let path = format!("timers?topic={TOPIC}&key={}{query}", self.own_key(index));
        let response = self.expect_ok(B, method, &path, body);
        assert_eq!(response.json()["complete"], true, "{response:?}");
    }

    /// `a` accepts the requests during its lease without journaling them, and is taken over.
    fn crash_with_unjournaled(&mut self, requests: Vec<Packet>) {
        assert_eq!(self.group.api(B, "GET", "status", "").status, 200);
        let clients: Vec<_> = requests.iter().map(|_| self.connect_to_a()).collect();
        self.broker.inject(&[SEND], Fault::DropRequest);
        scope(|scope| {
            for (mut client, request) in clients.into_iter().zip(requests) {
                scope.spawn(move || {
                    assert_eq!(client.call(request, TIMEOUT).unwrap().code, UNJOURNALED);
                });
            }
        });
        self.group.crash(A);
        self.broker.heal();
        self.group.await_owner(B, A);
    }

    /// The state of the message with this unique key at `a`, once that has its queue back.
    fn after_return(&self, unique_key: &str) -> serde_json::Value {
        self.group.await_recovery();
        self.expect_ok(A, "GET", &format!("timers/{unique_key}"), "").json()["messages"][0].take()
    }
}

#[test]
fn every_change_reaches_a_proxy_that_was_down() {
    let mut test = Test::pair_with_default_lease();
    let [cancelled, moved, listed, by_id] = [(); 4].map(|()| test.send(B, OK));
    let retried_key = test.producer.messages[by_id].record.key().to_owned();
    let unjournaled = [
        (cancelled, "same-tag", "tag", "cancelled"),
        (cancelled, "other-tag", "remind", "pending"),
        (moved, "rescheduled-key", "tag", "pending"),
        (listed, "listed-key", "tag", "cancelled"),
        (by_id, "unnamed-key", "tag", "pending"),
        (by_id, &retried_key, "tag", "cancelled"),
    ];
    let requests = unjournaled.map(|(other, name, tag, _)| test.with_same_keys(other, name, tag));
    test.crash_with_unjournaled(requests.into());

    test.expect_complete_change("DELETE", cancelled, "&tag=tag", "");
    test.expect_complete_change("PATCH", moved, "&expect=1", r#"{"due": "10h"}"#);
    test.expect_complete_cancel(by_id);
    let path = format!("timers/cancel?topic={TOPIC}");
    let outcome = test.expect_ok(B, "POST", &path, test.own_key(listed)).body;
    assert!(outcome.starts_with("never"), "{outcome}");

    test.group.start(A);
    for (_, name, _, state) in unjournaled {
        assert_eq!(test.after_return(name)["state"], state, "{name}");
    }
    let due_ms = test.after_return("rescheduled-key")["dueMs"].as_i64().unwrap();
    assert!(due_ms > now_ms() + 9 * HOUR);
    assert!(!test.has_set_aside(A));
}

#[test]
fn a_change_that_finds_nothing_is_recorded_and_survives_the_loss_of_its_disk() {
    let mut test = Test::pair_with_default_lease();
    let kept = test.hold();
    let requests = ["cancelled", "kept"].map(|name| test.with_same_keys(kept, name, "tag"));
    test.crash_with_unjournaled(requests.into());
    let response = test.group.api(B, "DELETE", "timers/cancelled", "");
    assert_eq!(response.status, 404, "{response:?}");
    test.group.lose(B);
    test.group.start_both();
    assert_eq!(test.after_return("cancelled")["state"], "cancelled");
    assert_eq!(test.after_return("kept")["state"], "pending");
}

#[test]
fn a_proxy_without_its_queue_takes_only_one_way_sends_and_delivers_them() {
    let mut test = Test::timed_pair();
    test.return_without_handback();
    let refused = test.producer.send(A, Kind::Single, 3_000);
    assert_eq!(test.producer.messages[refused].response.code, UNAVAILABLE);
    let one_way = test.first_attempt(refused, |record| record.born_ms = now_ms());
    test.producer.connect(A).unwrap().write(&Packet { flag: ONE_WAY, ..one_way });
    poll_until(TIMEOUT, || "a delivery".into(), || (test.deliveries(refused) > 0).then_some(()));
}
