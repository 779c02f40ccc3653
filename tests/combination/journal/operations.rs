//! Routine operations on a pair of proxies in front of two stock brokers, as the guide describes
//! them. `tests/run.sh operations` runs these tests.
//!
//! ```text
//! traffic ─► proxy a ─┬─► broker-a ─┬─► consumer
//!         ─► proxy b ─┴─► broker-b ─┘
//! ```
//!
//! A test is a sequence of events on one [`Site`]. Each event runs under load. Afterwards, `claims`
//! compares `status` with the ledger, and the audit checks the deliveries of all events so far.

mod accounts;
mod applications;
mod brokers;
mod claims;
mod consumer;
mod disks;
mod membership;
mod procedures;
mod proxies;
mod servers;
mod slaves;
mod topics;
mod traffic;

use std::time::{Duration, Instant};

use self::servers::Servers;
use self::traffic::Traffic;
use super::producer::{By, Index, Producer, Promise};
use super::{A, B, Group, Member, SHORT_LEASE, Side};
use crate::child_guard::poll_until;
use crate::proxy::create_store;
use crate::report::Report;
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind};
use crate::wire::response::OK;

/// The third proxy, which only some tests start.
const C: Side = 2;
const BROKER_A: &str = "broker-a";
const BROKER_B: &str = "broker-b";
const BROKER_C: &str = "broker-c";

/// What a proxy finds when it starts again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disk {
    Kept,
    Empty,
}

const DISKS: [Disk; 2] = [Disk::Kept, Disk::Empty];

/// The fields drop in this order.
struct Site {
    traffic: Option<Traffic>,
    /// The messages of all events, except those of the running traffic.
    ledger: Producer,
    group: Group,
    servers: Servers,
    /// How the traffic names a message in a cancel.
    cancel_by: &'static [By],
    /// The codes of the conditions that `status` may report after an event.
    expected_conditions: Vec<&'static str>,
}

impl Site {
    /// A running pair in front of two asynchronous masters.
    fn start() -> Self {
        let mut site = Self::new(Servers::with_two_masters(""));
        site.start_pair();
        site
    }

    /// The proxies are not started yet.
    fn new(servers: Servers) -> Self {
        Self::with_lease(servers, SHORT_LEASE)
    }

    fn with_lease(servers: Servers, lease: Duration) -> Self {
        let mut group = Group::new(&servers.namesrv, lease);
        group.members.push(Member::new(C, &servers.namesrv, lease));
        // Small segments make restarts quick, but a prepared directory is not an empty disk. So
        // only the first directories have them.
        group.has_small_segments = false;
        [A, B, C].into_iter().for_each(|side| create_store(&group.data_dir(side), side as u64 + 1));
        let mut site = Self {
            traffic: None,
            ledger: group.producer(),
            group,
            servers,
            cancel_by: &[By::Id, By::UniqueKey, By::RecallHandle],
            expected_conditions: Vec::new(),
        };
        site.set_members(&[A, B]);
        site
    }

    fn start_pair(&mut self) {
        self.group.start_unsettled(A);
        self.group.start_unsettled(B);
        self.await_standbys();
    }

    /// Runs `action` under load, with messages pending at every proxy and broker, and checks the
    /// result.
    fn event(&mut self, name: &str, action: impl FnOnce(&mut Self)) {
        let (start, first) = (Instant::now(), self.ledger.messages.len());
        self.ledger.trace(format!("event: {name}"));
        eprintln!("started: {name}");
        self.hold_everywhere();
        self.start_traffic();
        action(self);
        self.await_traffic();
        self.quiesce();
        let mut report = self.group.audit_so_far(&mut self.ledger, || self.servers.delivered());
        self.check_repeats(&mut report);
        if !report.violations.is_empty() {
            self.fail(name, report);
        }
        self.await_true_status();
        let counts = self.assert_coverage(first);
        let is_duplicate = |(event, _): &(&String, &usize)| event.starts_with("duplicates");
        let duplicates: usize = report.coverage.iter().filter(is_duplicate).map(|it| it.1).sum();
        eprintln!(
            "passed: {name}: {counts}, {duplicates} duplicates so far, {:.0?}",
            start.elapsed()
        );
        self.ledger.report.trace = report.trace;
    }

    fn fail(&self, name: &str, mut report: Report) -> ! {
        report.publish(&format!("{}-ledger", test_name()), name);
        panic!("{name}: {} violations", report.violations.len());
    }

    /// Asserts that the messages from `first` on gave the audit something to check.
    fn assert_coverage(&self, first: Index) -> String {
        let messages = &self.ledger.messages[first..];
        let with = |promise| messages.iter().filter(move |it| it.promise == promise);
        let delivered = with(Promise::Arrives).count();
        let transactions = with(Promise::Arrives).filter(|it| it.kind == Kind::Half).count();
        let cancelled = with(Promise::Cancelled).count();
        let open = with(Promise::Open).count();
        let counts = format!(
            "{delivered} delivered ({transactions} transactions), {cancelled} cancelled, \
             {open} without a promise"
        );
        assert!(delivered > transactions && transactions > 0 && cancelled > 0, "{counts}");
        counts
    }

    /// Sends a message until one gets code 0.
    fn hold(&mut self, at: Side, broker: &str, delay_ms: i64) -> Index {
        self.ledger.broker = Some(broker.to_owned());
        let describe = || format!("code 0 from proxy {at} for {broker}");
        poll_until(TIMEOUT, describe, || {
            self.ledger.connect(at)?;
            let index = self.ledger.send(at, Kind::Single, delay_ms);
            (self.ledger.messages[index].response.code == OK).then_some(index)
        })
    }

    /// Gives each journal queue of a writable broker messages that outlast the event.
    fn hold_everywhere(&mut self) {
        for at in self.group.running() {
            for broker in self.servers.writable_brokers() {
                for _ in 0..3 {
                    self.hold(at, &broker, HOUR);
                }
            }
        }
    }

    /// Returns once the traffic has had an effect.
    fn start_traffic(&mut self) {
        let transactions = &self.ledger.transactions;
        self.traffic = Some(Traffic::start(&self.group, transactions, self.cancel_by));
        self.await_traffic();
    }

    /// Waits for further holds, commits and cancels.
    fn await_traffic(&self) {
        let traffic = self.traffic.as_ref().expect("the traffic is running");
        let before = traffic.progress();
        let describe = || format!("progress from {before:?}: {}", self.describe());
        poll_until(TIMEOUT, describe, || traffic.progress().is_well_past(before).then_some(()));
    }

    /// Ends the traffic and its cancels, and waits until only the long delays are pending.
    fn quiesce(&mut self) {
        self.stop_traffic();
        self.await_true_status();
    }

    fn stop_traffic(&mut self) {
        for producer in self.traffic.take().expect("the traffic is running").stop() {
            self.ledger.messages.extend(producer.messages);
            self.ledger.report.merge(producer.report);
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let mut report = std::mem::take(&mut self.ledger.report);
            for producer in self.traffic.take().into_iter().flat_map(Traffic::abort) {
                report.merge(producer.report);
            }
            report.proxy_log = self.servers.logs();
            report.publish(&format!("{}-trace", test_name()), "the requests and the brokers' logs");
        }
    }
}

fn test_name() -> String {
    std::thread::current().name().unwrap_or("operations").replace("::", "-")
}
