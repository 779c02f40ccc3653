//! Every change records who has made it, whichever proxy executes it.

use serde_json::{Value, json};

use super::Test;
use super::sender::{named, unnamed};
use super::series::series;
use crate::accounts::Account;
use crate::http::Request;
use crate::journal::{A, B, GROUP, Side, TOPIC};
use crate::scenario::{Decision, HOUR, Kind};
use crate::wire::response::OK;
use crate::wire::{Packet, Record, request};

/// The name of a message, and who has ended it.
type Ending = (&'static str, Value);

fn client(means: &str) -> Value {
    json!({"means": means, "address": "127.0.0.1", "account": Account::Publisher.key()})
}

fn caller(means: &str, selected_by: &str) -> Value {
    json!({"means": means, "selectedBy": selected_by, "address": "127.0.0.1"})
}

fn cancelling_send(target: &Record) -> Record {
    let mut send = unnamed(0);
    send.set("TIMER_DEL_UNIQKEY", target.key());
    send
}

impl Test {
    /// Holds a message with this name at `A`.
    #[track_caller]
    fn hold_at_a(&mut self, name: &str) -> (Record, Packet) {
        let message = named(name, "replace", HOUR);
        let response = self.accept(A, &message);
        (message, response)
    }

    #[track_caller]
    fn expect_change(&self, at: Side, request: Request) {
        let response = self.group.members[at].endpoint.send(request);
        assert_eq!(response.status, 200, "{response:?}");
    }

    /// The first completed message of a name.
    #[track_caller]
    fn completed_of_name(&self, at: Side, name: &str) -> Value {
        let rows = self.lookup(at, name);
        let completed = rows.iter().find(|row| row["ended"].is_string());
        completed.unwrap_or_else(|| panic!("{name}: {rows:?}")).clone()
    }

    #[track_caller]
    fn assert_endings(&self, at: Side, endings: &[Ending]) {
        for (name, actor) in endings {
            assert_eq!(&self.completed_of_name(at, name)["endedBy"], actor, "{name}");
        }
    }

    /// Cancels a message of `A` by each means of a client that is connected to `at`.
    fn cancel_as_client(&mut self, at: Side) -> Vec<Ending> {
        let (message, _) = self.hold_at_a("sent");
        self.accept(at, &cancelling_send(&message));

        let (message, _) = self.hold_at_a("batched");
        let batch = [cancelling_send(&message), unnamed(HOUR)];
        assert_eq!(self.sender.send(at, Kind::Batch, &batch).code, OK);

        let (_, held) = self.hold_at_a("recalled");
        let handle = held.get("recallHandle");
        let fields = [("producerGroup", GROUP), ("topic", TOPIC), ("recallHandle", handle)];
        assert_eq!(self.sender.call(at, Packet::new(request::RECALL, &fields)).code, OK);

        self.hold_at_a("named");
        self.accept(at, &named("named", "cancel", 0));

        self.accept(A, &series("series", "1h"));
        self.accept(at, &named("series", "cancel", 0));
        vec![
            ("sent", client("cancelling-send")),
            ("batched", client("cancelling-send")),
            ("recalled", client("recall")),
            ("named", client("named-send")),
            ("series", client("named-send")),
        ]
    }

    /// Cancels a message of `A` by each means of the admin API of `at`.
    fn cancel_as_operator(&mut self, at: Side) -> Vec<Ending> {
        let (_, held) = self.hold_at_a("by-id");
        let by_id = Request::api("DELETE", &format!("timers/{}", held.get("msgId")));
        self.expect_change(at, by_id.header("x-timer-proxy-console", "1"));

        let (message, _) = self.hold_at_a("by-key");
        let by_key = format!("timers?topic={TOPIC}&key={}", message.key());
        self.expect_change(at, Request::api("DELETE", &by_key));

        self.hold_at_a("by-name");
        self.expect_exit(at, &["cancel", "--topic", TOPIC, "--name", "by-name"], 0);

        let (message, _) = self.hold_at_a("by-list");
        self.expect_change(at, Request::api("POST", "timers/cancel").body(message.key()));

        self.accept(A, &named("by-range", "replace", 5 * HOUR));
        let range = format!("timers?topic={TOPIC}&from=4h&to=6h");
        let preview = self.group.api(at, "DELETE", &range, "").json();
        let confirmed = format!("{range}&confirm={}", preview["confirm"].as_str().unwrap());
        self.expect_change(at, Request::api("DELETE", &confirmed));
        vec![
            ("by-id", caller("console", "id")),
            ("by-key", caller("api", "key")),
            ("by-name", caller("cli", "name")),
            ("by-list", caller("api", "list")),
            ("by-range", caller("api", "filter")),
        ]
    }

    /// Replaces a message and a series of `A` through `at`.
    fn replace_as_client(&mut self, at: Side) -> Vec<Ending> {
        self.hold_at_a("replaced");
        self.accept(at, &named("replaced", "replace", HOUR));

        self.accept(A, &series("registered", "1h"));
        self.accept(at, &series("registered", "2h"));
        vec![("replaced", client("named-send")), ("registered", client("named-send"))]
    }

    #[track_caller]
    pub(super) fn reschedule_name(&self, at: Side, name: &str, due: &str) {
        let request = Request::api("PATCH", &format!("timers?topic={TOPIC}&name={name}"));
        self.expect_change(at, request.body(&json!({"due": due}).to_string()));
    }
}

#[test]
fn each_means_is_recorded_and_outlasts_a_restart() {
    let mut test = Test::single(&[]);
    let mut endings = test.cancel_as_client(A);
    endings.extend(test.cancel_as_operator(A));
    endings.extend(test.replace_as_client(A));
    let (old, _) = test.hold_at_a("committed");
    let half = test.prepare(named("committed", "replace", HOUR));
    assert_eq!(test.end(&half, Decision::Commit), OK);
    test.await_state(A, &old, "replaced");
    endings.push(("committed", client("commit")));
    test.assert_endings(A, &endings);

    test.group.stop(A);
    test.start(A);
    test.assert_endings(A, &endings);
    for name in ["named", "replaced"] {
        let shown = test.expect_exit(A, &["find", "--topic", TOPIC, "--name", name], 0);
        assert!(shown.contains("named-send from 127.0.0.1, account Publisher-key"), "{shown}");
    }
}

#[test]
fn the_last_reschedule_is_shown_before_and_after_the_delivery() {
    let mut test = Test::single(&[]);
    let (message, held) = test.hold_at_a("moved");
    assert!(test.lookup(A, "moved")[0]["rescheduledBy"].is_null());
    test.reschedule_name(A, "moved", "2h");
    assert_eq!(test.lookup(A, "moved")[0]["rescheduledBy"], caller("api", "name"));
    let shown = test.expect_exit(A, &["find", held.get("msgId")], 0);
    assert!(shown.contains(": api by name from 127.0.0.1"), "{shown}");

    test.group.process(A).deliver_now(held.get("msgId"));
    test.await_state(A, &message, "delivered");
    let row = test.completed_of_name(A, "moved");
    assert_eq!(row["rescheduledBy"], caller("api", "id"));
    let [accepted, rescheduled, ended] =
        ["accepted", "rescheduled", "ended"].map(|field| row[field].as_str().unwrap());
    assert!(accepted <= rescheduled && rescheduled <= ended && row["endedBy"].is_null(), "{row}");
}

#[test]
fn a_peer_records_the_original_actor_and_a_standby_keeps_it() {
    let mut test = Test::journal_pair();
    let replaced = test.replace_as_client(B);
    test.assert_endings(B, &replaced);
    let mut endings = test.cancel_as_client(B);
    endings.extend(test.cancel_as_operator(B));
    for name in ["moved", "moved-and-cancelled"] {
        test.hold_at_a(name);
        test.reschedule_name(B, name, "2h");
    }
    test.accept(B, &named("moved-and-cancelled", "cancel", 0));
    endings.push(("moved-and-cancelled", client("named-send")));
    test.assert_endings(B, &endings);

    test.group.stop(A);
    test.group.await_owner(B, A);
    test.group.settle();
    test.assert_endings(B, &endings);
    for name in ["moved", "moved-and-cancelled"] {
        assert_eq!(test.lookup(B, name)[0]["rescheduledBy"], caller("api", "name"), "{name}");
    }
}
