//! What the responses to send-backs have promised.

use std::ops::RangeInclusive;

use test_support::ledger::{Audit, DueTimes, Expected, Promise};

use super::Ledger;
use crate::report::{Report, Violation};
use crate::wire::Record;

/// The first retry of a message. Times are real milliseconds.
#[derive(Debug, Clone)]
pub(crate) struct Retry {
    /// The message as the consumer has received it.
    pub(crate) original: Record,
    pub(crate) promise: Promise,
    /// Nothing kept the proxy from holding it.
    pub(crate) must_be_held: bool,
    /// If the proxy holds it.
    pub(crate) due: RangeInclusive<i64>,
    /// When the runner first asked the proxy to deliver it.
    pub(crate) released_ms: Option<i64>,
}

impl Retry {
    /// Its unique key in the admin API.
    pub(crate) fn listed_key(&self) -> String {
        format!("{}-retry-1", self.original.key())
    }

    fn check_copy(&self, copy: &Record, report: &mut Report) {
        let (original, key) = (&self.original, self.listed_key());
        let is_relayed = copy.number("DELAY").is_some();
        if is_relayed && self.must_be_held {
            report.add(Violation::WrongDueTime, format!("{key} has the broker's delay"));
        } else if !is_relayed && self.released_ms.is_none_or(|ms| copy.stored_ms < ms) {
            report.add(Violation::Early, key.clone());
        }
        let content = |it: &Record| {
            let properties = ["KEYS", "TAGS", "note", "DUE_TIMESTAMP"].map(|name| it.get(name));
            (it.body.clone(), it.flag, it.born_ms, properties.map(String::from))
        };
        if content(copy) != content(original) || copy.get("RETRY_TOPIC") != original.topic {
            report.add(Violation::Altered, format!("{original:?} was retried as {copy:?}"));
        }
        report.count(if is_relayed { "retries: relayed" } else { "retries: held" });
    }
}

impl Ledger {
    /// `delivered` is the content of the retry topic.
    pub(crate) fn audit_retries(&self, delivered: &[Record], report: &mut Report) {
        let mut audit = Audit::new();
        // The model broker stores the proxy's probe of the topic, which a stock broker rejects.
        for record in delivered.iter().filter(|it| it.get("RTP_PROBE").is_empty()) {
            audit.add_arrival(record.key(), record.stored_ms, record);
        }
        // When a copy may arrive depends on whether it was relayed, so `check_copy` judges that.
        let due = DueTimes::default();
        let cause = if self.responses_lost { Some("a lost response") } else { None };
        for retry in &self.retries {
            let expected = Expected::new(retry.original.key(), retry.promise, &due)
                .described_as(retry.listed_key());
            for copy in audit.check(expected, report, |_, _| cause) {
                retry.check_copy(copy, report);
            }
        }
        audit.check_nothing_else_arrived(report);
    }
}
