//! The end of a two-proxy scenario: ends all faults, has everything delivered, and audits.

use std::collections::BTreeMap;

use super::step::By;
use super::{A, B, Pair, Side};
use crate::child_guard::now_ms;
use crate::ledger::audit::Evidence;
use crate::report::{Report, Violation};
use crate::scenario::HOUR;
use crate::wire::Record;

impl Pair {
    pub(super) fn finish(&mut self) {
        self.trace("finishing".into());
        self.heal();
        self.await_resolution();
        self.deliver_delayed_imports();
        for side in [A, B] {
            self.resume(side);
            self.connect(side);
            self.wait_for("check-backs", |this| this.nodes[side].broker.open_halves().is_empty());
        }
        self.finish_timeouts();
        // Without a handoff in progress, a proxy that is empty stays empty.
        self.wait_for("all deliveries", |this| [A, B].map(|side| this.drain(side)) == [true; 2]);
        for node in &self.nodes {
            for (key, decided) in node.transactions.lock().unwrap().iter() {
                let transaction = &mut self.ledger.by_key(key).transaction;
                transaction.checked_back = decided.check_backs > 0;
                transaction.repeated = decided.reports > 1;
            }
        }
        let evidence = Evidence { delivered: self.check_deliveries(), ..Evidence::default() };
        self.ledger.audit(&evidence, &mut self.report);
    }

    pub(super) fn into_report(mut self) -> Report {
        for (side, node) in self.nodes.iter().enumerate() {
            let line =
                |one: &Record| (one.stored_ms, format!("    {side}: delivered {}", one.key()));
            self.report.trace.extend(node.delivered().iter().map(line));
            self.report.proxy_log += &format!("log of proxy {side}:\n{}", node.process.log());
        }
        if self.report.proxy_log.contains("panicked at") {
            self.report.add(Violation::Panic, "see the proxies' logs");
        }
        self.report
    }

    /// Checks the due time of each far message and makes it due. Returns true if none is held.
    fn drain(&mut self, side: Side) -> bool {
        let Some(timers) = self.nodes[side].owned() else { return false };
        for timer in timers.iter().filter(|timer| timer.due_ms > now_ms() + HOUR / 2) {
            let id = self.ledger.id_of(&timer.unique_key).expect("a message that a client sent");
            let entry = &self.ledger.entries[id];
            if !entry.due.contains(timer.due_ms) {
                let details = format!("{entry}: due at {:?}, listed as {timer:?}", entry.due);
                self.report.add(Violation::WrongDueTime, details);
            }
            self.reschedule(side, By::UniqueKey, id, 100);
        }
        timers.is_empty() && self.nodes[side].local("status").is_some_and(|all| all["pending"] == 0)
    }

    /// Checks deliveries against pauses. Returns them without the permitted duplicates: those where
    /// the process that delivered the previous copy was killed before the next one.
    fn check_deliveries(&mut self) -> Vec<Record> {
        let of = |side: Side| self.nodes[side].delivered().into_iter().map(move |one| (side, one));
        let mut deliveries: Vec<_> = of(A).chain(of(B)).collect();
        deliveries.sort_by_key(|(_, record)| record.stored_ms);
        let (mut latest, mut records) = (BTreeMap::new(), Vec::new());
        for (side, record) in deliveries {
            let entry = &*self.ledger.by_key(record.key());
            let is_paused = |time| self.pauses.iter().any(|pause| pause.forbids(side, entry, time));
            if is_paused(record.stored_ms) {
                self.report.add(Violation::PauseIgnored, format!("{entry}: by proxy {side}"));
            } else if is_paused(entry.earliest_due()) {
                self.report.count("delayed by a pause");
            }
            let previous = latest.insert(record.key().to_owned(), (side, record.stored_ms));
            let follows_crash = previous.is_some_and(|(owner, stored_ms)| {
                let mut crashes = self.nodes[owner].crashes.iter();
                crashes.any(|crash| {
                    stored_ms <= crash.end
                        && (entry.earliest_due()..=record.stored_ms).contains(&crash.start)
                })
            });
            if follows_crash {
                self.report.count("duplicates after kill -9");
            } else {
                records.push(record);
            }
        }
        records
    }
}
