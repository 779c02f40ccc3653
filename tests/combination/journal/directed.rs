//! Directed scenarios against the model broker.

mod after_takeover;
mod availability;
mod bad_input;
mod broken_brokers;
mod cancel_records;
mod during_load;
mod expired_queue;
mod fence;
mod handback;
mod identity;
mod lifecycle;
mod lost_broker;
mod missed_changes;
mod readiness;
mod reassignment;
mod renames;
mod roster;
mod standby_restart;
mod takeover;
mod unconfirmed_cancels;
mod unreplicated_changes;
mod upgrade;

use std::process::Command;

use serde_json::Value;

use super::producer::{Index, Producer};
use super::{A, Group, Side, TOPIC, Timeouts, group_on_model};
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::model::Model;
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Setup};
use crate::wire::response::OK;

const JOURNAL_A: &str = "RTP_JOURNAL_a";

/// The fields drop in this order.
struct Test {
    producer: Producer,
    group: Group,
    broker: Model,
}

impl Test {
    fn new(setup: Setup) -> Self {
        Self::with_timeouts(setup, Timeouts::Long)
    }

    fn with_timeouts(setup: Setup, timeouts: Timeouts) -> Self {
        let (broker, group) = group_on_model(setup, timeouts);
        Self { producer: group.producer(), group, broker }
    }

    fn single() -> Self {
        let mut this = Self::new(Setup::default());
        this.start_owner();
        this
    }

    fn with_large_messages() -> Self {
        let mut this = Self::new(Setup::default());
        this.group.has_small_segments = false;
        this.start_owner();
        this
    }

    fn pair() -> Self {
        let mut this = Self::new(Setup::default());
        this.group.start_pair();
        this
    }

    fn start_owner(&mut self) {
        self.group.start(A);
        self.group.await_owner(A, A);
        self.producer.disconnect();
    }

    /// Loses the machine of `a`, and recovers on an empty directory.
    fn replace_machine(&mut self) {
        self.group.lose(A);
        self.start_owner();
    }

    /// Sends a message that is due in an hour, and checks the response code.
    #[track_caller]
    fn send(&mut self, at: Side, code: i32) -> Index {
        let index = self.producer.send(at, Kind::Single, HOUR);
        let response = &self.producer.messages[index].response;
        assert_eq!(response.code, code, "{response:?}");
        index
    }

    #[track_caller]
    fn hold(&mut self) -> Index {
        self.send(A, OK)
    }

    fn state(&self, at: Side, index: Index) -> String {
        let path = format!("timers/{}", self.producer.messages[index].id);
        let lookup = || Some(self.group.api(at, "GET", &path, "")).filter(|it| it.status != 503);
        let found = poll_until(TIMEOUT, || "a lookup".into(), lookup).json();
        found["messages"][0]["state"].as_str().unwrap_or_default().into()
    }

    fn deliveries(&self, index: Index) -> usize {
        let key = self.producer.messages[index].record.key();
        self.broker.read_topic(TOPIC).iter().filter(|it| it.key() == key).count()
    }

    #[track_caller]
    fn deliver(&mut self, at: Side, index: Index) {
        assert_eq!(self.deliveries(index), 0);
        self.producer.reschedule(at, index, 1);
        let is_done = || self.deliveries(index) > 0 && self.state(at, index) == "delivered";
        poll_until(TIMEOUT, || "a delivery".into(), || is_done().then_some(()));
        // The lag is also zero in the first millisecond of the tombstone's wait.
        let mut polls = 0;
        let is_journaled = || {
            let journals = self.group.api(at, "GET", "journal", "").json()["journals"].take();
            let is_behind = |it: &Value| it["role"] == "owner" && it["lagMs"] != 0;
            polls += 1;
            (polls > 1 && !journals.as_array()?.iter().any(is_behind)).then_some(())
        };
        poll_until(TIMEOUT, || "the tombstone".into(), is_journaled);
    }

    /// Repeats a command until it succeeds, because a proxy that has just started may refuse it.
    #[track_caller]
    fn run_command(&self, at: Side, line: &str) {
        let member = &self.group.members[at];
        let run = || {
            let mut command = Command::new(&member.settings.binary);
            command.args(line.split(' ')).args(["--admin", &member.endpoint.admin]);
            let output = command.output().unwrap();
            assert_ne!(output.status.code(), Some(64), "{line}: {output:?}");
            output
        };
        poll_until(TIMEOUT, || format!("{:?}", run()), || run().status.success().then_some(()));
    }

    /// Runs the command with this start that `status` prints. Every mention must be the same.
    #[track_caller]
    fn run_remedy(&self, at: Side, start: &str) {
        let printed = || Some(self.status(at)).filter(|it| it.contains(start));
        let status = poll_until(TIMEOUT, || self.status(at), printed);
        let mut lines: Vec<_> = status.split('`').filter(|it| it.starts_with(start)).collect();
        lines.dedup();
        assert_eq!(lines.len(), 1, "{lines:?}");
        self.run_command(at, lines[0]);
    }

    /// Delivers what is pending. No message may arrive twice.
    fn finish(mut self) {
        self.group.faults.clear();
        self.group.may_repeat_commits = false;
        let report = self.group.audit(self.producer, || self.broker.read_topic(TOPIC));
        assert!(report.violations.is_empty(), "{:#?}\n{}", report.violations, report.proxy_log);
    }
}
