//! The audit must detect each kind of violation in an otherwise correct history.

use test_support::ledger::DueTimes;

use super::audit::{DUE_TIMESTAMP, Evidence};
use super::series::SeriesRequest;
use super::{Entry, Ledger};
use crate::clock::Timeline;
use crate::proxy::Timer;
use crate::report::{Report, Violation};
use crate::scenario::{Kind, Message, Property};
use crate::wire::Record;

/// Audits two delayed messages that were delivered correctly, after `tamper` has changed the entry
/// of the first or the evidence.
fn audit(tamper: impl FnOnce(&mut Entry, &mut Evidence)) -> Vec<Violation> {
    let (mut ledger, mut evidence) = (Ledger::default(), Evidence::default());
    for (id, due) in [(0, 100), (1, 200)] {
        let mut record = Record { stored_ms: due, ..Record::default() };
        record.set("UNIQ_KEY", id);
        ledger.entries.push(Entry {
            sent: record.clone(),
            message: Message::Delayed(Property::DelayMs, due),
            request: id,
            code: Some(0),
            due: DueTimes::at(due),
            held_ms: Some(0),
            ..Entry::default()
        });
        record.set(DUE_TIMESTAMP, due);
        evidence.delivered.push(record);
    }
    tamper(&mut ledger.entries[0], &mut evidence);
    let mut report = Report::default();
    ledger.audit(&evidence, &mut report);
    report.kinds()
}

#[test]
fn detects_wrong_deliveries() {
    use Violation::{Altered, Duplicate, Early, Lost, NeverSent, OutOfOrder, WrongDueTime};
    assert_eq!(audit(|_, _| {}), []);
    assert_eq!(audit(|_, seen| seen.delivered.truncate(1)), [Lost]);
    assert_eq!(audit(|_, seen| seen.delivered[0].stored_ms -= 1), [Early, WrongDueTime]);
    assert_eq!(audit(|_, seen| seen.delivered[0].body = "other".into()), [Altered]);
    assert_eq!(audit(|_, seen| seen.delivered[0].set("TAGS", "other")), [Altered]);
    assert_eq!(audit(|_, seen| seen.delivered[0].set(DUE_TIMESTAMP, 99)), [WrongDueTime]);
    assert_eq!(audit(|_, seen| seen.delivered.reverse()), [OutOfOrder]);
    assert_eq!(audit(|_, seen| seen.delivered.extend_from_within(1..)), [Duplicate]);
    assert_eq!(audit(|_, seen| seen.delivered.push(Record::default())), [NeverSent]);
    assert_eq!(audit(|entry, _| entry.transaction.decided_ms = 101), [Early]);
    assert_eq!(audit(|entry, _| entry.message = Message::Plain), [OutOfOrder]);
}

#[test]
fn detects_forbidden_deliveries() {
    let forbidden = [Violation::ForbiddenEffect];
    assert_eq!(audit(|entry, _| entry.record_cancel("never")), [Violation::FalseCancel]);
    assert_eq!(audit(|entry, _| entry.unauthorized = true), forbidden);
    assert_eq!(audit(|entry, _| entry.code = Some(2)), forbidden);
    assert_eq!(audit(|entry, _| entry.kind = Kind::Half), forbidden);
}

#[test]
fn detects_every_side_effect_of_a_rejected_send() {
    let violations = audit(|entry, seen| {
        entry.code = Some(13);
        seen.commit_log.push(seen.delivered.remove(0));
        seen.created_topics.insert(entry.sent.topic.clone());
        seen.timers.push(Timer {
            unique_key: "0".into(),
            state: "pending".into(),
            due_ms: 100,
            refusals: 0,
        });
    });
    assert_eq!(violations, [Violation::ForbiddenEffect; 4]);
}

#[test]
fn detects_wrong_occurrences_of_a_series() {
    use Violation::{Altered, Duplicate, Early, FalseCancel};
    // The series is registered at 0 and cancelled at 250.
    let request =
        |is_cancel, ms| SeriesRequest { is_cancel, sent_ms: ms, responded_ms: ms, code: Some(0) };
    let mut ledger = Ledger::default();
    ledger.series.insert("report", vec![request(false, 0), request(true, 250)]);
    let audit = |occurrences: &[(&str, i64, i64)]| {
        let record = |&(key, due_ms, stored_ms): &(&str, i64, i64)| {
            let mut record = Record { stored_ms, ..Record::default() };
            record.set("TAGS", "report");
            record.set("UNIQ_KEY", key);
            record.set(DUE_TIMESTAMP, due_ms);
            record
        };
        let mut report = Report::default();
        ledger.audit_series(&Vec::from_iter(occurrences.iter().map(record)), &mut report);
        report.kinds()
    };
    assert_eq!(audit(&[("a", 100, 100), ("b", 200, 300)]), []);
    assert_eq!(audit(&[("a", 100, 99)]), [Early]);
    assert_eq!(audit(&[("a", 300, 300)]), [FalseCancel]);
    assert_eq!(audit(&[("a", 100, 100), ("a", 100, 101)]), [Duplicate]);
    assert_eq!(audit(&[("a", 100, 100), ("b", 100, 101)]), [Duplicate, Altered]);
    assert_eq!(audit(&[("a", 100, 100), ("a", 200, 200)]), [Altered]);
}

#[test]
fn timeline_knows_the_highest_reading() {
    let mut timeline = Timeline::default();
    timeline.record_step(1_000, 100, 101);
    assert!(!timeline.was_set_back());
    timeline.record_step(-1_050, 200, 201);
    assert!(timeline.was_set_back());
    assert_eq!(timeline.peak_between(0, 99), 99);
    assert_eq!(timeline.peak_between(0, 150), 1_150);
    assert_eq!(timeline.peak_between(0, 300), 1_201);
    assert_eq!(timeline.peak_between(202, 300), 250);
}
