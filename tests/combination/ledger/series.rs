//! What the proxy has promised about a series.

use std::collections::BTreeMap;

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
        let mut keys = BTreeMap::new();
        let mut occurrences = BTreeMap::new();
        for record in delivered {
            let (name, key) = (record.get("TAGS"), record.key());
            let due_ms = record.number(DUE_TIMESTAMP).expect("an occurrence has its due time");
            let requests = &self.series[name];
            let earlier = &requests[..requests.partition_point(|it| it.sent_ms <= due_ms)];
            let is_cancelled =
                in_force(earlier).is_some_and(|it| it.is_cancel && it.responded_ms < due_ms);
            let may_repeat =
                self.responses_lost || requests.iter().filter(|it| !it.is_cancel).count() > 1;
            let former_key = keys.insert((name, due_ms), key);
            let former_use = occurrences.insert(key, (name, due_ms));
            for (violation, has_occurred) in [
                (Violation::Early, record.stored_ms < due_ms),
                (Violation::FalseCancel, is_cancelled),
                (Violation::Duplicate, former_key.is_some() && !may_repeat),
                (Violation::Altered, former_key.is_some_and(|it| it != key)),
                (Violation::Altered, former_use.is_some_and(|it| it != (name, due_ms))),
            ] {
                if has_occurred {
                    report.add(violation, format!("series {name} at {due_ms}, key {key}"));
                }
            }
            report.count("series: delivered");
        }
    }
}
