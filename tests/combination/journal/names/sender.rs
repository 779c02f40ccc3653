//! Builds named messages, and sends them through either proxy.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::accounts::Sender;
use crate::child_guard::now_ms;
use crate::client::{Client, Transaction, Transactions};
use crate::endpoint::Endpoint;
use crate::journal::{GROUP, Group, Side, TOPIC};
use crate::producer::{record, send_request};
use crate::scenario::{Decision, Kind, Message, Property, QUEUES, Send};
use crate::wire::{Packet, Record, offset_of};

/// The code for a request that was not written, or whose connection has closed.
pub(super) const CLOSED: i32 = -1;
/// The code for a request that a proxy may still execute.
pub(super) const TIMED_OUT: i32 = -2;
pub(super) const DUE: &str = "__STARTDELIVERTIME";

/// A message that is due after `delay_ms`. With 0, it has no delay property.
pub(in crate::journal) fn unnamed(delay_ms: i64) -> Record {
    static NEXT_ID: AtomicUsize = AtomicUsize::new(0);
    let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
    let send = Send { queue: id as i32 % QUEUES, ..Send::new(Kind::Batch, &[]) };
    let message = Message::Delayed(Property::StartDeliverTime, delay_ms);
    let mut record = record(GROUP, TOPIC, &send, id, message, now_ms());
    record.properties.retain(|name, _| name != DUE || delay_ms != 0);
    record
}

/// An empty `mode` is left out.
pub(in crate::journal) fn named(name: &str, mode: &str, delay_ms: i64) -> Record {
    let mut record = unnamed(if mode == "cancel" { 0 } else { delay_ms });
    record.set("SCHEDULE_NAME", name);
    if !mode.is_empty() {
        record.set("SCHEDULE_MODE", mode);
    }
    record
}

pub(super) fn with_expiry(mut record: Record, lateness_ms: i64) -> Record {
    record.set("SCHEDULE_EXPIRE_MS", lateness_ms);
    record
}

pub(in crate::journal) struct NamedSender {
    endpoints: Vec<Endpoint>,
    timeout: Duration,
    clients: BTreeMap<Side, Client>,
    pub(in crate::journal) transactions: Transactions,
    pub(super) credentials: Sender,
    pub(in crate::journal) broker: Option<&'static str>,
}

impl NamedSender {
    pub(in crate::journal) fn new(group: &Group) -> Self {
        Self {
            endpoints: group.members.iter().map(|member| member.endpoint.clone()).collect(),
            clients: BTreeMap::new(),
            transactions: Transactions::default(),
            timeout: group.client_timeout(),
            credentials: Sender::Publisher,
            broker: None,
        }
    }

    /// Connects unless it is connected, and so receives check-backs.
    pub(super) fn connect(&mut self, at: Side) -> Option<&mut Client> {
        if !self.clients.get(&at).is_some_and(Client::is_open) {
            let address = self.endpoints[at].broker_address(TOPIC, self.broker)?;
            self.clients.insert(at, Client::producer(&address, GROUP, self.transactions.clone())?);
        }
        self.clients.get_mut(&at)
    }

    pub(super) fn call(&mut self, at: Side, request: Packet) -> Packet {
        let request = self.credentials.sign(request);
        let timeout = self.timeout;
        let Some(client) = self.connect(at) else { return Packet::new(CLOSED, &[]) };
        let start_ms = now_ms();
        client.call(request, timeout).unwrap_or_else(|| {
            let has_waited = now_ms() - start_ms >= timeout.as_millis() as i64;
            Packet::new(if has_waited { TIMED_OUT } else { CLOSED }, &[])
        })
    }

    /// Renews the born time, as Java does for each attempt.
    pub(in crate::journal) fn send(&mut self, at: Side, kind: Kind, messages: &[Record]) -> Packet {
        let mut messages = messages.to_vec();
        for message in &mut messages {
            message.born_ms = now_ms();
            if kind == Kind::Half {
                message.set("TRAN_MSG", true);
                message.set("PGROUP", GROUP);
            }
        }
        self.send_as_born(at, kind, &messages)
    }

    /// Like an attempt that has been on its way since its born time.
    pub(super) fn send_as_born(&mut self, at: Side, kind: Kind, messages: &[Record]) -> Packet {
        self.call(at, send_request(GROUP, &Send::new(kind, &[]), messages))
    }

    /// Reports the decision for the half message that got `response`.
    pub(super) fn end(
        &mut self,
        at: Side,
        message: &Record,
        response: &Packet,
        decision: Decision,
    ) -> Packet {
        let mut transaction = Transaction::new(GROUP, self.credentials, decision);
        let log_offset = offset_of(response.get("msgId")).to_string();
        let request = transaction.report(message.key(), &log_offset, response.get("queueOffset"));
        self.transactions.lock().unwrap().insert(message.key().to_owned(), transaction);
        self.call(at, request)
    }

    /// Leaves the rollback of a half message to the check-back.
    pub(super) fn abandon(&self, message: &Record) {
        let transaction = Transaction::new(GROUP, self.credentials, Decision::Rollback);
        self.transactions.lock().unwrap().insert(message.key().to_owned(), transaction);
    }
}
