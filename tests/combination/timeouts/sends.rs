//! Sends, retries and second sends.

use test_support::ledger::{DueTimes, Promise};

use super::ledger::{Timeout, Transmission};
use super::step::Label;
use super::{GROUP, TOPIC, Target, Timeouts};
use crate::accounts::Sender;
use crate::child_guard::now_ms;
use crate::client::{CLIENT_TIMEOUT, Client, Transactions};
use crate::producer::send_request;
use crate::scenario::{Kind, Message, Property, Send};
use crate::wire::response::{BUSY, ILLEGAL, OK};
use crate::wire::{Packet, Record};

const MAX_BATCH_MESSAGES: usize = 100;
/// A batch has to fit into a segment.
const MAX_BATCH_BYTES: usize = 200_000;

impl Target<'_> {
    /// Uses a new connection. It sends no heartbeat, which would attract the check-backs of others.
    pub(super) fn call(&self, request: Packet) -> Option<Packet> {
        let address = self.endpoint.broker_address(TOPIC, None)?;
        let mut client = Client::connect(&address, Transactions::default())?;
        client.call(Sender::Publisher.sign(request), CLIENT_TIMEOUT)
    }
}

impl Timeouts {
    pub(super) fn send(
        &mut self,
        at: &Target<'_>,
        label: Label,
        property: Property,
        delay_ms: i64,
    ) {
        let record = new_record(label, 0, 20);
        let index = self.add(at, label, record, Message::Delayed(property, delay_ms));
        self.transmit(at, &[index]);
    }

    pub(super) fn retry(&mut self, at: &Target<'_>, label: Label) {
        if self.transmit(at, &[self.labels[&label].start]) == Some(OK) {
            self.report.count("timeouts: retried");
        }
    }

    pub(super) fn send_again(
        &mut self,
        at: &Target<'_>,
        label: Label,
        original: Label,
        delay_ms: i64,
    ) {
        let original = &self.timeouts[self.labels[&original].start];
        let (property, _) = original.message.delay().unwrap();
        let record = original.sent.clone();
        let index = self.add(at, label, record, Message::Delayed(property, delay_ms));
        if self.transmit(at, &[index]) == Some(OK) {
            self.report.count("timeouts: sent again with another delay");
        }
    }

    /// Stops at the first batch that is not acknowledged.
    pub(super) fn send_many(
        &mut self,
        at: &Target<'_>,
        label: Label,
        count: usize,
        body_bytes: usize,
        delay_ms: i64,
    ) {
        let message = Message::Delayed(Property::DelayMs, delay_ms);
        let batch_size = MAX_BATCH_MESSAGES.min(MAX_BATCH_BYTES / body_bytes);
        for first in (0..count).step_by(batch_size) {
            let add = |number| self.add(at, label, new_record(label, number, body_bytes), message);
            let indexes: Vec<_> = (first..count.min(first + batch_size)).map(add).collect();
            if self.transmit(at, &indexes) != Some(OK) {
                return;
            }
        }
    }

    /// Enters a message in the ledger, and returns its index.
    fn add(&mut self, at: &Target<'_>, label: Label, mut sent: Record, message: Message) -> usize {
        let (property, delay_ms) = message.delay().unwrap();
        let scheduled_ms = now_ms();
        let now = at.clock.now();
        sent.set(property.name(), property.value(delay_ms, now));
        let index = self.timeouts.len();
        let due = DueTimes::new(now + delay_ms..=now + delay_ms, scheduled_ms);
        self.timeouts.push(Timeout {
            sent,
            message,
            due,
            promise: Promise::Open,
            ..Timeout::default()
        });
        self.labels.entry(label).or_insert(index..index).end = index + 1;
        index
    }

    /// Sends a new copy of these messages in one request, and returns the response code.
    fn transmit(&mut self, at: &Target<'_>, indexes: &[usize]) -> Option<i32> {
        let key = self.timeouts[indexes[0]].sent.key().to_owned();
        let copies = self.with_key(&key).into_iter().flat_map(|index| &self.timeouts[index].copies);
        let born_ms = copies.map(|copy| copy.born_ms + 1).fold(at.clock.now(), i64::max);
        let record = |&index: &usize| Record { born_ms, ..self.timeouts[index].sent.clone() };
        let records: Vec<_> = indexes.iter().map(record).collect();
        let kind = if records.len() == 1 { Kind::Single } else { Kind::Batch };
        let response = at.call(send_request(GROUP, &Send::new(kind, &[]), &records));
        let code = response.as_ref().map(|response| response.code);
        let receipt = response.filter(|response| response.code == OK).unwrap_or_default();
        let ids = receipt.get("msgId");
        self.trace(format!("sent {key} ({}) -> {code:?} {ids:.32}", records.len()));
        let mut ids = ids.split_terminator(',');
        for &index in indexes {
            let timeout = &mut self.timeouts[index];
            let id = ids.next().map(String::from);
            let recall_handle = receipt.ext.get("recallHandle").cloned();
            timeout.copies.push(Transmission { born_ms, id, recall_handle });
            match code {
                Some(OK) => timeout.promise = Promise::Arrives,
                Some(BUSY | ILLEGAL) => {}
                _ => timeout.in_transit = true,
            }
        }
        code
    }
}

fn new_record(label: Label, number: usize, body_bytes: usize) -> Record {
    let body = vec![b'x'; body_bytes].into();
    let mut record = Record { topic: TOPIC.into(), body, ..Record::default() };
    record.set("UNIQ_KEY", format!("timeout-{label}-{number}"));
    record
}
