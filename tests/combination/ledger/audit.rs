//! Compares the ledger with the final state of the broker and the proxy.

use std::collections::BTreeSet;

use test_support::ledger::{Audit, Expected, Promise};

use super::{Entry, Ledger};
use crate::proxy::Timer;
use crate::report::{Report, Violation};
use crate::scenario::{Kind, Message, Property};
use crate::wire::Record;
use crate::wire::response::{ILLEGAL, OK};

pub(crate) const DUE_TIMESTAMP: &str = "DUE_TIMESTAMP";
/// Properties that brokers add or remove themselves.
const BROKER_PROPERTIES: [&str; 12] = [
    "CLUSTER",
    "MSG_REGION",
    "REAL_QID",
    "REAL_TOPIC",
    "TIMER_DEQUEUE_MS",
    "TIMER_ENQUEUE_MS",
    "TIMER_OUT_MS",
    "TRACE_ON",
    "TRANSACTION_CHECK_TIMES",
    "TRAN_MSG",
    "WAIT",
    "__transactionId__",
];
/// A queue that is this late may be sent in parallel, which can swap neighbours.
const REORDER_AFTER_MS: i64 = 1000;
/// The bit of `sysFlag` that a broker sets when it commits a transaction.
const COMMITTED: i32 = 8;

#[derive(Debug, Default)]
pub(crate) struct Evidence {
    /// What consumers were offered, each queue in order.
    pub(crate) delivered: Vec<Record>,
    /// The broker's whole log, if it is accessible.
    pub(crate) commit_log: Vec<Record>,
    pub(crate) created_topics: BTreeSet<String>,
    /// What the proxy holds or has held.
    pub(crate) timers: Vec<Timer>,
}

impl Ledger {
    pub(crate) fn audit(&self, evidence: &Evidence, report: &mut Report) {
        let mut audit = Audit::of_records(&evidence.delivered).with_clock(&self.clock);
        for entry in &self.entries {
            let expected = Expected::new(entry.sent.key(), entry.obligation(), &entry.due)
                .described_as(entry.to_string());
            let copies = audit.check(expected, report, |_, _| self.explain_duplicate(entry));
            for record in &copies {
                check_after_commit(entry, record, report);
                self.check_intact(entry, record, report);
                self.check_reported_due(entry, record, report);
            }
            check_stored_on_ack(entry, &copies, report);
            check_side_effects(entry, evidence, report);
            count_coverage(entry, report);
        }
        audit.check_nothing_else_arrived(report);
        self.check_order(&evidence.delivered, report);
    }

    fn check_order(&self, delivered: &[Record], report: &mut Report) {
        let mut first_copies = Vec::new();
        for record in delivered {
            if let Some(id) = self.id_of(record.key())
                && first_copies.iter().all(|&(other, _)| other != id)
            {
                first_copies.push((id, record));
            }
        }
        for (position, &(first, record)) in first_copies.iter().enumerate() {
            for &(second, later) in &first_copies[position + 1..] {
                if self.must_precede(second, later, first) {
                    let (first, second) = (&self.entries[first], &self.entries[second]);
                    report.add(Violation::OutOfOrder, format!("{first} overtook {second}"));
                } else if self.must_precede(first, record, second) {
                    report.count("ordered pairs");
                }
            }
        }
    }

    /// The latest time that the proxy's clock had shown when the broker stored the message.
    fn reached_ms(&self, entry: &Entry, record: &Record) -> i64 {
        entry.due.reached_ms(&self.clock, record.stored_ms)
    }

    fn explain_duplicate(&self, entry: &Entry) -> Option<&'static str> {
        let was_moved = entry.due.is_rescheduled() && entry.due.certain().is_some();
        let was_held = entry.held_ms.is_some() || was_moved;
        if self.responses_lost {
            Some("a lost response")
        } else if entry.restored {
            Some("an import")
        } else if entry.transaction.repeated && !was_held {
            // A broker delivers once for each commit that reaches it.
            Some("repeated commit")
        } else {
            None
        }
    }

    /// Whether message `a`, first stored as `stored`, has to come before message `b`.
    fn must_precede(&self, a: usize, stored: &Record, b: usize) -> bool {
        let (first, second) = (&self.entries[a], &self.entries[b]);
        if (&first.sent.topic, first.sent.queue) != (&second.sent.topic, second.sent.queue) {
            return false;
        }
        let same_request = first.request == second.request;
        if is_stored_on_ack(first) {
            let comparable = second.message == Message::Plain && !self.deliveries_rejected;
            return a < b && (!same_request || comparable);
        }
        let (Some(due), Some(other_due)) = (first.due.certain(), second.due.certain()) else {
            return false;
        };
        let same_due = same_request
            && first.message == second.message
            && !(first.due.is_rescheduled() || second.due.is_rescheduled());
        first.held_ms.is_some()
            && second.held_ms.is_some()
            && (due.end() < other_due.start() || (same_due && a < b))
            && self.reached_ms(first, stored) < due.start() + REORDER_AFTER_MS
            && !self.clock.was_set_back()
            && !self.deliveries_rejected
    }

    fn check_intact(&self, entry: &Entry, record: &Record, report: &mut Report) {
        let sent = &entry.sent;
        // Brokers drop the flag when they check back.
        let flag_dropped = entry.transaction.checked_back && record.flag == 0;
        let born_ms = record.number("BORN_TIMESTAMP").unwrap_or(record.born_ms);
        let fields = [
            ("topic", record.topic == sent.topic),
            ("queue", record.queue == sent.queue),
            ("body", record.body == sent.body),
            ("flag", record.flag == sent.flag || flag_dropped),
            ("sysFlag", record.sys_flag & !COMMITTED == sent.sys_flag),
            ("born time", born_ms == sent.born_ms),
        ];
        for (name, _) in fields.iter().filter(|(_, intact)| !intact) {
            report.add(Violation::Altered, format!("{entry}: {name} changed"));
        }
        let names: BTreeSet<_> = sent.properties.keys().chain(record.properties.keys()).collect();
        for name in names {
            let (before, after) = (sent.get(name), record.get(name));
            if !self.is_valid_property(entry, record, name) {
                let details = format!("{entry}: {name} sent as {before:?}, delivered as {after:?}");
                report.add(Violation::Altered, details);
            }
        }
    }

    fn is_valid_property(&self, entry: &Entry, record: &Record, name: &str) -> bool {
        let (before, after) = (entry.sent.get(name), record.get(name));
        match name {
            _ if BROKER_PROPERTIES.contains(&name) => true,
            _ if entry.relayed => after == before,
            // Their values are checked separately.
            DUE_TIMESTAMP | "BORN_TIMESTAMP" => true,
            "DELAY" => after.is_empty() || after == before,
            // Left in place, these would apply again when a consumer resends the message.
            "TIMER_DELAY_SEC" | "TIMER_DELAY_MS" => {
                after.is_empty()
                    || (after == before && entry.may_be_sender_signed(self.account_rejected))
            }
            // The broker has committed the half message, to which the proxy had added its due time.
            "__STARTDELIVERTIME"
                if entry.transaction.may_be_relayed
                    && record.sys_flag & COMMITTED != 0
                    && before.is_empty() =>
            {
                after.is_empty() || after == record.get(DUE_TIMESTAMP)
            }
            "__STARTDELIVERTIME" if entry.due.is_rescheduled() => {
                let proxy_ms = self.clock.peak_between(0, record.stored_ms);
                let is_ahead = before.parse().is_ok_and(|time: i64| time > proxy_ms)
                    && !self.clock.was_set_back();
                let may_stay = !is_ahead || entry.may_be_sender_signed(self.account_rejected);
                after.is_empty() || (after == before && may_stay)
            }
            // A 5.x broker would act on this in a half message or after a reschedule.
            "TIMER_DELIVER_MS" if entry.due.is_rescheduled() || entry.kind == Kind::Half => {
                after.is_empty()
                    || after == before
                    || after.parse().is_ok_and(|time| entry.due.contains(time))
            }
            _ => after == before,
        }
    }

    fn check_reported_due(&self, entry: &Entry, record: &Record, report: &mut Report) {
        let Some((property, _)) = entry.message.delay().filter(|_| !entry.relayed) else { return };
        if entry.due.is_rescheduled()
            && self.explain_duplicate(entry).is_some()
            && record.stored_ms < entry.due.requested_ms()
        {
            // The reschedule has moved a duplicate, and this copy had arrived before.
            return;
        }
        let cannot_report = entry.may_be_sender_signed(self.account_rejected)
            || record.number(Property::Level.name()).is_some();
        if cannot_report && record.get(DUE_TIMESTAMP) == entry.sent.get(DUE_TIMESTAMP) {
            return;
        }
        let absolute = record.number(property.name()).filter(|_| property.is_absolute());
        match record.number(DUE_TIMESTAMP).or(absolute) {
            Some(time) if entry.due.contains(time) && time <= self.reached_ms(entry, record) => {
                report.count("due times reported");
            }
            reported => {
                let how = if entry.due.is_rescheduled() { "rescheduled to" } else { "due at" };
                let details = format!("{entry}: {how} {:?}, reports {reported:?}", entry.due);
                report.add(Violation::WrongDueTime, details);
            }
        }
    }
}

/// Whether the response promised that the broker already had the message.
fn is_stored_on_ack(entry: &Entry) -> bool {
    entry.message == Message::Plain && entry.kind != Kind::Half && entry.code == Some(OK)
}

fn check_stored_on_ack(entry: &Entry, copies: &[&Record], report: &mut Report) {
    if is_stored_on_ack(entry) && copies.first().is_some_and(|it| it.stored_ms > entry.responded_ms)
    {
        let details = format!("{entry}: acknowledged before the broker stored it");
        report.add(Violation::OutOfOrder, details);
    }
}

fn check_after_commit(entry: &Entry, record: &Record, report: &mut Report) {
    let early_ms = entry.transaction.decided_ms - record.stored_ms;
    if early_ms > 0 {
        report.add(Violation::Early, format!("{entry}: {early_ms} ms before its commit"));
    }
}

fn count_coverage(entry: &Entry, report: &mut Report) {
    match entry.obligation() {
        Promise::Arrives if entry.relayed => report.count("delivered: relayed"),
        Promise::Arrives if !entry.due.is_delayed() => report.count("delivered: plain"),
        Promise::Arrives => report.count(format!("delivered: delayed {:?}", entry.kind)),
        Promise::Open => report.count("optional"),
        Promise::Cancelled => report.count("withheld: cancelled"),
        Promise::Forbidden(why) => report.count(format!("withheld: {why}")),
    }
}

fn check_side_effects(entry: &Entry, evidence: &Evidence, report: &mut Report) {
    let key = entry.sent.key();
    let timers: Vec<_> = evidence.timers.iter().filter(|timer| timer.unique_key == key).collect();
    if entry.relayed && !timers.is_empty() {
        report.add(Violation::NotRelayed, entry.to_string());
    }
    let why = match entry.obligation() {
        Promise::Arrives | Promise::Open => return,
        Promise::Cancelled => "cancelled",
        Promise::Forbidden(why) => why,
    };
    let parked = entry.unauthorized && !entry.is_rejected() && entry.promise != Promise::Cancelled;
    let effects = [
        ("the proxy holds it", !parked && timers.iter().any(|timer| timer.is_held())),
        ("the proxy stored it", entry.is_rejected() && !timers.is_empty()),
        (
            "it is in the broker's log",
            (entry.unauthorized || entry.is_rejected())
                && evidence.commit_log.iter().any(|record| record.key() == key),
        ),
        (
            // A valid request that fails for a transient reason may create its topic, as at a broker.
            "its topic was created",
            (entry.unauthorized || entry.code == Some(ILLEGAL))
                && evidence.created_topics.contains(&entry.sent.topic),
        ),
    ];
    for (effect, _) in effects.iter().filter(|(_, occurred)| *occurred) {
        report.add(Violation::ForbiddenEffect, format!("{entry}: {why}, but {effect}"));
    }
}
