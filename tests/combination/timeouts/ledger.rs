//! What the proxies have promised about each timeout, and the audit of that.

use test_support::ledger::{Audit, DueTimes, Expected, Promise, outcome};

use super::step::Attempt;
use crate::clock::Timeline;
use crate::report::Report;
use crate::scenario::Message;
use crate::wire::Record;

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
    pub(super) due: DueTimes,
    /// The earliest due time of an unconfirmed reschedule, which may still follow a confirmed one.
    pub(super) unconfirmed_due_ms: Option<i64>,
    /// A copy was not confirmed, and may still be stored after a cancel.
    pub(super) in_transit: bool,
    /// An import held it again after it had completed. No later outcome covers the first delivery.
    pub(super) restored: bool,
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

    /// Whether a proxy certainly holds it, and it has never been due.
    pub(super) fn is_pending(&self, clock: &Timeline) -> bool {
        self.promise == Promise::Arrives && !self.restored && clock.peak() + 1 < self.due.earliest()
    }

    pub(super) fn record_cancel(&mut self, how: &str, outcome: &str) {
        let before = self.promise;
        self.promise.record_cancel(self.for_all_copies(outcome));
        if self.promise == Promise::Cancelled && before != Promise::Cancelled {
            self.cancelled_by = how.into();
        }
    }

    /// `requested_ms` is the real time of the request.
    pub(super) fn record_reschedule(&mut self, outcome: &str, due_ms: i64, requested_ms: i64) {
        let outcome = self.for_all_copies(outcome);
        self.due.record_reschedule(outcome, due_ms..=due_ms, requested_ms);
        match (outcome, self.unconfirmed_due_ms) {
            ("never" | "delivered" | "unknown", _) | ("moved", None) => {}
            ("moved", Some(unconfirmed_ms)) => self.due.allow_former(unconfirmed_ms),
            (_, earlier_ms) => {
                self.unconfirmed_due_ms = Some(earlier_ms.unwrap_or(due_ms).min(due_ms))
            }
        }
    }

    /// What the outcome of a change says about all copies of the message.
    fn for_all_copies<'a>(&self, outcome: &'a str) -> &'a str {
        if self.in_transit || self.restored {
            outcome::with_uncovered_copy(outcome)
        } else {
            outcome
        }
    }

    fn expected(&self) -> Expected<'_> {
        let key = self.sent.key();
        let mut description =
            format!("{key} ({:?}, sent {} times)", self.message, self.copies.len());
        if self.promise == Promise::Cancelled {
            description += &format!(", for which {} said never", self.cancelled_by);
        }
        let keys = self.copies.iter().map(|copy| copy_key(key, copy.born_ms)).collect();
        Expected { keys, description, promise: self.promise, due: &self.due }
    }

    fn explain_duplicate(&self, may_repeat: bool) -> Option<&'static str> {
        if may_repeat {
            Some("a timeout around a fault")
        } else if self.restored {
            Some("an import")
        } else {
            None
        }
    }
}

fn copy_key(unique_key: &str, born_ms: i64) -> String {
    format!("{unique_key} born at {born_ms}")
}

/// Compares the promises with what the brokers have received.
pub(super) fn audit(
    timeouts: &[Timeout],
    delivered: &[Record],
    clock: &Timeline,
    may_repeat: bool,
    report: &mut Report,
) {
    let mut audit = Audit::new().with_clock(clock);
    for record in delivered {
        let born_ms = record.number("BORN_TIMESTAMP").unwrap_or(record.born_ms);
        audit.add_arrival(&copy_key(record.key(), born_ms), record.stored_ms, ());
    }
    for timeout in timeouts {
        audit.check(timeout.expected(), report, |(), ()| timeout.explain_duplicate(may_repeat));
        match timeout.promise {
            Promise::Arrives => report.count("timeouts: delivered"),
            Promise::Cancelled => report.count("timeouts: withheld"),
            _ => {}
        }
    }
    audit.check_nothing_else_arrived(report);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Violation;

    /// Audits a retried send that is due at 100, with deliveries as (born time, stored time).
    fn violations(outcome: &str, clock: &Timeline, deliveries: &[(i64, i64)]) -> Vec<Violation> {
        let copies =
            [1, 2].map(|born_ms| Transmission { born_ms, ..Transmission::default() }).into();
        let mut timeout = Timeout {
            copies,
            promise: Promise::Arrives,
            due: DueTimes::at(100),
            ..Timeout::default()
        };
        timeout.record_cancel("a cancel", outcome);
        let record = |&(born_ms, stored_ms)| Record { born_ms, stored_ms, ..Record::default() };
        let delivered: Vec<_> = deliveries.iter().map(record).collect();
        let mut report = Report::default();
        audit(&[timeout], &delivered, clock, false, &mut report);
        report.kinds()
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
        assert_eq!(violations("maybe", clock, &[(3, 100)]), [Violation::NeverSent]);
    }

    #[test]
    fn judges_earliness_by_the_proxys_clock() {
        let mut clock = Timeline::default();
        clock.record_step(-50, 10, 10);
        assert_eq!(violations("maybe", &clock, &[(1, 149)]), [Violation::Early]);
        assert_eq!(violations("maybe", &clock, &[(1, 150)]), []);
    }
}
