//! Compares the arrivals with the promises.

use std::collections::{BTreeMap, BTreeSet};

use super::{DueTimes, Promise};
use crate::clock::Timeline;
use crate::report::{Report, Violation};
use crate::wire::Record;

/// One message, as an audit needs it.
pub struct Expected<'a> {
    /// One for each request that sent the message. Each request may cause one arrival.
    pub keys: Vec<String>,
    /// Names the message in a violation.
    pub description: String,
    pub promise: Promise,
    pub due: &'a DueTimes,
}

impl<'a> Expected<'a> {
    /// A message that was sent once.
    pub fn new(key: &str, promise: Promise, due: &'a DueTimes) -> Self {
        Self { keys: vec![key.into()], description: key.into(), promise, due }
    }

    pub fn described_as(self, description: String) -> Self {
        Self { description, ..self }
    }
}

/// The arrivals of a test. `A` is what the suite's own rules need to know about one.
pub struct Audit<A> {
    /// With the real time at which a broker stored each.
    arrivals: BTreeMap<String, Vec<(i64, A)>>,
    checked_keys: BTreeSet<String>,
    clock: Timeline,
}

impl<'a> Audit<&'a Record> {
    /// Identifies messages by their unique key.
    pub fn of_records(records: &'a [Record]) -> Self {
        let mut audit = Self::new();
        for record in records {
            audit.add_arrival(record.key(), record.stored_ms, record);
        }
        audit
    }
}

impl<A: Copy> Audit<A> {
    pub fn new() -> Self {
        Self {
            arrivals: BTreeMap::new(),
            checked_keys: BTreeSet::new(),
            clock: Timeline::default(),
        }
    }

    /// Judges due times by the clock of a proxy that does not keep the real time.
    pub fn with_clock(self, clock: &Timeline) -> Self {
        Self { clock: clock.clone(), ..self }
    }

    pub fn add_arrival(&mut self, key: &str, stored_ms: i64, arrival: A) {
        self.arrivals.entry(key.into()).or_default().push((stored_ms, arrival));
    }

    /// Whether a message has to arrive and has not, so that a test has to wait for it.
    pub fn is_missing(&self, key: &str, promise: Promise) -> bool {
        promise == Promise::Arrives && !self.arrivals.contains_key(key)
    }

    /// Checks one message, and returns its arrivals from the first to the last.
    ///
    /// `explain_duplicate` gets each surplus arrival after the one that it repeats. It returns the
    /// cause that permits the duplicate, if there is one.
    pub fn check(
        &mut self,
        expected: Expected<'_>,
        report: &mut Report,
        mut explain_duplicate: impl FnMut(A, A) -> Option<&'static str>,
    ) -> Vec<A> {
        let Expected { keys, description, promise, due } = expected;
        let mut copies: Vec<_> =
            keys.iter().filter_map(|key| self.arrivals.get(key)).flatten().copied().collect();
        copies.sort_by_key(|(stored_ms, _)| *stored_ms);
        let (times, copies): (Vec<_>, Vec<_>) = copies.into_iter().unzip();
        let mut add = |violation, problem: &str| {
            let due_ms = due.earliest();
            let details = format!("{description}: {problem}; due at {due_ms}, stored at {times:?}");
            report.add(violation, details);
        };

        match (promise, !copies.is_empty()) {
            (Promise::Arrives, false) => add(Violation::Lost, "acknowledged"),
            (Promise::Cancelled, true) => add(Violation::FalseCancel, "cancelled"),
            (Promise::Forbidden(reason), true) => add(Violation::ForbiddenEffect, reason),
            _ => {}
        }
        for &stored_ms in &times {
            let early_ms = due.earliest() - due.reached_ms(&self.clock, stored_ms);
            if early_ms > 0 {
                add(Violation::Early, &format!("{early_ms} ms early"));
            }
        }
        let mut causes = Vec::new();
        for index in keys.len()..copies.len() {
            match explain_duplicate(copies[index - 1], copies[index]) {
                Some(cause) => causes.push(cause),
                None => add(Violation::Duplicate, &format!("nothing explains copy {}", index + 1)),
            }
        }

        for cause in causes {
            report.count(format!("duplicates: {cause}"));
        }
        self.checked_keys.extend(keys);
        copies
    }

    /// Reports the arrivals that belong to none of the checked messages.
    pub fn check_nothing_else_arrived(self, report: &mut Report) {
        for (key, copies) in &self.arrivals {
            if !self.checked_keys.contains(key) {
                report.add(Violation::NeverSent, format!("{key:?}, stored at {}", copies[0].0));
            }
        }
    }
}
