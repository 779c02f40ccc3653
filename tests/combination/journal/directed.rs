//! Directed scenarios against the model broker.

mod after_takeover;
mod availability;
mod bad_input;
mod broken_brokers;
mod cancel_records;
mod clusters;
mod defaults;
mod during_load;
mod empty_journals;
mod example;
mod expired_queue;
mod fence;
mod full_broker;
mod handback;
mod identity;
mod lifecycle;
mod lost_broker;
mod migration;
mod missed_changes;
mod outdated_peer;
mod readiness;
mod reassignment;
mod renames;
mod roster;
mod selections;
mod slave_outage;
mod standby_restart;
mod standbys;
mod takeover;
mod unconfirmed_cancels;
mod unfinished;
mod upgrade;

use std::process::Command;
use std::time::Duration;

use test_support::command::Output;

use super::producer::{Index, Producer};
use super::{
    A, DEFAULT_LEASE, Group, LONG_LEASE, SHORT_LEASE, Side, TOPIC, Timeouts, group_on_model,
};
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::http::Response;
use crate::model::Model;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Kind, Setup};
use crate::wire::request::SEND;
use crate::wire::response::{BUSY, NO_SLAVE, OK};

const JOURNAL_A: &str = "RTP_JOURNAL_a";

/// The fields drop in this order.
struct Test {
    producer: Producer,
    group: Group,
    broker: Model,
}

impl Test {
    /// Its leases do not run out. The proxies are not started yet.
    fn new(setup: Setup) -> Self {
        Self::with(setup, Timeouts::Long, LONG_LEASE)
    }

    /// For a test that waits for a takeover or for heartbeats. The proxies are not started yet.
    fn timed() -> Self {
        Self::with(Setup::default(), Timeouts::Long, SHORT_LEASE)
    }

    /// Like [`Self::timed`], for a test whose lease must outlast a request that waits in vain.
    fn with_default_lease() -> Self {
        Self::with(Setup::default(), Timeouts::Long, DEFAULT_LEASE)
    }

    fn with(setup: Setup, timeouts: Timeouts, lease: Duration) -> Self {
        let (broker, group) = group_on_model(setup, timeouts, lease);
        Self { producer: group.producer(), group, broker }
    }

    fn single() -> Self {
        Self::new(Setup::default()).into_single()
    }

    fn timed_single() -> Self {
        Self::timed().into_single()
    }

    fn pair() -> Self {
        Self::new(Setup::default()).into_pair()
    }

    fn timed_pair() -> Self {
        Self::timed().into_pair()
    }

    /// For a test that lets the timeouts of requests expire too.
    fn pair_with_short_timeouts() -> Self {
        Self::with(Setup::default(), Timeouts::Short, SHORT_LEASE).into_pair()
    }

    fn timed_with_large_messages() -> Self {
        let mut this = Self::timed();
        this.group.has_small_segments = false;
        this.into_single()
    }

    fn into_single(mut self) -> Self {
        self.start_owner();
        self
    }

    fn into_pair(mut self) -> Self {
        self.group.start_pair();
        self
    }

    #[track_caller]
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

    /// The broker stalls during a send at `a`, which cannot foresee that. It then rejects all sends.
    #[track_caller]
    fn hold_unjournaled(&mut self) -> Index {
        self.broker.inject(&[SEND], Fault::DropRequest);
        let index = self.send(A, NO_SLAVE);
        self.broker.inject(&[SEND], Fault::Reject(BUSY));
        self.broker.close_stalled_connections();
        index
    }

    #[track_caller]
    fn state(&self, at: Side, index: Index) -> String {
        let path = format!("timers/{}", self.producer.messages[index].id);
        let found = self.group.api(at, "GET", &path, "");
        assert!(matches!(found.status, 200 | 404), "{found:?}");
        found.json()["messages"][0]["state"].as_str().unwrap_or_default().into()
    }

    fn deliveries(&self, index: Index) -> usize {
        let key = self.producer.messages[index].record.key();
        self.broker.read_topic(TOPIC).iter().filter(|it| it.key() == key).count()
    }

    #[track_caller]
    fn deliver(&mut self, at: Side, index: Index) {
        assert_eq!(self.deliveries(index), 0);
        assert_eq!(self.producer.reschedule(at, index, 1), "moved");
        let is_done = || self.deliveries(index) > 0 && self.state(at, index) == "delivered";
        poll_until(TIMEOUT, || "a delivery".into(), || is_done().then_some(()));
        // Its tombstone may be in the outbox of either proxy.
        self.group.settle();
    }

    /// Requires exit code 0, and returns the output.
    #[track_caller]
    fn run_command(&self, at: Side, line: &str) -> String {
        let member = &self.group.members[at];
        let mut command = Command::new(&member.settings.binary);
        command.args(line.split(' ')).args(["--admin", &member.endpoint.admin]);
        let output = Output::of(&mut command);
        assert!(output.succeeded(), "{line}: {}", output.text());
        output.stdout
    }

    /// Makes one request, and requires status 200.
    #[track_caller]
    fn expect_ok(&self, at: Side, method: &str, path: &str, body: &str) -> Response {
        let response = self.group.api(at, method, path, body);
        assert_eq!(response.status, 200, "{method} {path}: {response:?}");
        response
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
        self.group.settle();
        self.group.faults.clear();
        self.group.may_repeat_commits = false;
        let report = self.group.audit(self.producer, || self.broker.read_topic(TOPIC));
        assert!(report.violations.is_empty(), "{:#?}\n{}", report.violations, report.proxy_log);
    }
}
