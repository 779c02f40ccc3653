//! The end of a scenario: ends all faults, waits until nothing is left to happen, and audits.

use std::collections::BTreeSet;

use test_support::ledger::Audit;

use super::{Runner, series};
use crate::ledger::Entry;
use crate::ledger::audit::Evidence;
use crate::model::Model;
use crate::proxy::Timer;
use crate::report::{Report, Violation};
use crate::scenario::{HOUR, Step, Topic};
use crate::timeouts::AWAITED_MS;
use crate::wire::Record;

impl Runner<'_> {
    pub(super) fn finish(mut self) -> Report {
        self.step(&Step::Heal);
        self.step(&Step::RepairIndex);
        self.step(&Step::FreeDisk);
        self.finish_retries();
        if !self.conditions.changed_secrets.is_empty() {
            self.settle("deliveries that need no changed secret");
            self.restore_secrets();
        }
        let timers = self.settle("all deliveries");
        series::finish(&mut self);
        if self.setup.store.is_some() {
            self.finish_timeouts();
        }
        for (key, decided) in self.transactions.lock().unwrap().iter() {
            let transaction = &mut self.ledger.by_key(key).transaction;
            transaction.checked_back = decided.check_backs > 0;
            transaction.repeated = decided.reports > 1;
        }
        let existing = [Topic::Held, Topic::Skipped].map(|one| self.scenario.topic_name(one, 0));
        let mut created_topics = self.topics();
        created_topics.retain(|topic| !existing.contains(topic) && self.backend.has_topic(topic));
        let model = self.backend.model();
        let commit_log = model.map(Model::commit_log).unwrap_or_default();
        let evidence = Evidence { delivered: self.delivered(), commit_log, created_topics, timers };
        self.ledger.audit(&evidence, &mut self.report);
        if !self.ledger.retries.is_empty() {
            let retries = self.backend.read_topic(&self.scenario.retry_topic());
            self.ledger.audit_retries(&retries, &mut self.report);
        }
        for code in model.map(Model::fault_hits).unwrap_or_default() {
            self.report.count(format!("faults: request {code}"));
        }
        self.report.trace.extend(model.map(Model::trace).unwrap_or_default());
        self.report.proxy_log = self.proxy.process.log();
        if self.report.proxy_log.contains("panicked at") {
            self.report.add(Violation::Panic, "see the proxy's log");
        }
        self.report
    }

    /// Returns the proxy's final list of messages.
    fn settle(&mut self, what: &str) -> Vec<Timer> {
        let (mut timers, mut unfinished) = (Vec::new(), Vec::new());
        self.wait_for(what, |this| {
            // Check-backs need a connected producer.
            this.connect();
            // In the order in which a message moves, so that none slips between two lookups.
            unfinished = this.unfinished_requests();
            let Some(listed) = this.proxy.timers(&this.scenario.name) else { return false };
            timers = listed;
            this.advance_far_timers(&timers);
            this.advance_to_open_commits();
            unfinished.extend(this.unfinished_messages(&timers));
            unfinished.is_empty()
        });
        for details in unfinished {
            self.report.add(Violation::Stuck, details);
        }
        timers
    }

    fn unfinished_requests(&mut self) -> Vec<String> {
        let mut unfinished = Vec::new();
        if !self.conditions.changed_secrets.is_empty() {
            return unfinished;
        }
        if let Some(model) = self.backend.model() {
            unfinished.extend(model.has_slow_requests().then(|| "slow requests".into()));
            for key in model.open_halves() {
                let entry = self.ledger.by_key(&key);
                if entry.transaction.decision.is_some() {
                    unfinished.push(format!("{entry}: decided, but open at the broker"));
                }
            }
        }
        // A commit whose half message went with a replaced broker can never complete.
        let orphans = self.ledger.entries.iter().any(|entry| entry.transaction.orphaned);
        if !orphans && self.proxy.metric("transactions_open_commits") > Some(0) {
            unfinished.push("the proxy has open commits".into());
        }
        unfinished
    }

    fn unfinished_messages(&self, timers: &[Timer]) -> Vec<String> {
        let delivered = self.delivered();
        let audit = Audit::of_records(&delivered);
        let mut unfinished = Vec::new();
        for entry in &self.ledger.entries {
            let key = entry.sent.key();
            let held = timers.iter().find(|timer| timer.unique_key == key && timer.is_held());
            let state = match held {
                _ if entry.is_blocked_by(&self.conditions.changed_secrets) => continue,
                // An unauthorized message stays held, but its delivery has to be attempted.
                Some(timer) if entry.unauthorized && timer.refusals > 0 => continue,
                Some(timer) => &timer.state,
                None if audit.is_missing(key, entry.obligation()) => "absent",
                None => continue,
            };
            unfinished.push(format!("{entry}: {state}"));
        }
        unfinished
    }

    /// Checks the due time of each message that is not due soon, then makes it due.
    fn advance_far_timers(&mut self, timers: &[Timer]) {
        // After clock steps, any time may remain.
        let awaited_ms = if self.setup.store.is_some() { AWAITED_MS } else { HOUR / 2 };
        let limit_ms = self.ledger.clock.now() + awaited_ms;
        for timer in timers.iter().filter(|one| one.is_held() && one.due_ms > limit_ms) {
            let id = self.ledger.id_of(&timer.unique_key).expect("a message that a client sent");
            let entry = &self.ledger.entries[id];
            // A message that is due on arrival is listed with that time, which may be ahead again.
            let clock = &self.ledger.clock;
            let is_known = !clock.was_set_back() || clock.peak() < entry.earliest_due();
            if !entry.relayed && is_known && !entry.due.contains(timer.due_ms) {
                let details = format!("{entry}: due at {:?}, listed as {timer:?}", entry.due);
                self.report.add(Violation::WrongDueTime, details);
            }
            self.step(&Step::Reschedule(id, 100));
        }
    }

    /// A half message that was past due when it was sent may be one that the proxy cannot hold. If
    /// the clock has gone back since, its commit stays open until it is due again.
    fn advance_to_open_commits(&mut self) {
        let Some(model) = self.backend.model() else { return };
        let open = model.open_halves();
        let waits = |entry: &&Entry| {
            open.iter().any(|key| key == entry.sent.key())
                && entry.transaction.decision.is_some()
                && entry.earliest_due() <= entry.sent.born_ms
        };
        let due_ms = self.ledger.entries.iter().filter(waits).map(Entry::earliest_due).max();
        let ahead_ms = due_ms.map_or(0, |due_ms| due_ms - self.ledger.clock.now());
        if ahead_ms > 0 && self.ledger.clock.was_set_back() {
            self.step(&Step::ShiftClock(ahead_ms));
        }
    }

    pub(super) fn topics(&self) -> BTreeSet<String> {
        self.ledger.entries.iter().map(|entry| entry.sent.topic.clone()).collect()
    }

    fn delivered(&self) -> Vec<Record> {
        self.topics().iter().flat_map(|topic| self.backend.read_topic(topic)).collect()
    }
}
