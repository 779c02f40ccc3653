//! What the proxy has promised about a series.

use std::collections::BTreeSet;

use test_support::ledger::{Audit, DueTimes, Expected, Promise};

use super::Ledger;
use super::audit::DUE_TIMESTAMP;
use crate::report::{Report, Violation};
use crate::wire::Record;
use crate::wire::response::OK;

/// A registration or a cancel.
#[derive(Debug)]
pub(crate) struct SeriesRequest {
    pub(crate) is_cancel: bool,
    pub(crate) sent_ms: i64,
    pub(crate) responded_ms: i64,
    pub(crate) code: Option<i32>,
}

/// The last of these requests, if it is confirmed and no earlier one can still take effect.
pub(crate) fn in_force(requests: &[SeriesRequest]) -> Option<&SeriesRequest> {
    let are_answered = requests.iter().all(|it| it.code.is_some());
    requests.last().filter(|last| are_answered && last.code == Some(OK))
}

impl Ledger {
    pub(crate) fn audit_series(&self, delivered: &[Record], report: &mut Report) {
        let mut audit = Audit::new();
        let mut occurrences = BTreeSet::new();
        for record in delivered {
            let name = record.get("TAGS");
            let due_ms = record.number(DUE_TIMESTAMP).expect("an occurrence has its due time");
            audit.add_arrival(&label(name, due_ms), record.stored_ms, record.key());
            occurrences.insert((name, due_ms));
            report.count("series: delivered");
        }
        let mut used_keys = BTreeSet::new();
        for (name, due_ms) in occurrences {
            let (requests, label) = (&self.series[name], label(name, due_ms));
            let due = DueTimes::at(due_ms);
            let expected = Expected::new(&label, promise_at(requests, due_ms), &due);
            let keys =
                audit.check(expected, report, |_, _| self.explain_repeated_occurrence(requests));
            // Each occurrence has one unique key of its own.
            if keys.iter().any(|key| *key != keys[0]) || !used_keys.insert(keys[0]) {
                report.add(Violation::Altered, format!("{label} has the keys {keys:?}"));
            }
        }
    }

    fn explain_repeated_occurrence(&self, requests: &[SeriesRequest]) -> Option<&'static str> {
        if self.responses_lost {
            Some("a lost response")
        } else if requests.iter().filter(|it| !it.is_cancel).count() > 1 {
            Some("a repeated registration")
        } else {
            None
        }
    }
}

fn label(name: &str, due_ms: i64) -> String {
    format!("series {name} at {due_ms}")
}

/// The promise for the occurrence that is due at this time. A late one may be skipped.
fn promise_at(requests: &[SeriesRequest], due_ms: i64) -> Promise {
    let earlier = &requests[..requests.partition_point(|it| it.sent_ms <= due_ms)];
    match in_force(earlier) {
        Some(last) if last.is_cancel && last.responded_ms < due_ms => Promise::Cancelled,
        _ => Promise::Open,
    }
}
