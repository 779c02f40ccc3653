//! The audit must detect each kind of violation in an otherwise correct history.

use super::audit::{DUE_TIMESTAMP, Evidence};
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
            due: vec![due..=due],
            held_ms: Some(0),
            ..Entry::default()
        });
        record.set(DUE_TIMESTAMP, due);
        evidence.delivered.push(record);
    }
    tamper(&mut ledger.entries[0], &mut evidence);
    let mut report = Report::default();
    ledger.audit(&evidence, &mut report);
    report.violations.into_iter().map(|(violation, _)| violation).collect()
}

#[test]
fn detects_wrong_deliveries() {
    use Violation::{Altered, Duplicate, Early, Lost, OutOfOrder, WrongDueTime};
    assert_eq!(audit(|_, _| {}), []);
    assert_eq!(audit(|_, seen| seen.delivered.truncate(1)), [Lost]);
    assert_eq!(audit(|_, seen| seen.delivered[0].stored_ms -= 1), [Early, WrongDueTime]);
    assert_eq!(audit(|_, seen| seen.delivered[0].body = "other".into()), [Altered]);
    assert_eq!(audit(|_, seen| seen.delivered[0].set("TAGS", "other")), [Altered]);
    assert_eq!(audit(|_, seen| seen.delivered[0].set(DUE_TIMESTAMP, 99)), [WrongDueTime]);
    assert_eq!(audit(|_, seen| seen.delivered.reverse()), [OutOfOrder]);
    assert_eq!(audit(|_, seen| seen.delivered.extend_from_within(1..)), [Duplicate]);
}

#[test]
fn detects_forbidden_deliveries() {
    let forbidden = [Violation::ForbiddenEffect];
    assert_eq!(audit(|entry, _| entry.cancelled = true), [Violation::FalseCancel]);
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
