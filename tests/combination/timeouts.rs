//! An application that schedules timeouts and cancels most of them. It runs beside the other steps
//! of a scenario, on a topic of its own, in front of one proxy, a pair or a journal.
//!
//! Its messages have entries of their own: a unique key can belong to several sends, and there can
//! be thousands.

mod changes;
pub(crate) mod generator;
mod ledger;
mod sends;
pub(crate) mod step;

use std::collections::BTreeMap;
use std::ops::Range;

use self::ledger::Timeout;
use self::step::{Label, Step};
use crate::child_guard::now_ms;
use crate::clock::Timeline;
use crate::endpoint::{Endpoint, Exported, may_have_restored};
use crate::report::{Report, Violation};
use crate::scenario::HOUR;
use crate::wire::Record;

pub(crate) const TOPIC: &str = "Timeouts";
const GROUP: &str = "timeouts";
/// At the end, messages that are due within this time are awaited, and others rescheduled.
pub(crate) const AWAITED_MS: i64 = 2_500;
/// For large messages that only take up space. Exports leave them out.
pub(crate) const FILLER_DELAY_MS: i64 = 240 * HOUR;

/// The proxy that a step addresses.
pub(crate) struct Target<'a> {
    /// Stays the same when the proxy restarts.
    pub(crate) number: usize,
    pub(crate) endpoint: Endpoint,
    pub(crate) clock: &'a Timeline,
    /// Set if the scenario needs its changes to be decided.
    pub(crate) is_patient: bool,
}

impl<'a> Target<'a> {
    pub(crate) fn new(number: usize, endpoint: Endpoint, clock: &'a Timeline) -> Self {
        Self { number, endpoint, clock, is_patient: false }
    }
}

#[derive(Default)]
pub(crate) struct Timeouts {
    timeouts: Vec<Timeout>,
    /// Indexes into `timeouts`.
    labels: BTreeMap<Label, Range<usize>>,
    /// By the number of the proxy.
    exports: BTreeMap<usize, Vec<Vec<Exported>>>,
    report: Report,
}

impl Timeouts {
    pub(crate) fn step(&mut self, at: &Target<'_>, step: Step) {
        match step {
            Step::Send(label, property, delay_ms) => self.send(at, label, property, delay_ms),
            Step::Retry(label) => self.retry(at, label),
            Step::SendAgain { label, original, delay_ms } => {
                self.send_again(at, label, original, delay_ms);
            }
            Step::SendMany { label, count, body_bytes, delay_ms } => {
                self.send_many(at, label, count, body_bytes, delay_ms);
            }
            Step::Cancel(label, by) => self.cancel(at, label, by),
            Step::Reschedule(label, attempt, delay_ms) => {
                self.reschedule(at, label, attempt, delay_ms);
            }
            Step::CancelMany(label) => self.cancel_many(at, label),
            Step::Export => self.export(at),
            Step::Import(choice) => self.import(at, |count| choice % count),
            Step::ImportLatest => self.import(at, |count| count - 1),
        }
    }

    fn trace(&mut self, line: String) {
        self.report.trace.push((now_ms(), format!("  {line}")));
    }

    /// The only proxy has been killed, so each unconfirmed send is either stored or gone.
    pub(crate) fn proxy_killed(&mut self) {
        for timeout in &mut self.timeouts {
            timeout.in_transit = false;
        }
    }

    /// The indexes of the messages with this unique key: more than one after a `SendAgain`.
    fn with_key(&self, key: &str) -> Vec<usize> {
        (0..self.timeouts.len()).filter(|&index| self.timeouts[index].sent.key() == key).collect()
    }

    fn export(&mut self, at: &Target<'_>) {
        let messages = at.endpoint.export(TOPIC);
        self.trace(format!("exported {} timeouts", messages.len()));
        if !messages.is_empty() {
            self.exports.entry(at.number).or_default().push(messages);
        }
    }

    /// `choose` gets the number of exports, and returns an index.
    ///
    /// A cancelled message stays so in the ledger, so the audit finds it if this restores it.
    fn import(&mut self, at: &Target<'_>, choose: impl Fn(usize) -> usize) {
        let Some(exports) = self.exports.get(&at.number) else { return };
        let messages = exports[choose(exports.len())].clone();
        for (message, result) in messages.iter().zip(at.endpoint.import(&messages)) {
            self.report.count(format!("timeouts: import: {result}"));
            if !may_have_restored(&result) {
                continue;
            }
            self.trace(format!("import of {} -> {result}", message.unique_key));
            let indexes = self.with_key(&message.unique_key);
            let is_pending = |&index: &usize| self.timeouts[index].is_pending(at.clock);
            if indexes.iter().all(is_pending) {
                if result == "held" {
                    let details = format!("{}: pending, but imported again", message.unique_key);
                    self.report.add(Violation::Duplicate, details);
                }
                continue;
            }
            for index in indexes {
                self.timeouts[index].restored = true;
                self.timeouts[index].due.allow_former(message.due_ms);
            }
        }
    }

    /// Checks the due time of each message that is not due soon, and makes it due. Returns true
    /// once none is pending.
    pub(crate) fn drain(&mut self, at: &Target<'_>) -> bool {
        if self.timeouts.is_empty() {
            return true;
        }
        let listed = at.endpoint.api("GET", &format!("timers?topic={TOPIC}"), "").json();
        let Some(rows) = listed["messages"].as_array() else { return false };
        for row in rows {
            let due_ms = row["dueMs"].as_i64().unwrap();
            if due_ms <= at.clock.now() + AWAITED_MS {
                continue;
            }
            let indexes = self.with_key(row["uniqueKey"].as_str().unwrap());
            if indexes.iter().all(|&index| due_ms < self.timeouts[index].due.earliest()) {
                self.report.add(Violation::WrongDueTime, format!("listed too early: {row}"));
            }
            let now = at.clock.now();
            for index in indexes {
                self.timeouts[index].due.allow(now..=now);
            }
            let path = format!("timers/{}", row["id"].as_str().unwrap());
            let response = at.endpoint.api("PATCH", &path, r#"{"due": "100ms"}"#);
            self.trace(format!("made {row} due -> {}", response.status));
        }
        rows.is_empty() && listed["complete"] != false
    }

    /// `may_repeat` says whether a fault permits duplicates.
    pub(crate) fn audit(
        &mut self,
        delivered: &[Record],
        clock: &Timeline,
        may_repeat: bool,
    ) -> Report {
        ledger::audit(&self.timeouts, delivered, clock, may_repeat, &mut self.report);
        std::mem::take(&mut self.report)
    }
}
