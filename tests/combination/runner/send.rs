//! Sends of every kind: builds the request and enters its messages in the ledger.

use test_support::ledger::{DueTimes, Promise};

use super::Runner;
use crate::child_guard::now_ms;
use crate::contract::Expected;
use crate::ledger::Entry;
use crate::ledger::audit::DUE_TIMESTAMP;
use crate::producer;
use crate::scenario::{Decision, Fault, HOUR, Kind, Message, MessageId, Property, Send, Topic};
use crate::wire::response::{BUSY, NOT_CANCELLED, OK, UNCONFIRMED};
use crate::wire::{Fields, Packet, Record};

impl Runner<'_> {
    pub(super) fn send(&mut self, send: &Send) {
        let first = self.ledger.entries.len();
        let inherited: Vec<_> = send.messages.iter().map(|&one| self.inherited(one)).collect();
        let strict = self.is_healthy() || self.must_hold_despite_faults(send);
        let targets = if self.setup.relays(send.topic) { vec![] } else { send.cancel_targets() };
        let is_lone_cancel = send.kind == Kind::Single && !targets.is_empty();
        let (mut records, mut response, mut was_busy) = (Vec::new(), None, false);
        let exceeds_quota = self.exceeds_quota(send);
        let scheduled_ms = now_ms();
        // Code 2 can occur on a loaded machine, but must pass. If an attempt was stored in spite
        // of it, the ledger sees a duplicate.
        self.wait_for("a send to be accepted", |this| {
            this.connect();
            let now = this.ledger.clock.now();
            let build = |(index, inherited)| this.record(send, first, index, inherited, now);
            records = inherited.iter().enumerate().map(build).collect();
            let request = producer::send_request(&this.scenario.name, send, &records);
            response = this.call(send.caller, request, strict);
            let busy = response.as_ref().is_some_and(|response| response.code == BUSY);
            was_busy |= busy;
            !(busy && strict) || exceeds_quota
        });
        if let Some(response) = response.as_mut().filter(|_| send.kind == Kind::Batch) {
            self.excuse_failed_cancel(&targets, response);
        }
        let code = response.as_ref().map(|response| response.code);
        let responded_ms = now_ms();
        let now = self.ledger.clock.now();
        let elapsed_ms = if code.is_some() { now - records[0].born_ms } else { HOUR / 2 };
        let mut expected = self.setup.expect_send(send, &self.conditions, elapsed_ms);
        if exceeds_quota && expected == Expected::Accept {
            expected = Expected::Reject(BUSY);
            self.report.count("quota: exceeded");
        }
        for (sent, &message) in records.into_iter().zip(&send.messages) {
            let entry = Entry {
                sent,
                kind: send.kind,
                message,
                sender: send.caller.sender,
                signer: self.setup.signer(send).unwrap_or_default(),
                request: first,
                relayed: self.setup.relays(send.topic),
                unauthorized: expected.is_unauthorized(),
                code,
                responded_ms,
                ..Entry::default()
            };
            self.add_to_ledger(entry, scheduled_ms, elapsed_ms);
        }
        for target in targets {
            if is_lone_cancel {
                expected = self.record_recall(target, expected, code, was_busy);
            } else if !self.ledger.entries[first].is_rejected() && !expected.is_unauthorized() {
                self.record_batch_cancel(target, code);
            }
        }
        let what = self.ledger.entries[first].to_string();
        self.trace(format!("  sent {what}"));
        self.check_response(&what, expected, response.as_ref(), strict);
        self.broker_known |=
            expected == Expected::Accept && self.ledger.entries[first].held_ms.is_some();
        match response.filter(|response| response.code == OK) {
            Some(receipt) => drop(self.receipts.insert(first, receipt)),
            None if send.kind == Kind::Half => self.decide(first, Decision::Rollback),
            None => {}
        }
    }

    /// Whether the send has a new delayed message for a topic that is certainly at its quota.
    fn exceeds_quota(&mut self, send: &Send) -> bool {
        let Some(quota) = self.setup.quota else { return false };
        // Quotas apply once the messages are counted.
        self.proxy.process.settle();
        let topic = self.scenario.topic_name(send.topic, 0);
        let later_ms = self.ledger.clock.now() + HOUR / 2;
        let counts = |entry: &&Entry| entry.sent.topic == topic && entry.is_pending(later_ms);
        send.topic == Topic::Held
            && send.cancel_targets().is_empty()
            && send.messages.iter().any(|it| it.delay().is_some_and(|(_, ms)| ms >= HOUR))
            && self.ledger.entries.iter().filter(counts).count() >= quota
    }

    /// A batch whose cancel came too late is stored all the same, so it counts like one with code
    /// 10. If every target was pending, the code stays and is a violation.
    fn excuse_failed_cancel(&self, targets: &[MessageId], response: &mut Packet) {
        let now = self.ledger.clock.attempt_bound();
        let may_fail = targets.iter().any(|&target| !self.ledger.entries[target].is_pending(now));
        if response.code == NOT_CANCELLED && may_fail {
            response.code = UNCONFIRMED;
        }
    }

    /// A slow broker that is known to have no ACL is no reason to reject a hold.
    fn must_hold_despite_faults(&self, send: &Send) -> bool {
        self.broker_known
            && !(self.setup.broker_acl || self.dying || self.is_disk_full)
            && self.faults.iter().all(|fault| matches!(fault, Fault::Slow(_)))
            && send.kind == Kind::Single
            && send.messages[0].delay().is_some()
    }

    /// Adds an entry to the ledger, with its due time.
    fn add_to_ledger(&mut self, mut entry: Entry, scheduled_ms: i64, elapsed_ms: i64) {
        if let Some((property, delay_ms)) = entry.message.delay() {
            if !entry.relayed {
                let due = entry.sent.born_ms + delay_ms;
                let spread = if property.is_absolute() { 0 } else { elapsed_ms + 1 };
                entry.due = DueTimes::new(due..=due + spread, scheduled_ms);
            } else if self.setup.broker_obeys(entry.kind, property)
                && (entry.kind == Kind::Half || delay_ms >= HOUR)
            {
                // Brokers lose such half messages, and the test cannot wait for an hour.
                entry.promise.allow_loss();
            }
        }
        if entry.code == Some(OK) && entry.kind != Kind::Half {
            entry.confirm_held(self.ledger.clock.peak_between(0, entry.responded_ms));
        }
        self.ledger.entries.push(entry);
    }

    /// The timing properties that a resent message brings along from its first delivery.
    fn inherited(&mut self, message: Message) -> Fields {
        let Message::Resent(id, _) = message else { return Fields::new() };
        let original = self.ledger.entries[id].clone();
        if !self.is_healthy()
            || !self.conditions.changed_secrets.is_empty()
            || original.obligation() != Promise::Arrives
            || original.due.certain().is_none()
            || original.due.is_rescheduled()
            || self.ledger.clock.was_set_back()
            || original.may_be_sender_signed(false)
        {
            return Fields::new();
        }
        let mut received = None;
        self.wait_for("a message to resend", |this| {
            let records = this.backend.read_topic(&original.sent.topic);
            received = records.into_iter().find(|record| record.key() == original.sent.key());
            received.is_some()
        });
        self.report.count("resent");
        // Consumers are told to reset the level, so it is not inherited.
        let timing = Property::ALL.map(Property::name);
        let mut properties = received.unwrap_or_default().properties;
        properties.retain(|name, _| {
            name == DUE_TIMESTAMP || (name != Property::Level.name() && timing.contains(&&**name))
        });
        properties
    }

    fn record(
        &self,
        send: &Send,
        first: MessageId,
        index: usize,
        inherited: &Fields,
        now: i64,
    ) -> Record {
        let (id, message, name) = (first + index, send.messages[index], &self.scenario.name);
        let topic = self.scenario.topic_name(send.topic, first);
        let mut record = producer::record(name, &topic, send, id, message, now);
        record.properties = inherited.clone().into_iter().chain(record.properties).collect();
        if let Message::Cancelling(target) = message {
            record.set("TIMER_DEL_UNIQKEY", self.ledger.entries[target].sent.key());
        }
        record
    }
}
