//! Compares what a broker has received with what the responses promised.

use std::thread::sleep;
use std::time::{Duration, Instant};

use test_support::ledger::{Audit, Expected};

use super::Group;
use super::producer::{Producer, Promise, SentMessage};
use crate::child_guard::now_ms;
use crate::model::COMMITTED;
use crate::report::{Report, Violation};
use crate::runner::TIMEOUT;
use crate::scenario::HOUR;
use crate::wire::Record;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Group {
    /// Waits until the running proxies have delivered everything, and checks the deliveries.
    pub(super) fn audit(&self, mut producer: Producer, read: impl Fn() -> Vec<Record>) -> Report {
        self.audit_so_far(&mut producer, read)
    }

    /// Like [`Self::audit`], but the producer keeps its messages for a later audit.
    pub(super) fn audit_so_far(
        &self,
        producer: &mut Producer,
        read: impl Fn() -> Vec<Record>,
    ) -> Report {
        let running = self.running();
        for index in 0..producer.messages.len() {
            let message = &producer.messages[index];
            if message.promise == Promise::Arrives && message.due.earliest() > now_ms() + HOUR / 2 {
                let outcome = producer.reschedule(running[0], index, 100);
                let status = || self.api(running[0], "GET", "status", "").body;
                assert_ne!(outcome, "undecided", "the reschedule of message {index}: {}", status());
            }
        }
        // A broker sends its check-backs to a producer that has registered.
        producer.disconnect();
        let deadline = Instant::now() + TIMEOUT;
        let deliveries = loop {
            running.iter().for_each(|at| _ = producer.connect_all(*at));
            let is_idle = running.iter().all(|at| self.is_idle(*at));
            let deliveries = read();
            let audit = Audit::of_records(&deliveries);
            let is_missing = |it: &SentMessage| audit.is_missing(it.record.key(), it.promise);
            if is_idle && !producer.messages.iter().any(is_missing) {
                break deliveries;
            } else if Instant::now() > deadline {
                let status = self.api(running[0], "GET", "status", "").body;
                producer.report.add(Violation::Stuck, format!("not finished: {status}"));
                break deliveries;
            }
            sleep(POLL_INTERVAL);
        };
        let mut report = Report { proxy_log: self.logs(), ..std::mem::take(&mut producer.report) };
        // Tests also send to the topic without the producer, so other arrivals are no violation.
        let mut audit = Audit::of_records(&deliveries);
        let mut races = 0;
        for message in &producer.messages {
            let SentMessage { record, kind, due, promise, .. } = message;
            let key = record.key();
            let reports = producer.transactions.lock().unwrap().get(key).map(|it| it.reports);
            let expected =
                Expected::new(key, *promise, due).described_as(format!("{key} ({kind:?})"));
            let copies = audit.check(expected, &mut report, |repeated, _| {
                let cause = self.explain_by_fault(repeated);
                if cause.is_none() && reports > Some(1) {
                    return self.explain_by_commits(key, &deliveries, &mut races);
                }
                cause
            });
            check_copies(message, &copies, &mut report);
        }
        if report.proxy_log.contains("panicked") {
            report.add(Violation::Panic, "see the log");
        }
        report
    }

    /// Whether no message is pending that a test could wait for.
    fn is_idle(&self, at: usize) -> bool {
        let listed = self.api(at, "GET", "timers?to=30m&limit=1", "").json();
        listed["messages"].as_array().is_some_and(Vec::is_empty)
    }

    /// Why a delivery may be repeated: it was close enough to a fault to go unrecorded.
    fn explain_by_fault(&self, repeated: &Record) -> Option<&'static str> {
        let fault = self.faults.iter().find(|fault| fault.contains(&repeated.stored_ms))?;
        let before_ms = fault.start + self.lease.as_millis() as i64 - repeated.stored_ms;
        Some(match before_ms {
            ..=100 => "up to 100 ms before a fault",
            101..=1_000 => "up to 1 s before a fault",
            _ => "up to a lease before a fault",
        })
    }

    /// Why the delivery of a transaction may be repeated if its commit was. `races` counts the
    /// duplicates that only a race explains.
    fn explain_by_commits(
        &self,
        key: &str,
        deliveries: &[Record],
        races: &mut usize,
    ) -> Option<&'static str> {
        let mut copies: Vec<_> = deliveries.iter().filter(|it| it.key() == key).collect();
        copies.sort_by_key(|it| it.stored_ms);
        let earlier = &copies[..copies.len() - 1];
        // A broker commits an overdue transaction as often as it is told to, and that leaves no
        // record at a proxy. A commit that was on disk but not journaled is held again by the proxy
        // that gets the check-back.
        if self.may_repeat_commits || earlier.iter().all(|it| it.sys_flag & COMMITTED != 0) {
            return Some("repeated commit");
        }
        // The documented race: two proxies check each other's copies at the same instant.
        if *races * 2 < self.faults.len() {
            *races += 1;
            return Some("simultaneous commits");
        }
        None
    }
}

/// The copies are intact, and a proxy that did not know the message had delivered it before.
fn check_copies(message: &SentMessage, copies: &[&Record], report: &mut Report) {
    let SentMessage { record, kind, promise, .. } = message;
    let times: Vec<_> = copies.iter().map(|it| it.stored_ms).collect();
    let details = format!("{} ({kind:?}), stored at {times:?}", record.key());
    if let Some(unknown_ms) = message.unknown_ms
        && times.iter().all(|time| *time > unknown_ms)
    {
        report.add(Violation::WrongResponse, format!("unknown at {unknown_ms}: {details}"));
    }
    let content = |it: &Record| (it.body.clone(), it.queue, it.get("KEYS").to_owned());
    if copies.iter().any(|copy| content(copy) != content(record)) {
        report.add(Violation::Altered, details);
    }
    match promise {
        Promise::Arrives => report.count(format!("delivered: {kind:?}")),
        Promise::Open => {}
        Promise::Cancelled => report.count("withheld: Cancelled"),
        Promise::Forbidden(reason) => report.count(format!("withheld: {reason}")),
    }
}
