//! Steps that look up, cancel and reschedule held messages.

use std::ops::RangeInclusive;

use super::Runner;
use crate::child_guard::now_ms;
use crate::contract::Expected;
use crate::report::Violation;
use crate::scenario::{Caller, MessageId, Property, Release};
use crate::wire::response::{BUSY, OK};
use crate::wire::{Packet, Record, offset_of, request};

impl Runner<'_> {
    pub(super) fn query(&mut self, id: MessageId, caller: Caller) {
        let sent = &self.ledger.entries[id].sent;
        let ext = [
            ("topic", &*sent.topic),
            ("key", sent.key()),
            ("maxNum", "32"),
            ("beginTimestamp", "0"),
            ("endTimestamp", &i64::MAX.to_string()),
            ("_UNIQUE_KEY_QUERY", "true"),
        ];
        let expected = self.setup.expect_access(caller, "SUB");
        self.look_up(id, caller, &Packet::new(request::QUERY, &ext), expected);
    }

    pub(super) fn view(&mut self, id: MessageId, caller: Caller) {
        let Some(receipt) = self.receipts.get(&id) else { return };
        let offset = offset_of(receipt.get("msgId")).to_string();
        let expected = match self.setup.expect_access(caller, "SUB") {
            // Brokers ask only for a signature here.
            Expected::Deny if caller.sender.account().is_some() => Expected::Either,
            expected => expected,
        };
        self.look_up(id, caller, &Packet::new(request::VIEW, &[("offset", &offset)]), expected);
    }

    /// An authorized caller must find a pending message, and an unauthorized one nothing.
    fn look_up(&mut self, id: MessageId, caller: Caller, request: &Packet, expected: Expected) {
        let (entry, strict) = (self.ledger.entries[id].clone(), self.is_healthy());
        let what = format!("lookup ({}) of {entry} by {caller:?}", request.code);
        self.wait_for(&what, |this| {
            let response = this.call(caller, request.clone(), strict);
            if expected != Expected::Accept {
                this.check_response(&what, expected, response.as_ref(), strict);
                return true;
            }
            let records = Record::decode_all(response.unwrap_or_default().body);
            let found = records
                .iter()
                .any(|record| record.key() == entry.sent.key() && record.body == entry.sent.body);
            found || !strict || !entry.is_pending(this.ledger.clock.peak())
        });
    }

    pub(super) fn recall(&mut self, id: MessageId, caller: Caller) {
        let entry = &self.ledger.entries[id];
        let handle = self.receipts.get(&id).and_then(|receipt| receipt.ext.get("recallHandle"));
        let Some(handle) = handle.filter(|_| !entry.relayed) else { return };
        let ext = [
            ("producerGroup", &*self.scenario.name),
            ("topic", &entry.sent.topic),
            ("recallHandle", handle),
        ];
        let request = Packet::new(request::RECALL, &ext);
        let (what, strict) = (format!("recall of {entry} by {caller:?}"), self.is_healthy());
        let (mut response, mut was_busy) = (None, false);
        self.wait_for(&what, |this| {
            response = this.call(caller, request.clone(), strict);
            let busy = response.as_ref().is_some_and(|response| response.code == BUSY);
            was_busy |= busy;
            !(busy && strict)
        });
        let code = response.as_ref().map(|response| response.code);
        let access = self.setup.expect_access(caller, "PUB");
        let expected = self.record_recall(id, access, code, was_busy);
        self.check_response(&what, expected, response.as_ref(), strict);
    }

    /// Records the response to a recall or a single cancelling send. Returns what to expect of that
    /// response: a valid request has to succeed only if its target was pending.
    pub(super) fn record_recall(
        &mut self,
        target: MessageId,
        access: Expected,
        code: Option<i32>,
        was_busy: bool,
    ) -> Expected {
        let entry = &mut self.ledger.entries[target];
        let was_pending = entry.is_pending(self.ledger.clock.attempt_bound());
        let is_valid = matches!(access, Expected::Accept | Expected::Either);
        if code == Some(OK) {
            entry.record_cancel("never");
            self.report.count("cancelled: by a client");
        } else if is_valid && (code.is_none() || was_busy || !was_pending) {
            // "Too late" also stops the retries of a delivery that the broker never confirmed.
            entry.promise.allow_loss();
        }
        if is_valid && !was_pending { Expected::Either } else { access }
    }

    pub(super) fn record_batch_cancel(&mut self, target: MessageId, code: Option<i32>) {
        let entry = &mut self.ledger.entries[target];
        if code == Some(OK) {
            entry.record_cancel("never");
            self.report.count("cancelled: in a batch");
        } else {
            entry.promise.allow_loss();
        }
    }

    pub(super) fn cancel(&mut self, id: MessageId) {
        self.wait_for("a cancel to be decided", |this| {
            let outcome = this.change(id, "DELETE", "", "never");
            this.ledger.entries[id].record_cancel(&outcome);
            if outcome == "never" {
                this.report.count("cancelled: by an operator");
            }
            outcome != "undecided" || !this.is_healthy()
        });
    }

    pub(super) fn reschedule(&mut self, id: MessageId, delay_ms: i64) {
        let body = format!(r#"{{"due": "{delay_ms}ms"}}"#);
        self.wait_for("a reschedule to be decided", |this| {
            let scheduled_ms = now_ms();
            let started = this.ledger.clock.now();
            let outcome = this.change(id, "PATCH", &body, "moved");
            if !matches!(&*outcome, "never" | "unknown" | "delivered") {
                let due = started + delay_ms..=this.ledger.clock.now() + delay_ms + 1;
                this.record_reschedule(id, &outcome, due, scheduled_ms);
            }
            outcome != "undecided" || !this.is_healthy()
        });
    }

    /// `scheduled_ms` is the real time of the request.
    fn record_reschedule(
        &mut self,
        id: MessageId,
        outcome: &str,
        due: RangeInclusive<i64>,
        scheduled_ms: i64,
    ) {
        let entry = &mut self.ledger.entries[id];
        let outcome = entry.for_all_copies(outcome);
        entry.due.record_reschedule(outcome, due, scheduled_ms);
        if outcome == "moved" {
            entry.confirm_held(self.ledger.clock.peak());
            self.report.count("rescheduled");
        }
        // Under the sender's signature the original time cannot be removed, and 5.x obeys it.
        if self.setup.release == Release::V5
            && entry.may_be_sender_signed(self.scenario.changes_proxy_secret())
            && entry.sent.number(Property::DeliverMs.name()) > Some(entry.earliest_due())
        {
            entry.promise.allow_loss();
            entry.held_ms = None;
        }
    }

    /// Calls the admin API and returns the outcome, which must be `success` for a pending message.
    fn change(&mut self, id: MessageId, method: &str, body: &str, success: &str) -> String {
        let entry = &self.ledger.entries[id];
        let outcome = self.proxy.change(method, entry.sent.key(), body);
        let clock = &self.ledger.clock;
        // For all that a proxy knows, a killed process ran on its old clock until the next start.
        let is_possible = outcome == "maybe"
            && clock.was_set_back()
            && !entry.is_pending(clock.peak() + super::TIMEOUT.as_millis() as i64);
        if entry.is_pending(clock.attempt_bound())
            && outcome != success
            && outcome != "undecided"
            && !is_possible
        {
            let details = format!("{method} of {entry}: pending, but reported as {outcome}");
            self.report.add(Violation::WrongResponse, details);
        }
        self.trace(format!("  -> {outcome}"));
        outcome
    }
}
