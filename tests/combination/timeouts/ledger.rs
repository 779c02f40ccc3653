//! What the proxies have promised about each timeout, and the audit of that.

use std::collections::BTreeMap;

use super::step::Attempt;
use crate::clock::Timeline;
use crate::report::{Report, Violation};
use crate::scenario::Message;
use crate::wire::Record;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Promise {
    /// Nothing is promised: no send was acknowledged, or a cancel was not confirmed.
    #[default]
    Open,
    Arrives,
    Cancelled,
}

/// One request that sent a message.
#[derive(Debug, Clone, Default)]
pub(super) struct Transmission {
    /// Tells the copies of a unique key apart at the broker.
    pub(super) born_ms: i64,
    pub(super) id: Option<String>,
    pub(super) recall_handle: Option<String>,
}

/// A message as the application sees it: a send together with its retries.
#[derive(Debug, Clone, Default)]
pub(super) struct Timeout {
    pub(super) sent: Record,
    pub(super) message: Message,
    pub(super) copies: Vec<Transmission>,
    pub(super) promise: Promise,
    /// The earliest due time by the proxy's clock, and the real time at which it was requested.
    pub(super) due_ms: i64,
    pub(super) scheduled_ms: i64,
    /// The earliest due time that an unconfirmed reschedule or an import may have given it.
    pub(super) other_due_ms: Option<i64>,
    /// A copy was not confirmed, and may still be stored after a cancel.
    pub(super) in_transit: bool,
    /// An import held it again after it had completed. No later outcome covers the first delivery.
    pub(super) restored: bool,
    pub(super) rescheduled: bool,
    /// Which request confirmed the cancel, for the report.
    pub(super) cancelled_by: String,
}

impl Timeout {
    pub(super) fn copy(&self, attempt: Attempt) -> &Transmission {
        match attempt {
            Attempt::First => &self.copies[0],
            Attempt::Last => &self.copies[self.copies.len() - 1],
        }
    }

    pub(super) fn earliest_due(&self) -> i64 {
        self.other_due_ms.map_or(self.due_ms, |other| other.min(self.due_ms))
    }

    pub(super) fn allow_due(&mut self, due_ms: i64) {
        self.other_due_ms = Some(self.other_due_ms.map_or(due_ms, |other| other.min(due_ms)));
    }

    /// Whether a proxy certainly holds it, and it has never been due.
    pub(super) fn is_pending(&self, clock: &Timeline) -> bool {
        self.promise == Promise::Arrives && !self.restored && clock.peak() + 1 < self.earliest_due()
    }

    pub(super) fn record_cancel(&mut self, how: &str, outcome: &str) {
        match outcome {
            _ if self.promise == Promise::Cancelled => {}
            "delivered" | "unknown" => {}
            "never" if !self.in_transit && !self.restored => {
                self.promise = Promise::Cancelled;
                self.cancelled_by = how.into();
            }
            _ => self.promise = Promise::Open,
        }
    }

    fn describe(&self) -> String {
        format!("{} ({:?}, sent {} times)", self.sent.key(), self.message, self.copies.len())
    }
}

/// Compares the promises with what the brokers have received.
pub(super) fn audit(
    timeouts: &[Timeout],
    delivered: &[Record],
    clock: &Timeline,
    may_repeat: bool,
    report: &mut Report,
) {
    let mut stored = BTreeMap::<_, Vec<i64>>::new();
    for record in delivered {
        let born_ms = record.number("BORN_TIMESTAMP").unwrap_or(record.born_ms);
        stored.entry((record.key(), born_ms)).or_default().push(record.stored_ms);
    }
    for timeout in timeouts {
        let times_of = |copy: &Transmission| stored.remove(&(timeout.sent.key(), copy.born_ms));
        let times: Vec<_> = timeout.copies.iter().filter_map(times_of).flatten().collect();
        let details = format!("{}: stored at {times:?}", timeout.describe());
        match (timeout.promise, times.is_empty()) {
            (Promise::Arrives, true) => report.add(Violation::Lost, &details),
            (Promise::Arrives, false) => report.count("timeouts: delivered"),
            (Promise::Cancelled, true) => report.count("timeouts: withheld"),
            (Promise::Cancelled, false) => {
                let details = format!("{details}, but {} said never", timeout.cancelled_by);
                report.add(Violation::FalseCancel, details);
            }
            (Promise::Open, _) => {}
        }
        let since_ms = if timeout.other_due_ms.is_some() { 0 } else { timeout.scheduled_ms };
        if times.iter().any(|&time| clock.peak_between(since_ms, time) < timeout.earliest_due()) {
            report.add(Violation::Early, &details);
        }
        if times.len() > timeout.copies.len() && !may_repeat && !timeout.restored {
            report.add(Violation::Duplicate, &details);
        }
    }
    for (key, born_ms) in stored.keys() {
        report.add(Violation::ForbiddenEffect, format!("no client sent {key} at {born_ms}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Audits a retried send that is due at 100, with deliveries as (born time, stored time).
    fn violations(outcome: &str, clock: &Timeline, deliveries: &[(i64, i64)]) -> Vec<Violation> {
        let copies =
            [1, 2].map(|born_ms| Transmission { born_ms, ..Transmission::default() }).into();
        let mut timeout =
            Timeout { copies, promise: Promise::Arrives, due_ms: 100, ..Timeout::default() };
        timeout.record_cancel("a cancel", outcome);
        let record = |&(born_ms, stored_ms)| Record { born_ms, stored_ms, ..Record::default() };
        let delivered: Vec<_> = deliveries.iter().map(record).collect();
        let mut report = Report::default();
        audit(&[timeout], &delivered, clock, false, &mut report);
        report.violations.into_iter().map(|(violation, _)| violation).collect()
    }

    #[test]
    fn detects_each_broken_promise() {
        let clock = &Timeline::default();
        assert_eq!(violations("never", clock, &[]), []);
        assert_eq!(violations("never", clock, &[(1, 100)]), [Violation::FalseCancel]);
        assert_eq!(violations("never", clock, &[(2, 100)]), [Violation::FalseCancel]);
        assert_eq!(violations("maybe", clock, &[]), []);
        assert_eq!(violations("unknown", clock, &[]), [Violation::Lost]);
        assert_eq!(violations("delivered", clock, &[(1, 100), (2, 100)]), []);
        assert_eq!(violations("delivered", clock, &[(1, 99)]), [Violation::Early]);
        assert_eq!(violations("delivered", clock, &[(1, 100); 3]), [Violation::Duplicate]);
        assert_eq!(violations("maybe", clock, &[(3, 100)]), [Violation::ForbiddenEffect]);
    }

    #[test]
    fn judges_earliness_by_the_proxys_clock() {
        let mut clock = Timeline::default();
        clock.record_step(-50, 10, 10);
        assert_eq!(violations("maybe", &clock, &[(1, 149)]), [Violation::Early]);
        assert_eq!(violations("maybe", &clock, &[(1, 150)]), []);
    }
}
