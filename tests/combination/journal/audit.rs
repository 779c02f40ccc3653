//! Compares what a broker has received with what the responses promised.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::Group;
use super::producer::{Producer, Promise, SentMessage};
use crate::child_guard::now_ms;
use crate::model::COMMITTED;
use crate::report::{Report, Violation};
use crate::runner::TIMEOUT;
use crate::scenario::HOUR;
use crate::wire::Record;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

const RACE: &str = "duplicates: simultaneous commits";

type Deliveries = BTreeMap<String, Vec<Record>>;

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
            if message.promise == Promise::Arrives && message.earliest_ms > now_ms() + HOUR / 2 {
                producer.reschedule(running[0], index, 100);
            }
        }
        // A broker sends its check-backs to a producer that has registered.
        producer.disconnect();
        let deadline = Instant::now() + TIMEOUT;
        let deliveries = loop {
            running.iter().for_each(|at| _ = producer.connect_all(*at));
            let is_idle = running.iter().all(|at| self.is_idle(*at));
            let mut deliveries = Deliveries::new();
            read()
                .into_iter()
                .for_each(|it| deliveries.entry(it.key().into()).or_default().push(it));
            let is_missing = |it: &SentMessage| {
                it.promise == Promise::Arrives && !deliveries.contains_key(it.record.key())
            };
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
        for message in &producer.messages {
            let copies = deliveries.get(message.record.key()).map_or(&[][..], Vec::as_slice);
            let transactions = producer.transactions.lock().unwrap();
            let reports = transactions.get(message.record.key()).map(|it| it.reports);
            self.check(message, copies, reports > Some(1), &mut report);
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

    fn check(
        &self,
        message: &SentMessage,
        copies: &[Record],
        was_reported_again: bool,
        report: &mut Report,
    ) {
        let SentMessage { record, kind, earliest_ms, promise, .. } = message;
        let times: Vec<_> = copies.iter().map(|it| it.stored_ms).collect();
        let details = format!("{} ({kind:?}), due {earliest_ms}, stored {times:?}", record.key());
        match (promise, copies) {
            (Promise::Arrives, []) => report.add(Violation::Lost, &details),
            (Promise::Arrives, _) => report.count(format!("delivered: {kind:?}")),
            (Promise::Open, _) => {}
            (_, []) => report.count(format!("withheld: {promise:?}")),
            _ => report.add(Violation::ForbiddenEffect, format!("{promise:?}: {details}")),
        }
        if times.iter().any(|time| time < earliest_ms) {
            report.add(Violation::Early, &details);
        }
        if let Some(unknown_ms) = message.unknown_ms
            && times.iter().all(|time| *time > unknown_ms)
        {
            report.add(Violation::WrongResponse, format!("unknown at {unknown_ms}: {details}"));
        }
        let content = |it: &Record| (it.body.clone(), it.queue, it.get("KEYS").to_owned());
        if copies.iter().any(|copy| content(copy) != content(record)) {
            report.add(Violation::Altered, &details);
        }
        // A broker commits an overdue transaction as often as it is told to, and that leaves no
        // record at a proxy. A commit that was on disk but not journaled is held again by the proxy
        // that gets the check-back.
        let is_repeated_commit = was_reported_again
            && (self.may_repeat_commits
                || copies.iter().rev().skip(1).all(|it| it.sys_flag & COMMITTED != 0));
        for repeated in &times[..times.len().saturating_sub(1)] {
            match self.faults.iter().find(|fault| fault.contains(repeated)) {
                Some(fault) => {
                    let before_ms = fault.start + self.lease.as_millis() as i64 - repeated;
                    let limit_ms =
                        [100, 1_000, 5_000].into_iter().find(|it| before_ms <= *it).unwrap();
                    report
                        .count(format!("duplicates: {kind:?}, up to {limit_ms} ms before a fault"));
                }
                None if is_repeated_commit => report.count("duplicates: repeated commit"),
                // The documented race: two proxies check each other's copies at the same instant.
                None if was_reported_again
                    && report.coverage.get(RACE).unwrap_or(&0) * 2 < self.faults.len() =>
                {
                    report.count(RACE);
                }
                None => report.add(Violation::Duplicate, &details),
            }
        }
    }
}
