//! Checks what the responses to named sends have promised against what has arrived.

use std::collections::BTreeMap;
use std::ops::Range;

use test_support::ledger::{Audit, DueTimes, Expected, Promise};

use super::sender::DUE;
use crate::report::{Report, Violation};
use crate::wire::Record;
use crate::wire::response::OK;

/// One message, with all attempts to send it.
#[derive(Debug, Clone)]
pub(in crate::journal) struct Operation {
    pub(in crate::journal) message: Record,
    /// From the start of the first attempt until no attempt can take effect any more.
    pub(in crate::journal) active_ms: Range<i64>,
    /// The last attempt.
    pub(in crate::journal) last_ms: Range<i64>,
    pub(in crate::journal) code: i32,
    /// The last attempt may have returned another message.
    pub(in crate::journal) may_have_kept: bool,
    /// For a transaction: when its half message was acknowledged. Later requests cover it, although
    /// it is not committed yet. The response to its commit says nothing about older messages.
    pub(in crate::journal) prepared_ms: Option<i64>,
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

    /// Whether it is a confirmed cancel or replace that covers `earlier`, which has the same name.
    fn withdraws(&self, earlier: &Self) -> bool {
        self.code == OK
            && !self.may_have_kept
            && self.prepared_ms.is_none()
            && !earlier.is_cancel()
            && earlier.prepared_ms.unwrap_or(earlier.active_ms.end) < self.last_ms.start
    }

    /// Whether it has withdrawn `earlier` before that was due.
    fn withdraws_in_time(&self, earlier: &Self) -> bool {
        self.withdraws(earlier) && self.last_ms.end < earlier.due_ms()
    }

    /// No single message has to arrive, because a rival may take its place; see [`check_newest`].
    fn promise(&self, same_name: &[&Self]) -> Promise {
        if self.is_cancel() {
            Promise::Forbidden("a cancelling send")
        } else if same_name.iter().any(|later| later.withdraws_in_time(self)) {
            Promise::Cancelled
        } else {
            Promise::Open
        }
    }
}

/// Whether a confirmed cancel has withdrawn one of these messages before it was due.
pub(super) fn has_timely_cancel(operations: &[Operation]) -> bool {
    operations.iter().filter(|it| it.is_cancel()).any(|cancel| {
        let name = cancel.message.get("SCHEDULE_NAME");
        let mut same_name = operations.iter().filter(|it| it.message.get("SCHEDULE_NAME") == name);
        same_name.any(|earlier| earlier.precedes(cancel) && cancel.withdraws_in_time(earlier))
    })
}

/// `expired` is the text of all files of expired messages. A message that is in flight reaches its
/// broker within `transit_ms`.
pub(in crate::journal) fn audit(
    operations: &[Operation],
    arrivals: &[Record],
    expired: &str,
    transit_ms: i64,
) -> Report {
    let mut report = Report::default();
    for arrival in arrivals {
        if arrival.properties.keys().any(|name| name.starts_with("SCHEDULE_")) {
            report.add(Violation::Altered, format!("{} has kept its name", arrival.key()));
        }
    }
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for operation in operations {
        by_name.entry(operation.message.get("SCHEDULE_NAME")).or_default().push(operation);
    }
    let mut audit = Audit::of_records(arrivals);
    for same_name in by_name.values() {
        let mut fates = Vec::new();
        for operation in same_name {
            let (key, due) = (operation.message.key(), DueTimes::at(operation.due_ms()));
            let expected = Expected::new(key, operation.promise(same_name), &due);
            let copies = audit.check(expected, &mut report, |_, _| Some("a retry or an outage"));
            fates.push(Fate {
                operation,
                arrived_ms: copies.first().map(|it| it.stored_ms),
                has_expired: expired.contains(&format!(r#""UNIQ_KEY":"{key}""#)),
            });
        }
        for fate in &fates {
            check_completion(fate, &mut report);
            check_withdrawn(fate.operation, &fates, transit_ms, &mut report);
            if fate.operation.code == OK {
                check_newest(fate.operation, &fates, &mut report);
            }
        }
    }
    audit.check_nothing_else_arrived(&mut report);
    report
}

/// Only a message with a short `SCHEDULE_EXPIRE_MS` may expire.
fn check_completion(Fate { operation, arrived_ms, has_expired }: &Fate<'_>, report: &mut Report) {
    let key = operation.message.key();
    if arrived_ms.is_some() {
        report.count(if operation.prepared_ms.is_some() {
            "names: committed"
        } else {
            "names: delivered"
        });
    }
    if *has_expired {
        report.count("names: expired");
        if operation.message.number("SCHEDULE_EXPIRE_MS").is_none_or(|ms| ms > 60_000) {
            report.add(Violation::Lost, format!("{key} has expired without being late"));
        }
    }
}

/// A message that was already due does not arrive after a cancel, or after a replace unless it was
/// in flight.
fn check_withdrawn(later: &Operation, fates: &[Fate<'_>], transit_ms: i64, report: &mut Report) {
    let latest_ms = later.last_ms.end + if later.is_cancel() { 0 } else { transit_ms };
    for Fate { operation, arrived_ms, .. } in fates {
        if later.withdraws_in_time(operation) {
            report.count(if !operation.precedes(later) {
                "names: overtaken commit"
            } else if later.is_cancel() {
                "names: cancelled"
            } else {
                "names: replaced"
            });
        } else if later.withdraws(operation) && *arrived_ms > Some(latest_ms) {
            let [earlier, later] = [&operation.message, &later.message].map(Record::key);
            report.add(Violation::FalseCancel, format!("{earlier} has arrived after {later}"));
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
    assert_eq!(check(&all[..3], &[3]), Some(Violation::NeverSent));
    let due_ms = all[0].due_ms();
    let late_cancel = [all[0].clone(), operation("cancel", due_ms)];
    assert_eq!(check(&late_cancel, &[0]), Some(Violation::FalseCancel));
}
