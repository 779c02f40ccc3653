//! Sends and commits.

use test_support::ledger::{DueTimes, Promise};

use super::{GROUP, Pair, Side, TOPIC};
use crate::child_guard::now_ms;
use crate::client::{Client, Transaction};
use crate::endpoint::Endpoint;
use crate::ledger::Entry;
use crate::producer::{record, send_request};
use crate::report::Violation;
use crate::runner::TIMEOUT;
use crate::scenario::{Decision, HOUR, Kind, MessageId, Send};
use crate::wire::response::{BUSY, OK, UNCONFIRMED};
use crate::wire::{Packet, offset_of};

/// What the producer knows about a message.
#[derive(Default)]
pub(super) struct Receipt {
    pub(super) id: Option<String>,
    pub(super) recall_handle: Option<String>,
    pub(super) commit: Option<(Side, Packet)>,
}

impl Pair {
    pub(super) fn connect(&mut self, at: Side) {
        self.nodes[at].start();
        if !self.dying && !self.nodes[at].client.as_ref().is_some_and(Client::is_open) {
            self.wait_for("a connection", |this| {
                let node = &mut this.nodes[at];
                node.client =
                    Endpoint::of(&node.process).broker_address(TOPIC, None).and_then(|address| {
                        Client::producer(&address, GROUP, node.transactions.clone())
                    });
                node.client.is_some()
            });
        }
    }

    pub(super) fn call(&mut self, at: Side, request: Packet) -> Option<Packet> {
        self.connect(at);
        let code = request.code;
        let response = self.nodes[at].client.as_mut()?.call(request, TIMEOUT);
        let summary = response.as_ref().map(|one| (one.code, &one.remark, one.get("msgId")));
        self.trace(format!("  {at}: request {code} -> {summary:?}"));
        response
    }

    /// Sends delayed messages and returns the id of the first.
    pub(super) fn send(&mut self, at: Side, send: &Send) -> MessageId {
        let first = self.ledger.entries.len();
        let (mut records, mut response) = (Vec::new(), None);
        self.connect(at);
        self.wait_for("a send to be accepted", |this| {
            let (messages, now) = ((first..).zip(&send.messages), now_ms());
            records = messages.map(|(id, &one)| record(GROUP, TOPIC, send, id, one, now)).collect();
            response = this.call(at, send_request(GROUP, send, &records));
            response.as_ref().is_none_or(|response| response.code != BUSY)
        });
        let (code, now) = (response.as_ref().map(|response| response.code), now_ms());
        self.trace(format!("  sent {}", records[0].key()));
        if !code.map_or(self.dying, |code| code == OK || code == UNCONFIRMED) {
            self.report.add(Violation::WrongResponse, format!("{send:?}: {response:?}"));
        }
        let response = response.filter(|response| response.code == OK);
        for (index, (sent, &message)) in records.into_iter().zip(&send.messages).enumerate() {
            let (property, delay_ms) = message.delay().expect("a delayed message");
            let latest_start = if property.is_absolute() { sent.born_ms } else { now + 1 };
            let mut entry = Entry {
                due: DueTimes::new(sent.born_ms + delay_ms..=latest_start + delay_ms, 0),
                sent,
                kind: send.kind,
                message,
                request: first,
                code,
                responded_ms: now,
                promise: Promise::of_send(code == Some(OK)),
                ..Entry::default()
            };
            let mut receipt = Receipt::default();
            if let Some(response) = response.as_ref().filter(|_| send.kind != Kind::Half) {
                entry.confirm_held(now);
                receipt.id = response.get("msgId").split(',').nth(index).map(String::from);
                receipt.recall_handle = response.ext.get("recallHandle").cloned();
            }
            self.ledger.entries.push(entry);
            self.receipts.push(receipt);
        }
        if send.kind == Kind::Half {
            self.end_transaction(at, first, response);
        }
        first
    }

    /// Commits a half message that was acknowledged. Any other is rolled back by check-back.
    fn end_transaction(&mut self, at: Side, id: MessageId, response: Option<Packet>) {
        let entry = &mut self.ledger.entries[id];
        let decision = if response.is_some() { Decision::Commit } else { Decision::Rollback };
        (entry.transaction.decision, entry.transaction.decided_ms) = (Some(decision), now_ms());
        let mut transaction = Transaction::new(GROUP, entry.sender, decision);
        let commit = response.map(|response| {
            let log_offset = offset_of(response.get("msgId")).to_string();
            transaction.report(entry.sent.key(), &log_offset, response.get("queueOffset"))
        });
        self.nodes[at].transactions.lock().unwrap().insert(entry.sent.key().into(), transaction);
        if let Some(commit) = commit
            && self.call(at, commit.clone()).is_some_and(|response| response.code == OK)
        {
            self.ledger.entries[id].confirm_held(now_ms());
            self.receipts[id].commit = Some((at, commit));
        }
    }

    /// Skips messages that are due soon: a commit after the due time goes to the broker.
    pub(super) fn repeat_commit(&mut self, id: MessageId) {
        let entry = &self.ledger.entries[id];
        let is_far = !entry.due.is_rescheduled() && entry.earliest_due() > now_ms() + HOUR / 2;
        if let Some((at, commit)) = self.receipts[id].commit.clone().filter(|_| is_far) {
            self.call(at, commit);
            self.report.count("repeated commits");
        }
    }
}
