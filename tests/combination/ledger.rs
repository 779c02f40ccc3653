//! What the proxy has promised about each message. `audit` compares that with what happened.

pub(crate) mod audit;
pub(crate) mod retries;
pub(crate) mod series;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use test_support::ledger::{DueTimes, Promise, outcome};

use self::retries::Retry;
use self::series::SeriesRequest;
use crate::accounts::{Account, Sender};
use crate::clock::Timeline;
use crate::contract::Signer;
use crate::scenario::{Decision, Kind, Message, MessageId};
use crate::wire::Record;
use crate::wire::response::{OK, UNCONFIRMED};

/// One message. Times are milliseconds: due times by the proxy's clock, and others by the real one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Entry {
    pub(crate) sent: Record,
    pub(crate) kind: Kind,
    pub(crate) message: Message,
    pub(crate) sender: Sender,
    pub(crate) signer: Signer,
    /// The first message of the same request.
    pub(crate) request: MessageId,
    /// Sent in observe mode or to a skipped topic.
    pub(crate) relayed: bool,
    pub(crate) unauthorized: bool,
    /// The response code, if there was a response.
    pub(crate) code: Option<i32>,
    pub(crate) responded_ms: i64,
    pub(crate) due: DueTimes,
    /// When the proxy confirmed that it holds the message for its current due time.
    pub(crate) held_ms: Option<i64>,
    /// An import held it again after it had completed. No later outcome covers the first delivery.
    pub(crate) restored: bool,
    /// What cancels and faults have left of an acknowledgement. [`Self::obligation`] adds the rest.
    pub(crate) promise: Promise,
    pub(crate) transaction: TransactionState,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct TransactionState {
    pub(crate) decision: Option<Decision>,
    pub(crate) decided_ms: i64,
    /// A two-way commit succeeded.
    pub(crate) confirmed: bool,
    /// The running proxy process has deferred the commit and must retry it.
    pub(crate) retrying: bool,
    /// The broker has stopped checking back.
    pub(crate) abandoned: bool,
    /// The broker that had the half message was replaced.
    pub(crate) orphaned: bool,
    pub(crate) checked_back: bool,
    /// The producer has reported its decision more than once.
    pub(crate) repeated: bool,
    /// The proxy process that relayed the half message was killed before it held the commit.
    pub(crate) outlived_proxy: bool,
    /// The next process could not read the broker's configuration, so it may relay a due commit.
    pub(crate) may_be_relayed: bool,
}

impl Entry {
    /// Whether the message is to be delivered.
    pub(crate) fn obligation(&self) -> Promise {
        let transaction = &self.transaction;
        let was_dropped = transaction.abandoned && !transaction.confirmed && !transaction.retrying;
        if self.unauthorized {
            Promise::Forbidden("unauthorized")
        } else if self.is_rejected() {
            Promise::Forbidden("rejected")
        } else if self.promise == Promise::Cancelled {
            Promise::Cancelled
        } else if matches!(self.message, Message::Cancelling(_)) && !self.relayed {
            Promise::Forbidden("a cancelling send")
        } else if self.kind == Kind::Half && transaction.decision != Some(Decision::Commit) {
            Promise::Forbidden("not committed")
        } else if self.code.is_none() || was_dropped {
            Promise::Open
        } else {
            self.promise
        }
    }

    pub(crate) fn is_rejected(&self) -> bool {
        self.code.is_some_and(|code| code != OK && code != UNCONFIRMED)
    }

    /// The earliest possible due time, or 0 without a delay.
    pub(crate) fn earliest_due(&self) -> i64 {
        self.due.earliest()
    }

    /// Records a confirmation. After the due time it proves nothing: the broker may have sent it.
    pub(crate) fn confirm_held(&mut self, now: i64) {
        self.held_ms = (!self.relayed && now + 1 < self.earliest_due()).then_some(now);
    }

    pub(crate) fn record_cancel(&mut self, outcome: &str) {
        self.promise.record_cancel(self.for_all_copies(outcome));
    }

    /// What the outcome of a change says about all deliveries of the message.
    pub(crate) fn for_all_copies<'a>(&self, outcome: &'a str) -> &'a str {
        if self.restored { outcome::with_uncovered_copy(outcome) } else { outcome }
    }

    /// An import may have held the message again, with the due time that it once had.
    pub(crate) fn record_import(&mut self, due_ms: i64) {
        self.restored = true;
        self.held_ms = None;
        self.due.allow_former(due_ms);
    }

    /// Whether the proxy certainly holds the message, and it is not yet due.
    pub(crate) fn is_pending(&self, now: i64) -> bool {
        self.obligation() == Promise::Arrives
            && self.held_ms.is_some()
            && now + 1 < self.earliest_due()
    }

    /// Whether delivery has to wait until these accounts get their secrets back.
    pub(crate) fn is_blocked_by(&self, changed: &[Account]) -> bool {
        let proxy = changed.contains(&Account::Proxy);
        let sender = self.sender.account().is_some_and(|account| changed.contains(&account));
        match self.signer {
            Signer::NotNeeded => false,
            Signer::Sender => sender,
            Signer::Proxy => proxy,
            Signer::ProxyOrSender => proxy && sender,
        }
    }

    pub(crate) fn may_be_sender_signed(&self, account_rejected: bool) -> bool {
        self.signer == Signer::Sender || (self.signer == Signer::ProxyOrSender && account_rejected)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sent, kind, message, sender, .. } = self;
        write!(out, "{} ({kind:?} {message:?} by {sender:?} to {})", sent.key(), sent.topic)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Indexed by [`MessageId`].
    pub(crate) entries: Vec<Entry>,
    pub(crate) retries: Vec<Retry>,
    /// The requests for each name, in order.
    pub(crate) series: BTreeMap<&'static str, Vec<SeriesRequest>>,
    pub(crate) clock: Timeline,
    /// A response may have been lost to a fault or a crash, which permits duplicates.
    pub(crate) responses_lost: bool,
    /// The broker may have rejected a delivery, which lets later messages overtake it.
    pub(crate) deliveries_rejected: bool,
    /// The broker has rejected the proxy's account at some point.
    pub(crate) account_rejected: bool,
}

impl Ledger {
    pub(crate) fn id_of(&self, key: &str) -> Option<MessageId> {
        self.entries.iter().position(|entry| entry.sent.key() == key)
    }

    pub(crate) fn by_key(&mut self, key: &str) -> &mut Entry {
        let id = self.id_of(key).unwrap_or_else(|| panic!("no client sent {key:?}"));
        &mut self.entries[id]
    }

    pub(crate) fn proxy_killed(&mut self) {
        self.responses_lost = true;
        for entry in &mut self.entries {
            // Open commits are kept in memory.
            entry.transaction.retrying = false;
            entry.transaction.outlived_proxy |= entry.kind == Kind::Half && entry.held_ms.is_none();
            if entry.code == Some(UNCONFIRMED) {
                entry.promise.allow_loss();
            }
        }
    }

    /// The broker withholds its configuration from a process that may never have read it.
    pub(crate) fn config_withheld(&mut self) {
        for entry in self.entries.iter_mut().filter(|entry| entry.held_ms.is_none()) {
            entry.transaction.may_be_relayed |= entry.transaction.outlived_proxy;
        }
    }

    pub(crate) fn halves_abandoned(&mut self, keys: &[String]) {
        for key in keys {
            self.by_key(key).transaction.abandoned = true;
        }
    }

    pub(crate) fn broker_replaced(&mut self, open_halves: &[String], scheduled: &[String]) {
        self.responses_lost = true;
        self.halves_abandoned(open_halves);
        for entry in &mut self.entries {
            entry.transaction.retrying = false;
            entry.transaction.orphaned = true;
            if entry.relayed && scheduled.iter().any(|key| key == entry.sent.key()) {
                entry.promise.allow_loss();
            }
        }
    }
}
