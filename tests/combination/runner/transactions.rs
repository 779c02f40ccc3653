//! Steps that end transactions.

use super::Runner;
use crate::child_guard::now_ms;
use crate::client::Transaction;
use crate::contract::Expected;
use crate::model::INJECTED;
use crate::scenario::{Caller, Decision, MessageId, Via};
use crate::wire::response::{BUSY, OK};
use crate::wire::{ONE_WAY, Packet, offset_of};

impl Runner<'_> {
    /// From now on the producer responds to check-backs with this decision.
    pub(super) fn decide(&mut self, id: MessageId, decision: Decision) {
        let entry = &mut self.ledger.entries[id];
        (entry.transaction.decision, entry.transaction.decided_ms) = (Some(decision), now_ms());
        let transaction = Transaction::new(&self.scenario.name, entry.sender, decision);
        self.transactions.lock().unwrap().insert(entry.sent.key().into(), transaction);
    }

    /// Whether the producer has a half message to decide. After a replacement its offsets could
    /// name another half message, which even a direct client would then commit.
    fn is_open(&self, id: MessageId) -> bool {
        let transaction = &self.ledger.entries[id].transaction;
        transaction.decision.is_none() && !transaction.orphaned
    }

    fn end_request(&self, id: MessageId, transaction: &mut Transaction) -> Packet {
        let (key, receipt) = (self.ledger.entries[id].sent.key(), &self.receipts[&id]);
        let log_offset = offset_of(receipt.get("msgId")).to_string();
        transaction.report(key, &log_offset, receipt.get("queueOffset"))
    }

    pub(super) fn end_transaction(&mut self, id: MessageId, decision: Decision, via: Via) {
        if !self.is_open(id) {
            return;
        }
        self.decide(id, decision);
        self.report.count(format!("transactions: {decision:?} {via:?}"));
        if via == Via::CheckBack {
            return;
        }
        let entry = &self.ledger.entries[id];
        let (caller, what) = (entry.sender.into(), format!("{decision:?} of {entry}"));
        let request = {
            let mut transactions = self.transactions.lock().unwrap();
            self.end_request(id, transactions.get_mut(entry.sent.key()).unwrap())
        };
        if via == Via::OneWay {
            self.call(caller, Packet { flag: ONE_WAY, ..request }, false);
            return;
        }
        let response = self.call(caller, request, self.is_healthy());
        // Code 2 leaves the commit open; the ledger then demands that it completes.
        self.check_response(&what, Expected::Accept, response.as_ref(), false);
        let Some(response) = response.filter(|_| decision == Decision::Commit) else { return };
        let now = self.ledger.clock.peak();
        let entry = &mut self.ledger.entries[id];
        if response.code == OK {
            entry.transaction.confirmed = true;
            entry.confirm_held(now);
        } else if response.code == BUSY && response.remark != INJECTED {
            entry.transaction.retrying = now < entry.earliest_due();
        }
    }

    pub(super) fn foreign_commit(&mut self, id: MessageId, caller: Caller) {
        if self.is_open(id) {
            let mut forged = Transaction::new(&self.scenario.name, caller.sender, Decision::Commit);
            let strict = self.is_healthy();
            let response = self.call(caller, self.end_request(id, &mut forged), strict);
            let what = format!("commit of {} by {caller:?}", self.ledger.entries[id]);
            self.check_response(&what, Expected::Deny, response.as_ref(), strict);
        }
    }
}
