//! Recurring messages. The tests without journals step the proxies' clocks between occurrences.

mod access;
mod brokers;
mod cancels;
mod capacity;
mod commands;
mod dialects;
mod faults;
mod occurrences;
mod pauses;
mod registrations;
mod sends;
mod takeover;
mod transfers;

use serde_json::Value;

use super::Test;
use super::sender::{DUE, named};
use crate::backend::Backend;
use crate::child_guard::{now_ms, poll_until};
use crate::clock::{Clock, Timeline};
use crate::journal::{A, B, Side, TOPIC};
use crate::ledger::audit::DUE_TIMESTAMP;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Kind, Setup};
use crate::wire::request::ALL_SENDS;
use crate::wire::response::OK;
use crate::wire::{Packet, Record};

/// A registration. Its tag is its name.
pub(in crate::journal) fn series(name: &str, rule: &str) -> Record {
    let mut message = named(name, "repeat", 0);
    message.set("SCHEDULE_REPEAT", rule);
    message.set("TAGS", name);
    message
}

fn due_of(occurrence: &Record) -> i64 {
    occurrence.number(DUE_TIMESTAMP).unwrap()
}

pub(super) fn await_condition(what: &str, mut is_met: impl FnMut() -> bool) {
    poll_until(TIMEOUT, || what.into(), || is_met().then_some(()));
}

impl Test {
    /// The series of a proxy and its peers.
    fn list_series(&self, at: Side) -> Vec<Value> {
        let response = self.group.api(at, "GET", "timers?state=series", "");
        assert_eq!(response.status, 200, "{response:?}");
        response.json()["messages"].as_array().unwrap().clone()
    }

    /// What the broker has stored. Asserts that exactly the duplicates share a key.
    fn occurrences(&self, name: &str) -> Vec<Record> {
        let mut all = self.broker.read_topic(TOPIC);
        for first in &all {
            for second in &all {
                let is_duplicate =
                    first.get("TAGS") == second.get("TAGS") && due_of(first) == due_of(second);
                assert_eq!(first.key() == second.key(), is_duplicate, "{first:?} {second:?}");
            }
        }
        all.retain(|it| it.get("TAGS") == name);
        all
    }
}

/// Proxies whose clocks start at the real time. Hours count from then.
struct Stepped {
    test: Test,
    clocks: [(Clock, Timeline); 2],
    start_ms: i64,
}

impl Stepped {
    /// The proxies are not started yet.
    fn new(mut test: Test) -> Self {
        let clocks = [A, B].map(|side| Clock::install(&mut test.group.members[side].settings, 0));
        let mut this = Self { test, clocks, start_ms: now_ms() };
        this.set_hour(0);
        this
    }

    fn single() -> Self {
        let mut this = Self::new(Test::new(Setup::default()));
        this.test.start(A);
        this
    }

    fn peers() -> Self {
        let mut this = Self::new(Test::new(Setup::default()));
        this.test.start_peers();
        this
    }

    fn time_of(&self, hour: i64) -> i64 {
        self.start_ms + hour * HOUR
    }

    fn now(&self) -> i64 {
        self.clocks[A].1.now()
    }

    fn set_time(&mut self, time_ms: i64) {
        for (clock, timeline) in &mut self.clocks {
            let by_ms = time_ms - timeline.now();
            clock.step(timeline, by_ms);
        }
    }

    fn set_hour(&mut self, hour: i64) {
        self.set_time(self.time_of(hour));
    }

    /// A series that is due at every hour from 1 on.
    fn hourly(&self, name: &str) -> Record {
        let mut message = series(name, "1h");
        message.set(DUE, self.time_of(1));
        message
    }

    fn send(&mut self, at: Side, message: &Record) -> Packet {
        let message = Record { born_ms: self.now(), ..message.clone() };
        self.test.sender.send_as_born(at, Kind::Single, &[message])
    }

    /// Sends a message once, and requires code 0.
    #[track_caller]
    fn accept(&mut self, at: Side, message: &Record) -> Packet {
        let response = self.send(at, message);
        assert_eq!(response.code, OK, "{response:?}");
        response
    }

    #[track_caller]
    fn register(&mut self, at: Side, name: &str) {
        self.accept(at, &self.hourly(name));
    }

    /// Waits until there is exactly one series, which is due at this hour.
    fn await_due(&self, hour: i64) {
        let list = || self.test.list_series(self.test.group.running()[0]);
        let is_due = || matches!(&list()[..], [row] if row["dueMs"] == self.time_of(hour));
        let describe = || format!("a series at {}: {:?}", self.time_of(hour), list());
        poll_until(TIMEOUT, describe, || is_due().then_some(()));
    }

    /// Steps to an hour, and waits for the advance to the next one.
    fn deliver(&mut self, hour: i64) {
        self.set_hour(hour);
        self.await_due(hour + 1);
    }

    /// Steps to an hour, and waits until a delivery has met the fault.
    fn begin_delivery(&mut self, hour: i64, fault: Fault) {
        let hits = self.test.broker.fault_hits().len();
        self.test.broker.inject(ALL_SENDS, fault);
        self.set_hour(hour);
        await_condition("a delivery", || self.test.broker.fault_hits().len() > hits);
    }

    /// The hour and the outcome of each recent run of the only series, newest first.
    fn runs(&self) -> Vec<String> {
        let describe = |it: &Value| {
            let hour = (it["dueMs"].as_i64().unwrap() - self.start_ms) / HOUR;
            let merged = if it["merged"] == true { " merged" } else { "" };
            format!("{hour} {}{merged}", it["outcome"].as_str().unwrap())
        };
        self.test.list_series(A)[0]["series"]["runs"]
            .as_array()
            .unwrap()
            .iter()
            .map(describe)
            .collect()
    }

    fn delivered_hours(&self, name: &str) -> Vec<i64> {
        let hour = |occurrence: &Record| {
            let elapsed_ms = due_of(occurrence) - self.start_ms;
            assert_eq!(elapsed_ms % HOUR, 0, "{occurrence:?}");
            elapsed_ms / HOUR
        };
        self.test.occurrences(name).iter().map(hour).collect()
    }
}
