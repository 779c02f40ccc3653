//! A broker that returns under a new name, and imports for a broker that the cluster never had.

use serde_json::Value;

use super::Test;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::journal::producer::By;
use crate::journal::{A, B, NAMES, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::Setup;

impl Test {
    /// What the proxy `at` reports about the queues of `a`.
    fn queues(&self, at: Side) -> Vec<Value> {
        let body = self.group.api(at, "GET", "journal", "").json();
        let mut queues = body["journals"].as_array().cloned().unwrap_or_default();
        queues.retain(|it| it["journal"] == "a" && it["name"] == NAMES[at]);
        queues
    }

    #[track_caller]
    fn await_queue(&self, at: Side, broker: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let find =
            || self.queues(at).into_iter().find(|it| it["broker"] == broker && condition(it));
        poll_until(TIMEOUT, || format!("the queue on {broker}: {:?}", self.queues(at)), find)
    }

    #[track_caller]
    fn await_messages(&self, at: Side, broker: &str, count: u64) {
        let has_all = |it: &Value| it["messages"] == count && it["unprotected"] == 0;
        let queue = self.await_queue(at, broker, |it| it["role"] == "owner" && has_all(it));
        assert_eq!(queue["problems"], Value::Array(Vec::new()));
    }

    fn await_only_queue(&self, at: Side, broker: &str) {
        let is_alone = || matches!(&self.queues(at)[..], [it] if it["broker"] == broker);
        poll_until(TIMEOUT, || format!("{:?}", self.queues(at)), || is_alone().then_some(()));
    }

    fn rename(&mut self, name: &'static str) {
        self.broker.rename_broker(name);
        self.producer.disconnect();
    }
}

#[test]
fn a_renamed_brokers_queue_keeps_its_lease_and_its_standby() {
    let mut test = Test::pair();
    let [delivered, cancelled, taken_over] = [(); 3].map(|()| test.hold());
    test.rename("broker-c");
    test.await_messages(A, "broker-c", 0);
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
    test.await_only_queue(B, "broker-c");
    test.group.start(A);
    test.await_messages(A, "broker-c", 1);
    test.producer.disconnect();
    test.deliver(A, new);
    test.finish();
}

#[test]
fn a_former_name_that_returns_is_journaled_again() {
    let mut test = Test::single();
    test.rename("broker-c");
    test.await_only_queue(A, "broker-c");
    test.await_messages(A, "broker-c", 0);
    test.hold();
    test.rename("broker-a");
    test.await_messages(A, "broker-a", 0);
    test.hold();
    test.await_messages(A, "broker-c", 1);
    test.replace_machine();
    test.await_messages(A, "broker-c", 1);
    test.await_messages(A, "broker-a", 1);
    test.finish();
}

#[test]
fn an_empty_directory_names_the_redirect_that_recovers_a_former_name() {
    let mut test = Test::single();
    let message = test.hold();
    test.group.lose(A);
    test.rename("broker-c");
    test.group.start(A);
    let command = "run `redirect broker-a broker-c`";
    test.await_queue(A, "broker-c", |it| it["problems"].to_string().contains(command));
    assert_eq!(test.group.api(A, "PUT", "redirects?from=broker-a&to=broker-c", "").status, 200);
    test.await_messages(A, "broker-a", 1);
    test.await_messages(A, "broker-c", 0);
    test.deliver(A, message);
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
    let mut test = Test::new(Setup::default());
    test.rename("broker-c");
    test.start_owner();
    assert_eq!(test.group.api(A, "PUT", "redirects?from=broker-a&to=broker-c", "").status, 200);
    assert_eq!(test.group.api(A, "POST", "import", &export).status, 200);
    test.replace_machine();
    test.await_messages(A, "broker-c", 1);
    test.await_only_queue(A, "broker-c");
    assert_eq!(test.broker.read_topic(TOPIC).len(), 0);
}
