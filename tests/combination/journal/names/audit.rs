//! Checks what the responses to named sends have promised against what has arrived.

use std::collections::BTreeMap;
use std::ops::Range;

use super::sender::DUE;
use crate::report::{Report, Violation};
use crate::wire::Record;
use crate::wire::response::OK;

/// One message, with all attempts to send it.
#[derive(Debug, Clone)]
pub(super) struct Operation {
    pub(super) message: Record,
    /// From the start of the first attempt until no attempt can take effect any more.
    pub(super) active_ms: Range<i64>,
    /// The last attempt.
    pub(super) last_ms: Range<i64>,
    pub(super) code: i32,
    /// The last attempt may have returned another message.
    pub(super) may_have_kept: bool,
    /// For a transaction: when its half message was acknowledged. Later requests cover it, although
    /// it is not committed yet. The response to its commit says nothing about older messages.
    pub(super) prepared_ms: Option<i64>,
}

/// What has become of a message.
struct Fate<'a> {
    operation: &'a Operation,
    /// When a broker first stored it.
    arrived_ms: Option<i64>,
    has_expired: bool,
}

impl Operation {
    fn is_cancel(&self) -> bool {
        self.message.get("SCHEDULE_MODE") == "cancel"
    }

    fn due_ms(&self) -> i64 {
        self.message.number(DUE).unwrap_or(self.active_ms.start)
    }

    /// Whether it is a `keep` whose only attempt has found `earlier` waiting.
    fn must_keep(&self, earlier: &Self) -> bool {
        self.message.get("SCHEDULE_MODE") == "keep"
            && (self.code, self.active_ms.start) == (OK, self.last_ms.start)
            && earlier.precedes(self)
            && self.last_ms.end < earlier.due_ms()
    }

    fn precedes(&self, later: &Self) -> bool {
        self.active_ms.end < later.last_ms.start
    }
}

/// `expired` is the text of all files of expired messages. A message that is in flight reaches its
/// broker within `transit_ms`.
pub(super) fn audit(
    operations: &[Operation],
    arrivals: &[Record],
    expired: &str,
    transit_ms: i64,
) -> Report {
    let mut report = Report::default();
    let mut arrived_ms = BTreeMap::new();
    for arrival in arrivals {
        arrived_ms.entry(arrival.key()).or_insert(arrival.stored_ms);
        if arrival.properties.keys().any(|name| name.starts_with("SCHEDULE_")) {
            report.add(Violation::Altered, format!("{} has kept its name", arrival.key()));
        }
        if !operations.iter().any(|it| it.message.key() == arrival.key() && !it.is_cancel()) {
            report.add(Violation::ForbiddenEffect, format!("{} has arrived", arrival.key()));
        }
    }
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for operation in operations {
        let key = operation.message.key();
        by_name.entry(operation.message.get("SCHEDULE_NAME")).or_default().push(Fate {
            operation,
            arrived_ms: arrived_ms.get(key).copied(),
            has_expired: expired.contains(&format!(r#""UNIQ_KEY":"{key}""#)),
        });
    }
    for fates in by_name.values() {
        for fate in fates {
            check_timing(fate, &mut report);
            if fate.operation.code == OK {
                check_withdrawn(fate.operation, fates, transit_ms, &mut report);
                check_newest(fate.operation, fates, &mut report);
            }
        }
    }
    report
}

fn check_timing(Fate { operation, arrived_ms, has_expired }: &Fate<'_>, report: &mut Report) {
    let key = operation.message.key();
    if let Some(arrived_ms) = arrived_ms {
        report.count(if operation.prepared_ms.is_some() {
            "names: committed"
        } else {
            "names: delivered"
        });
        if *arrived_ms < operation.due_ms() {
            report.add(Violation::Early, key);
        }
    }
    if *has_expired {
        report.count("names: expired");
        if operation.message.number("SCHEDULE_EXPIRE_MS").is_none_or(|ms| ms > 60_000) {
            report.add(Violation::Lost, format!("{key} has expired without being late"));
        }
    }
}

/// No earlier message arrives after a cancel, or after a replace unless it was in flight.
fn check_withdrawn(later: &Operation, fates: &[Fate<'_>], transit_ms: i64, report: &mut Report) {
    if later.may_have_kept || later.prepared_ms.is_some() {
        return;
    }
    let is_covered =
        |it: &Operation| it.prepared_ms.unwrap_or(it.active_ms.end) < later.last_ms.start;
    let earlier = fates.iter().filter(|it| is_covered(it.operation));
    for Fate { operation, arrived_ms, .. } in earlier.filter(|it| !it.operation.is_cancel()) {
        let was_waiting = operation.due_ms() > later.last_ms.end;
        let latest_ms = later.last_ms.end + if later.is_cancel() { 0 } else { transit_ms };
        let is_forbidden = |at_ms| was_waiting || at_ms > latest_ms;
        if arrived_ms.is_some_and(is_forbidden) {
            let keys = [&operation.message, &later.message].map(Record::key);
            report
                .add(Violation::FalseCancel, format!("{} has arrived after {}", keys[0], keys[1]));
        } else if was_waiting && !operation.precedes(later) {
            report.count("names: overtaken commit");
        } else if was_waiting {
            report.count(if later.is_cancel() { "names: cancelled" } else { "names: replaced" });
        }
    }
}

/// An acknowledged message completes, unless one that is not older does, or a cancel has followed.
fn check_newest(acknowledged: &Operation, fates: &[Fate<'_>], report: &mut Report) {
    if acknowledged.is_cancel() {
        return;
    }
    let is_own = |it: &Operation| it.message.key() == acknowledged.message.key();
    let others = fates.iter().map(|it| it.operation).filter(|it| !is_own(it));
    let mut rivals = others.filter(|it| !it.precedes(acknowledged));
    let has_no_rival = !acknowledged.may_have_kept && rivals.all(|it| it.must_keep(acknowledged));
    let is_successor = |Fate { operation, arrived_ms, has_expired }: &Fate<'_>| {
        if !operation.precedes(acknowledged) {
            let has_ended = operation.is_cancel() || arrived_ms.is_some() || *has_expired;
            return has_ended && (is_own(operation) || !has_no_rival);
        }
        let was_pending = *has_expired || *arrived_ms >= Some(acknowledged.last_ms.start);
        let is_open_cancel = operation.is_cancel() && operation.code != OK;
        acknowledged.may_have_kept && (was_pending || is_open_cancel)
    };
    if !fates.iter().any(is_successor) {
        report.add(Violation::Lost, acknowledged.message.key());
    }
    if acknowledged.may_have_kept {
        report.count("names: kept");
    }
}

#[test]
fn the_audit_detects_each_broken_promise() {
    let operation = |mode, start_ms| Operation {
        message: super::sender::named("order", mode, 60_000),
        active_ms: start_ms..start_ms + 1,
        last_ms: start_ms..start_ms + 1,
        code: OK,
        may_have_kept: false,
        prepared_ms: None,
    };
    let keep = Operation { may_have_kept: true, ..operation("keep", 10) };
    let all = [operation("replace", 0), operation("replace", 10), operation("cancel", 20), keep];
    let check = |operations: &[Operation], arrived: &[usize]| {
        let arrival = |at: &usize| {
            let mut record = Record { stored_ms: i64::MAX, ..Record::default() };
            record.set("UNIQ_KEY", all[*at].message.key());
            record
        };
        let report = audit(operations, &Vec::from_iter(arrived.iter().map(arrival)), "", 0);
        report.violations.first().map(|(violation, _)| *violation)
    };
    assert_eq!(check(&all[..2], &[1]), None);
    assert_eq!(check(&all[..3], &[]), None);
    let kept = [all[0].clone(), all[3].clone()];
    assert_eq!([0, 3].map(|arrived| check(&kept, &[arrived])), [None, Some(Violation::Lost)]);
    assert_eq!(check(&all[..2], &[0, 1]), Some(Violation::FalseCancel));
    assert_eq!(check(&all[..2], &[]), Some(Violation::Lost));
    assert_eq!(check(&all[..3], &[1]), Some(Violation::FalseCancel));
    assert_eq!(check(&all[..3], &[2]), Some(Violation::ForbiddenEffect));
}
