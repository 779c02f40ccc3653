//! Named and expiring messages, on one proxy, with peers, and with journals.

mod access;
mod actors;
pub(super) mod audit;
mod command_table;
mod commands;
mod cut_over;
mod exchanges;
mod expired_cancels;
mod expiry;
mod group_export;
mod heartbeats;
mod imports;
mod modes;
mod network;
mod order;
mod outcomes;
mod peers;
mod rows;
mod saved_expired;
mod saved_files;
mod seeded;
mod selections;
pub(super) mod sender;
pub(super) mod series;
mod shared_topics;
mod teams;
mod transactions;
mod undo;
mod upgrade;

use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::Value;

use self::sender::{NamedSender, named};
use super::{A, B, Group, LONG_LEASE, SHORT_LEASE, Side, TOPIC, Timeouts, group_on_model};
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::model::Model;
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Setup};
use crate::wire::response::{BUSY, OK, UNAVAILABLE};
use crate::wire::{Packet, Record};

const NAME: &str = "order-4711";

/// The fields drop in this order.
struct Test {
    sender: NamedSender,
    group: Group,
    broker: Model,
}

impl Test {
    /// Two proxies with journals whose leases do not run out, not started yet.
    fn with_journals(setup: Setup) -> Self {
        Self::with_lease(setup, LONG_LEASE)
    }

    /// For a test that waits for a takeover or for heartbeats.
    fn with_timed_journals(setup: Setup) -> Self {
        Self::with_lease(setup, SHORT_LEASE)
    }

    fn with_lease(setup: Setup, lease: Duration) -> Self {
        let (broker, group) = group_on_model(setup, Timeouts::Long, lease);
        Self { sender: NamedSender::new(&group), group, broker }
    }

    /// Two proxies that know nothing of each other, not started yet.
    fn new(setup: Setup) -> Self {
        let mut this = Self::with_journals(setup);
        for side in [A, B] {
            this.group.flags(side).retain(|flag| flag.starts_with("--scrub-rate"));
        }
        this
    }

    /// For a test that lets timeouts expire. Call it before the proxies start.
    fn with_short_timeouts(mut self) -> Self {
        self.group.set_timeouts(Timeouts::Short);
        self.sender = NamedSender::new(&self.group);
        self
    }

    fn single(flags: &[&str]) -> Self {
        let mut this = Self::new(Setup::default());
        this.group.flags(A).extend(flags.iter().map(ToString::to_string));
        this.start(A);
        this
    }

    fn journal_pair() -> Self {
        let mut this = Self::with_journals(Setup::default());
        this.group.start_pair();
        this
    }

    /// For a test that waits for a takeover or for heartbeats.
    fn timed_pair() -> Self {
        let mut this = Self::with_timed_journals(Setup::default());
        this.group.start_pair();
        this
    }

    #[track_caller]
    fn start(&mut self, side: Side) {
        self.group.start(side);
    }

    #[track_caller]
    fn start_peers(&mut self) {
        for (side, other) in [(A, B), (B, A)] {
            let peers = format!("--peers={}", self.group.members[other].endpoint.admin);
            self.group.flags(side).push(peers);
        }
        self.group.start_both();
    }

    fn metric(&self, at: Side, name: &str) -> i64 {
        self.group.process(at).find_metric(name).expect(name)
    }

    fn send(&mut self, at: Side, message: &Record) -> Packet {
        self.sender.send(at, Kind::Single, std::slice::from_ref(message))
    }

    /// For a test with an active fault. Repeats a send while it is unconfirmed, as the guide says.
    #[track_caller]
    fn confirm_eventually(&mut self, at: Side, kind: Kind, messages: &[Record]) -> Packet {
        let is_final =
            |response: &Packet| !matches!(response.code, ..0 | BUSY | 10..=12 | UNAVAILABLE);
        let send = || Some(self.sender.send(at, kind, messages)).filter(is_final);
        poll_until(TIMEOUT, || "a final response".into(), send)
    }

    /// Sends a message once, and requires code 0.
    #[track_caller]
    fn accept(&mut self, at: Side, message: &Record) -> Packet {
        let response = self.send(at, message);
        assert_eq!(response.code, OK, "{response:?}");
        response
    }

    /// Sends a message of [`NAME`] that is due in an hour, and requires code 0.
    #[track_caller]
    fn apply(&mut self, at: Side, mode: &str) -> Record {
        let message = named(NAME, mode, HOUR);
        self.accept(at, &message);
        message
    }

    /// The messages of a name.
    #[track_caller]
    fn lookup(&self, at: Side, name: &str) -> Vec<Value> {
        let response = self.group.api(at, "GET", &format!("timers?topic={TOPIC}&name={name}"), "");
        match response.status {
            200 => response.json()["messages"].as_array().unwrap().clone(),
            404 => Vec::new(),
            _ => panic!("{response:?}"),
        }
    }

    /// The state of a message, with the finer one for `cancelled`. Empty if it is unknown.
    fn state(&self, at: Side, message: &Record) -> String {
        let rows = self.lookup(at, message.get("SCHEDULE_NAME"));
        let mut rows = rows.iter().filter(|row| row["uniqueKey"] == message.key());
        // The attempts of a retried send share their key.
        let row = rows.clone().find(|row| row["state"] != "cancelled").or(rows.next_back());
        row.and_then(|row| row["endedAs"].as_str().or(row["state"].as_str())).unwrap_or("").into()
    }

    #[track_caller]
    fn await_state(&self, at: Side, message: &Record, state: &str) {
        let describe = || format!("{state}, not {:?}", self.state(at, message));
        poll_until(TIMEOUT, describe, || (self.state(at, message) == state).then_some(()));
    }

    fn delivered(&self) -> Vec<String> {
        self.broker.read_topic(TOPIC).iter().map(|it| it.key().to_owned()).collect()
    }

    fn await_nothing_pending(&self) {
        let is_empty = |at: &Side| self.metric(*at, "store_pending") == 0;
        let is_done = || self.group.running().iter().all(is_empty).then_some(());
        poll_until(TIMEOUT, || "an empty store".into(), is_done);
    }

    /// Makes everything due that is pending, and requires exactly these arrivals in all.
    #[track_caller]
    fn finish(self, expected: &[&Record]) {
        for at in self.group.running() {
            let listed = self.group.api(at, "GET", "timers", "").json();
            for row in listed["messages"].as_array().unwrap() {
                let path = format!("timers/{}", row["id"].as_str().unwrap());
                let response = self.group.api(at, "PATCH", &path, r#"{"due": "0s"}"#);
                assert_eq!(response.json()["complete"], true, "{response:?}");
            }
        }
        self.await_nothing_pending();
        let mut delivered = self.delivered();
        let mut expected: Vec<_> = expected.iter().map(|it| it.key()).collect();
        delivered.sort();
        expected.sort_unstable();
        assert_eq!(delivered, expected);
    }

    fn expired_files(&self, at: Side) -> Vec<PathBuf> {
        expired_files(&self.group, at)
    }

    /// Runs a command with the addresses of a proxy.
    fn run(&self, at: Side, arguments: &[&str]) -> Output {
        let endpoint = &self.group.members[at].endpoint;
        let mut command = Command::new(crate::BINARY);
        command.env("ROCKETMQ_TIMER_PROXY_ADMIN", &endpoint.admin);
        command.env("ROCKETMQ_TIMER_PROXY_LISTEN", &endpoint.namesrv);
        command.args(arguments).output().unwrap()
    }

    /// Requires an exit code, and returns the output.
    #[track_caller]
    fn expect_exit(&self, at: Side, arguments: &[&str], code: i32) -> String {
        let Output { status, stdout, stderr } = self.run(at, arguments);
        let text = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        assert_eq!(status.code(), Some(code), "{arguments:?}: {status}: {text}");
        text
    }
}

fn expired_files(group: &Group, at: Side) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(group.data_dir(at).join("expired")).into_iter().flatten();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == "jsonl")).collect()
}

#[track_caller]
fn assert_response(response: &Packet, code: i32, remark: &str) {
    assert!(response.code == code && response.remark.contains(remark), "{response:?}");
}
