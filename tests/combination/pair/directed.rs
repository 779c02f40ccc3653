//! Fixed two-proxy scenarios. Besides its own assertions, each ends with the audit: every message
//! that was not cancelled is delivered once, and no other.

mod compaction;
mod evacuation;
mod in_doubt;
mod mixed;
mod operator;
mod peers;

use std::panic::{AssertUnwindSafe, catch_unwind};

use serde_json::Value;

use super::interceptor::Mode;
use super::step::{By, Evacuation, Fault};
use super::{A, B, Pair, Peers, Side, TOPIC};
use crate::child_guard::now_ms;
use crate::command::Output;
use crate::process::Settings;
use crate::scenario::{HOUR, Kind, Message, MessageId, Property, Send};

fn check(peers: Peers, test: impl FnOnce(&mut Pair)) {
    check_with(peers, |_, _| {}, test);
}

fn check_with(peers: Peers, configure: impl Fn(Side, &mut Settings), test: impl FnOnce(&mut Pair)) {
    let mut pair = Pair::start(peers, configure);
    let result = catch_unwind(AssertUnwindSafe(|| {
        test(&mut pair);
        pair.finish();
    }));
    let mut report = pair.into_report();
    if result.is_err() || !report.violations.is_empty() {
        let thread = std::thread::current();
        let name = thread.name().and_then(|name| name.rsplit("::").next()).unwrap();
        report.publish(name, ("peers", peers));
        panic!("{name} failed");
    }
}

impl Pair {
    fn send_one(&mut self, at: Side, kind: Kind, delay_ms: i64) -> MessageId {
        self.send(at, &Send::new(kind, &[Message::Delayed(Property::DelayMs, delay_ms)]))
    }

    /// Sends messages that are due in an hour.
    fn hold<const N: usize>(&mut self, at: Side) -> [MessageId; N] {
        [(); N].map(|()| self.send_one(at, Kind::Single, HOUR))
    }

    /// Evacuates until the proxy is empty.
    fn evacuate(&mut self, from: Side) {
        self.wait_for("an evacuation to complete", |this| {
            this.evacuate_while(Evacuation::of(from), |_| {}) == 200
                && this.nodes[from].owned().is_some_and(|timers| timers.is_empty())
        });
    }

    /// Leaves all messages of A in doubt, and B unreachable for it.
    fn interrupt_handoff(&mut self, fault: Fault) {
        // The key indexes open after the ready line, and the evacuation is not retried.
        for side in [A, B] {
            self.get(side, "timers?key=none");
        }
        assert_eq!(self.evacuate_while(Evacuation::of(A).with(fault, Mode::DropAll), |_| {}), 504);
    }

    /// Waits until a proxy that was going to deliver the message has had a second to do so.
    fn await_overdue(&mut self, id: MessageId) {
        let time = self.ledger.entries[id].earliest_due().max(now_ms()) + 1000;
        self.wait_for("the due time to pass", |_| now_ms() > time);
    }

    /// During a fault, it repeats the request while the status is 503.
    fn get(&mut self, at: Side, path: &str) -> Value {
        let mut json = Value::Null;
        self.wait_for(path, |this| {
            let response = this.api(at, "GET", path, "");
            assert!(response.status != 503 || !this.is_healthy(), "{path}: {response:?}");
            json = response.json();
            response.status != 503
        });
        json
    }

    fn state(&mut self, at: Side, by: By, id: MessageId) -> Value {
        self.get(at, &self.path(by, id))["messages"][0]["state"].take()
    }

    /// This proxy's own view of the topic.
    fn topic(&self, side: Side) -> Value {
        let json = self.nodes[side].local("topics").unwrap_or_default();
        let mut topics = json["topics"].as_array().into_iter().flatten();
        topics.find(|one| one["topic"] == TOPIC).cloned().unwrap_or_default()
    }

    fn cli(&mut self, at: Side, args: &[&str]) -> Output {
        let output = self.nodes[at].process.run(args);
        self.trace(format!("  {at}: {args:?} -> {output:?}"));
        output
    }

    /// Runs a command that must succeed, and returns its stdout.
    fn run(&mut self, at: Side, args: &[&str]) -> String {
        let output = self.cli(at, args);
        assert_eq!(output.code, Some(0), "{args:?}: {output:?}");
        output.stdout
    }
}
