//! Compares what `status`, `journal` and `list` claim with the ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::Site;
use super::traffic::is_long;
use crate::journal::producer::{Promise, SentMessage};
use crate::journal::{NAMES, Side};
use crate::report::{Report, Violation};
use crate::runner::TIMEOUT;
use crate::scenario::Kind;
use crate::wire::response::{NO_SLAVE, OK, UNCONFIRMED};

pub(super) const NOTHING_LOST: &str = "no accepted message was lost";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The number of messages with each unique key.
type Counts = BTreeMap<String, u64>;

pub(super) fn rows(value: &Value) -> impl Iterator<Item = &Value> + Clone {
    value.as_array().into_iter().flatten()
}

fn count<'a>(keys: impl Iterator<Item = &'a str>) -> Counts {
    let mut counts = Counts::new();
    keys.for_each(|key| *counts.entry(key.to_owned()).or_default() += 1);
    counts
}

impl Site {
    pub(super) fn status(&self, at: Side) -> Value {
        self.group.api(at, "GET", "status", "").json()
    }

    /// Waits until the short delays are over, and every proxy reports exactly the other messages.
    /// The counts of the journals lag, so only a difference that lasts is a violation.
    pub(super) fn await_true_status(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let running = self.group.running();
            // A broker sends its check-backs to a producer that has registered.
            running.iter().for_each(|at| _ = self.ledger.connect_all(*at));
            let Some(difference) = running.iter().find_map(|at| self.compare(*at).err()) else {
                return;
            };
            if Instant::now() > deadline {
                let mut report = Report { proxy_log: self.group.logs(), ..Report::default() };
                report.add(Violation::WrongResponse, format!("{difference}\n{}", self.describe()));
                report.merge(std::mem::take(&mut self.ledger.report));
                self.fail("the status differs from the ledger", report);
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn compare(&mut self, at: Side) -> Result<(), String> {
        let list = self.group.api(at, "GET", "timers?limit=10000", "");
        let listed = list.json();
        if list.status != 200 || listed["complete"] == false {
            return Err(format!("the list of {} is incomplete: {:.500}", NAMES[at], list.body));
        }
        let pending = count(rows(&listed["messages"]).filter_map(|it| it["uniqueKey"].as_str()));
        self.compare_messages(&pending)?;
        let (status, total) = (self.status(at), pending.values().sum());
        self.compare_summary(&status, total)?;
        compare_journals(&status["journals"], total)?;
        // A message whose send was not acknowledged must arrive once a proxy has shown it.
        let is_shown = |it: &&mut SentMessage| pending.contains_key(it.record.key());
        for message in self.ledger.messages.iter_mut().filter(is_shown) {
            message.promise.require_arrival();
        }
        Ok(())
    }

    fn compare_messages(&self, pending: &Counts) -> Result<(), String> {
        let records = self.servers.delivered();
        let delivered: BTreeSet<_> = records.iter().map(|it| it.key()).collect();
        let (mut differences, mut known) = (Vec::new(), 0);
        for SentMessage { record, kind, broker, due, promise, .. } in &self.ledger.messages {
            let copies = pending.get(record.key()).copied().unwrap_or(0);
            let is_delivered = delivered.contains(record.key());
            known += usize::from(copies > 0);
            let difference = match (promise, copies) {
                (Promise::Arrives, 0) if !is_delivered => "neither pending nor delivered",
                (_, 0) => continue,
                (Promise::Cancelled | Promise::Forbidden(_), _) => "pending",
                _ if !is_long(due.earliest()) => "still pending",
                _ if is_delivered => "pending after its delivery",
                // Two proxies can both hold one transaction.
                (_, 2..) if *kind != Kind::Half => "pending twice",
                _ => continue,
            };
            let key = record.key();
            differences.push(format!("{key} ({kind:?}, {broker:?}, {promise:?}) is {difference}"));
        }
        if known < pending.len() {
            differences.push("a pending message was never sent".to_owned());
        }
        let first = &differences[..differences.len().min(10)];
        require(first.is_empty(), || format!("{} differences: {first:#?}", differences.len()))
    }

    fn compare_summary(&self, status: &Value, pending: u64) -> Result<(), String> {
        require(status["pending"] == pending, || format!("{pending} messages are pending"))?;
        for field in ["late", "parked", "inDoubt", "damaged"] {
            require(status[field] == 0, || format!("`{field}` is {}", status[field]))?;
        }
        let says = status["says"].as_str().unwrap_or_default();
        require(says.contains(NOTHING_LOST), || format!("nothing is lost, but: {says}"))?;
        let has_failed_send = self.ledger.messages.iter().any(|it| it.response.code != OK);
        for condition in rows(&status["conditions"]) {
            let code = condition["code"].as_str().unwrap();
            // It outlasts its cause.
            let is_history = code == "sends-rejected" && has_failed_send;
            let is_expected = is_history || self.expected_conditions.contains(&code);
            require(is_expected, || format!("a condition remains: {condition}"))?;
        }
        Ok(())
    }

    /// While no disk is lost, a send that got code 10 or 11 is delivered too. Call it after
    /// the traffic has stopped, with the index of the event's first message.
    pub(super) fn promise_unconfirmed(&mut self, first: usize) {
        let changed = self.ledger.report.trace.iter().map(|(_, line)| line);
        let changed = changed.filter_map(|line| line.split_once(" of ")?.1.split(' ').next());
        let changed: BTreeSet<_> = changed.collect();
        for message in &mut self.ledger.messages[first..] {
            let is_stored = [UNCONFIRMED, NO_SLAVE].contains(&message.response.code);
            if is_stored && !changed.contains(message.record.key()) {
                message.promise.require_arrival();
            }
        }
    }

    /// Each fault repeats a message at most once. The audit has the rules for transactions.
    pub(super) fn check_repeats(&self, report: &mut Report) {
        let records = self.servers.delivered();
        let copies = count(records.iter().map(|it| it.key()));
        for (key, copies) in copies.into_iter().filter(|(_, copies)| *copies > 2) {
            let stored = || records.iter().filter(|it| it.key() == key);
            let faults = self.group.faults.iter();
            let faults = faults.filter(|fault| stored().any(|it| fault.contains(&it.stored_ms)));
            let is_transaction = self.ledger.transactions.lock().unwrap().contains_key(&key);
            if !is_transaction && copies > 1 + faults.count() as u64 {
                report.add(Violation::Duplicate, format!("{key} arrived {copies} times"));
            }
        }
    }

    /// The output of `status` at each running proxy.
    pub(super) fn describe(&self) -> String {
        let status =
            |at| format!("\n=== status at {} ===\n{}", NAMES[at], self.run(at, &["status"]).text());
        self.group.running().into_iter().map(status).collect()
    }
}

/// Each queue has one owner, its standbys have as many copies, and nothing is unprotected.
fn compare_journals(journals: &Value, pending: u64) -> Result<(), String> {
    let mut total = 0;
    for row in rows(journals).filter(|it| it["role"] != "retired") {
        let is_same =
            |it: &&Value| it["journal"] == row["journal"] && it["broker"] == row["broker"];
        let owners: Vec<_> =
            rows(journals).filter(is_same).filter(|it| it["role"] == "owner").collect();
        let [owner] = owners[..] else {
            return Err(format!("{} owners of {row}", owners.len()));
        };
        let is_true = match row["role"].as_str() {
            Some("owner") => row["unprotected"] == 0,
            Some("standby") => row["copies"] == owner["messages"] && row["messages"] == 0,
            _ => false,
        };
        require(is_true, || format!("{row}, whose owner is {owner}"))?;
        total += row["messages"].as_u64().unwrap();
    }
    require(total == pending, || format!("the journals count {total} of {pending} messages"))
}

fn require(condition: bool, difference: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(difference()) }
}
