//! The ledger detects each violation, and accepts each permitted outcome.

use serde_json::json;

use crate::support::clock::Timeline;
use crate::support::ledger::{Audit, DueTimes, Expected, Promise, outcome};
use crate::support::report::Violation::{
    Duplicate, Early, FalseCancel, ForbiddenEffect, Lost, NeverSent,
};
use crate::support::report::{Report, Violation};

const DUE_MS: i64 = 100;
const ROLLED_BACK: Promise = Promise::Forbidden("rolled back");

/// Each arrival is its own store time.
fn audit_of(arrivals: &[(&str, i64)]) -> Audit<i64> {
    let mut audit = Audit::new();
    for &(key, stored_ms) in arrivals {
        audit.add_arrival(key, stored_ms, stored_ms);
    }
    audit
}

/// Audits one message that was stored at these times. Nothing explains a duplicate.
fn check(promise: Promise, due: &DueTimes, clock: &Timeline, times: &[i64]) -> Vec<Violation> {
    let arrivals: Vec<_> = times.iter().map(|&time| ("a", time)).collect();
    let mut audit = audit_of(&arrivals).with_clock(clock);
    let mut report = Report::default();
    audit.check(Expected::new("a", promise, due), &mut report, |_, _| None);
    audit.check_nothing_else_arrived(&mut report);
    report.kinds()
}

fn check_promise(promise: Promise, times: &[i64]) -> Vec<Violation> {
    check(promise, &DueTimes::at(DUE_MS), &Timeline::default(), times)
}

/// The first real time at which an arrival is not early.
fn first_permitted_ms(due: &DueTimes, clock: &Timeline) -> i64 {
    (0..1_000).find(|&time| check(Promise::Arrives, due, clock, &[time]).is_empty()).unwrap()
}

#[test]
fn a_promise_decides_whether_a_message_may_arrive_or_be_missing() {
    for (promise, if_missing, if_arrived) in [
        (Promise::of_send(true), &[Lost][..], &[][..]),
        (Promise::of_send(false), &[], &[]),
        (Promise::Cancelled, &[], &[FalseCancel]),
        (ROLLED_BACK, &[], &[ForbiddenEffect]),
    ] {
        assert_eq!(check_promise(promise, &[]), if_missing, "{promise:?}");
        assert_eq!(check_promise(promise, &[DUE_MS]), if_arrived, "{promise:?}");
        assert_eq!(audit_of(&[]).is_missing("a", promise), if_missing == [Lost], "{promise:?}");
        assert!(!audit_of(&[("a", DUE_MS)]).is_missing("a", promise), "{promise:?}");
    }
}

#[test]
fn a_cancel_changes_the_promise_by_its_outcome() {
    use Promise::{Arrives, Cancelled, Open};
    let before = [Arrives, Open, Cancelled, ROLLED_BACK];
    for (outcome, expected) in [
        ("never", [Cancelled; 4]),
        ("maybe", [Open, Open, Cancelled, ROLLED_BACK]),
        ("undecided", [Open, Open, Cancelled, ROLLED_BACK]),
        ("delivered", before),
        ("unknown", before),
    ] {
        let mut promises = before;
        promises.iter_mut().for_each(|promise| promise.record_cancel(outcome));
        assert_eq!(promises, expected, "{outcome}");
    }
    let mut promises = before;
    promises.iter_mut().for_each(Promise::require_arrival);
    assert_eq!(promises, [Arrives, Arrives, Cancelled, ROLLED_BACK]);
}

#[test]
fn one_millisecond_early_is_a_violation_even_without_an_acknowledgement() {
    assert_eq!(check_promise(Promise::Arrives, &[DUE_MS - 1]), [Early]);
    assert_eq!(check_promise(Promise::Open, &[DUE_MS - 1]), [Early]);
    assert_eq!(check_promise(Promise::Arrives, &[DUE_MS, DUE_MS - 1]), [Early, Duplicate]);
}

#[test]
fn a_reschedule_changes_the_due_times_by_its_outcome() {
    for (outcome, new_ms, expected_ms, may_have_moved) in [
        ("moved", 50, 50, true),
        ("moved", 200, 200, true),
        ("undecided", 50, 50, true),
        ("undecided", 200, DUE_MS, true),
        ("maybe", 50, 50, true),
        ("maybe", 200, DUE_MS, true),
        ("never", 50, DUE_MS, false),
        ("delivered", 50, DUE_MS, false),
        ("unknown", 50, DUE_MS, false),
    ] {
        let mut due = DueTimes::at(DUE_MS);
        due.record_reschedule(outcome, new_ms..=new_ms + 5, 0);
        let case = format!("{outcome} to {new_ms}");
        assert_eq!(first_permitted_ms(&due, &Timeline::default()), expected_ms, "{case}");
        assert_eq!([due.is_rescheduled(), due.contains(new_ms + 5)], [may_have_moved; 2], "{case}");
        assert_eq!(due.contains(DUE_MS), outcome != "moved", "{case}");
    }
}

#[test]
fn a_message_without_a_delay_is_never_early() {
    let mut due = DueTimes::default();
    due.record_reschedule("undecided", DUE_MS..=DUE_MS, 0);
    assert_eq!(first_permitted_ms(&due, &Timeline::default()), 0);
}

#[test]
fn due_times_count_by_the_clock_of_the_proxy_since_the_request() {
    // The clock shows 120 at the real time 120, and is then set back by 100 ms.
    let mut clock = Timeline::default();
    clock.record_step(-100, 120, 120);
    let requested_at = |real_ms| DueTimes::new(DUE_MS..=DUE_MS, real_ms);
    assert_eq!(check(Promise::Arrives, &requested_at(0), &clock, &[150]), []);
    assert_eq!(check(Promise::Arrives, &requested_at(130), &clock, &[199]), [Early]);
    assert_eq!(check(Promise::Arrives, &requested_at(130), &clock, &[200]), []);

    let mut imported = requested_at(130);
    imported.allow_former(DUE_MS);
    assert_eq!(check(Promise::Arrives, &imported, &clock, &[150]), []);
}

#[test]
fn each_duplicate_needs_a_cause() {
    let mut audit = audit_of(&[("a", 300), ("a", 100), ("a", 200)]);
    let (due, mut report) = (DueTimes::at(DUE_MS), Report::default());
    let explain = |repeated, again| match (repeated, again) {
        (100, 200) => Some("a crash"),
        _ => None,
    };
    let copies = audit.check(Expected::new("a", Promise::Arrives, &due), &mut report, explain);
    assert_eq!(copies, [100, 200, 300]);
    assert_eq!(report.kinds(), [Duplicate]);
    assert_eq!(report.coverage["duplicates: a crash"], 1);
}

#[test]
fn a_retried_message_may_arrive_once_for_each_send() {
    let check = |promise, arrivals: &[(&str, i64)]| {
        let (due, mut report) = (DueTimes::at(DUE_MS), Report::default());
        let keys = vec!["first".into(), "retry".into()];
        let mut audit = audit_of(arrivals);
        audit.check(Expected { keys, ..Expected::new("a", promise, &due) }, &mut report, |_, _| {
            None
        });
        audit.check_nothing_else_arrived(&mut report);
        report.kinds()
    };
    let (first, retry) = (("first", DUE_MS), ("retry", DUE_MS));
    assert_eq!(check(Promise::Arrives, &[retry]), []);
    assert_eq!(check(Promise::Arrives, &[first, retry]), []);
    assert_eq!(check(Promise::Arrives, &[first, retry, retry]), [Duplicate]);
    assert_eq!(check(Promise::Cancelled, &[first]), [FalseCancel]);
    assert_eq!(check(Promise::Cancelled, &[retry]), [FalseCancel]);
    assert_eq!(check(Promise::Arrives, &[first, ("other", DUE_MS)]), [NeverSent]);
}

#[test]
fn a_response_has_the_outcome_that_holds_for_all_copies() {
    for (status, outcomes, is_complete, expected) in [
        (200, &["never"][..], true, Some("never")),
        (200, &["moved", "moved"], true, Some("moved")),
        (200, &["never", "delivered"], true, Some("maybe")),
        (200, &["never"], false, Some("undecided")),
        (404, &[], true, Some("unknown")),
        (503, &[], true, Some("undecided")),
        (0, &[], true, Some("undecided")),
        (500, &[], true, None),
    ] {
        let rows: Vec<_> = outcomes.iter().map(|outcome| json!({"outcome": outcome})).collect();
        let body = json!({"messages": rows, "complete": is_complete});
        assert_eq!(outcome::of_response(status, &body), expected, "{status} {body}");
    }
    let recalls = [Some(0), Some(2), None, Some(604)].map(outcome::of_recall);
    assert_eq!(recalls, ["never", "undecided", "undecided", "maybe"]);
}

#[test]
fn no_change_is_confirmed_while_a_copy_is_uncovered() {
    let outcomes = ["never", "moved", "delivered", "unknown", "undecided"];
    let expected = ["maybe", "maybe", "delivered", "unknown", "undecided"];
    assert_eq!(outcomes.map(outcome::with_uncovered_copy), expected);
}
