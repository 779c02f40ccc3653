//! Packs due messages into batch requests. Even a single message is sent as a batch if possible.
//!
//! A broker applies `DELAY` from the properties of a request, but not from those of batch entries.
//! A batched message can therefore keep the property, as it would with the broker's own timer. To a
//! consumer it must otherwise look like a message sent singly, except that a batch shares one born
//! timestamp.
//!
//! Pure functions, used by [`super::broker_worker`]. See `docs/design/dispatch.md`.

use std::collections::VecDeque;
use std::ops::RangeFrom;

use bytes::Bytes;

use super::batch_support::BatchTarget;
use super::forward;
use super::send_attempt::SendJob;
use crate::acl::Grant;
use crate::remoting::batch::put_entry;
use crate::remoting::code::request::SEND_BATCH_MESSAGE;
use crate::remoting::command::Command;
use crate::remoting::header::{ExtFields, Header};
use crate::remoting::properties::{NAME_END, PROPERTY_END, Properties, name};
use crate::remoting::send::{HELD_UNTIL_DUE, Send, SendField};

/// Since 4.6.0, brokers add `CLUSTER` to single messages, but not always to batch entries.
const VERSIONS_ADDING_CLUSTER: RangeFrom<i32> = 333..;
/// Since 4.9.1, brokers remove `WAIT` from single messages, but not from batch entries.
const VERSIONS_REMOVING_WAIT: RangeFrom<i32> = 395..;
/// Larger properties require a plain send. Brokers append properties to batch entries without
/// checking that the length still fits in 16 bits.
const MAX_PROPERTIES_BYTES: usize = 16 * 1024;
/// The transaction bits of sysFlag.
const TRANSACTION_FLAGS: i32 = 4 | 8;
/// Properties that brokers honor only in plain sends.
const PLAIN_ONLY_PROPERTIES: [&str; 2] = [name::TRAN_MSG, name::INNER_MULTI_DISPATCH];
/// Header fields that may differ between the messages of a batch.
const PER_ENTRY_FIELDS: [SendField; 3] =
    [SendField::BornTimestamp, SendField::Flag, SendField::Properties];

/// The messages that share one request.
#[derive(Debug)]
pub(super) struct SendGroup {
    pub(super) jobs: Vec<SendJob>,
    /// The single send request of each message, still including `DELAY`.
    sends: Vec<Command>,
    /// One per message in a batch; empty for a plain send.
    entries: Vec<EntryFields>,
    /// Whether this plain send replaces a rejected batch.
    pub(super) is_batch_fallback: bool,
}

/// The per-message fields of a batch entry.
#[derive(Debug, Clone, Copy)]
struct EntryFields {
    born_ms: i64,
    flag: i32,
    /// Whether the batch may contain other messages.
    can_share: bool,
}

/// Groups adjacent compatible messages, preserving their order. `target` is `None` if the broker
/// does not support batches.
pub(super) fn pack(
    messages: Vec<(SendJob, Command)>,
    target: Option<&BatchTarget>,
) -> VecDeque<SendGroup> {
    let mut groups: VecDeque<SendGroup> = VecDeque::new();
    for (job, send) in messages {
        let entry = target.and_then(|_| entry_fields(&send.header));
        let last = groups
            .back_mut()
            .filter(|last| last.grant() == job.credentials.grant && last.can_add(&send, entry));
        if let Some(last) = last {
            last.jobs.push(job);
            last.sends.push(send);
            last.entries.extend(entry);
        } else {
            let entry = entry.into_iter().collect();
            groups.push_back(SendGroup {
                jobs: vec![job],
                sends: vec![send],
                entries: entry,
                is_batch_fallback: false,
            });
        }
    }
    groups
}

/// Reads the batch entry fields. Returns `None` if the message requires a plain send.
fn entry_fields(header: &Header) -> Option<EntryFields> {
    let send = Send::of(header)?;
    let number = |field| std::str::from_utf8(send.field(field)?).ok()?.parse::<i64>().ok();
    let known_fields = SendField::ALL.iter().filter(|field| send.field(**field).is_some()).count();
    let flags = i32::try_from(number(SendField::SysFlag)?).ok()?;
    let properties = send.field(SendField::Properties).map_or(&[][..], |text| text);
    let needs_plain = send.is_batch()
        || flags & TRANSACTION_FLAGS != 0
        // %RETRY% and %DLQ% topics, in case such a message is ever held.
        || send.topic().starts_with(b"%")
        // An unknown field, such as a signature, which batching could invalidate.
        || known_fields < send.ext().len()
        || properties.len() > MAX_PROPERTIES_BYTES
        || PLAIN_ONLY_PROPERTIES.iter().any(|name| Properties::new(properties).get(name).is_some());
    let entry = EntryFields {
        born_ms: number(SendField::BornTimestamp)?,
        flag: i32::try_from(number(SendField::Flag)?).ok()?,
        // A message that was received from a batch and sent again keeps its existing timestamp.
        can_share: Properties::new(properties).get(name::BORN_TIMESTAMP).is_none(),
    };
    (!needs_plain).then_some(entry)
}

/// Whether two sends agree on all fields that a batch shares.
fn shared_fields_match(a: &Header, b: &Header) -> bool {
    let is_per_entry = |key: &Bytes| PER_ENTRY_FIELDS.iter().any(|field| key == field.key(a.code));
    let same = |((key, value), (other_key, other_value)): ((&Bytes, &Bytes), (&Bytes, &Bytes))| {
        key == other_key && (value == other_value || is_per_entry(key))
    };
    a.code == b.code && a.ext.len() == b.ext.len() && a.ext.iter().zip(b.ext.iter()).all(same)
}

impl SendGroup {
    fn can_add(&self, send: &Command, entry: Option<EntryFields>) -> bool {
        let both_share =
            entry.into_iter().chain(self.entries.first().copied()).filter(|entry| entry.can_share);
        let first = self.sends.first().filter(|_| both_share.count() == 2);
        first.is_some_and(|first| shared_fields_match(&first.header, &send.header))
    }

    /// Permission to sign the request. Either every message in it has one, or none does.
    pub(super) fn grant(&self) -> Option<Grant> {
        self.jobs.first()?.credentials.grant
    }

    /// Switches a single message to its sender's signature, once. `false` if that is not possible.
    pub(super) fn use_fallback(&mut self) -> bool {
        let [job] = &mut self.jobs[..] else { return false };
        let Some(original) = job.credentials.fallback.take() else { return false };
        job.credentials.grant = None;
        (self.sends, self.entries, self.is_batch_fallback) = (vec![*original], Vec::new(), false);
        true
    }

    /// Whether the request could contain more than one message.
    pub(super) fn can_share(&self) -> bool {
        self.entries.iter().any(|entry| entry.can_share)
    }

    /// Whether this is a batch request, possibly with a single message.
    pub(super) fn is_batch(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Splits a rejected batch into single-message batches. A single-message batch becomes a plain
    /// send.
    pub(super) fn split_rejected(self) -> impl Iterator<Item = Self> {
        let several = self.jobs.len() > 1;
        self.split(several)
    }

    /// Splits the group into plain sends, for a broker without batch support.
    pub(super) fn into_plain(self) -> impl Iterator<Item = Self> {
        self.split(false)
    }

    fn split(self, into_batches: bool) -> impl Iterator<Item = Self> {
        let entries = self.entries.into_iter().map(move |entries| into_batches.then_some(entries));
        let messages = self.jobs.into_iter().zip(self.sends);
        messages.zip(entries.chain(std::iter::repeat(None))).map(move |((job, send), entries)| {
            Self {
                jobs: vec![job],
                sends: vec![send],
                entries: entries.into_iter().collect(),
                is_batch_fallback: !into_batches,
            }
        })
    }

    /// Builds the request. Returns `None` if a message cannot be encoded as a batch entry.
    pub(super) fn request(&self, target: Option<&BatchTarget>) -> Option<Command> {
        match target.filter(|_| self.is_batch()) {
            Some(target) => self.batch(target),
            None => {
                let due_ms = self.jobs.first()?.attempt.due.due_ms;
                self.sends.first().cloned().map(|send| forward::into_plain(send, due_ms))
            }
        }
    }

    fn batch(&self, target: &BatchTarget) -> Option<Command> {
        let first = &self.sends.first()?.header;
        let oldest = self.entries.iter().map(|entry| entry.born_ms).min()?;
        let mut ext = ExtFields::default();
        for field in SendField::ALL {
            let value = match field {
                SendField::BornTimestamp => Some(oldest.to_string().into()),
                SendField::Flag => Some(Bytes::from_static(b"0")),
                SendField::Properties => Some(Bytes::new()),
                SendField::Batch => Some(Bytes::from_static(b"true")),
                _ => first.ext.get(field.key(first.code)).cloned(),
            };
            if let Some(value) = value {
                ext.set(Bytes::from_static(field.key(SEND_BATCH_MESSAGE).as_bytes()), value);
            }
        }
        ext.set(Bytes::from_static(HELD_UNTIL_DUE.as_bytes()), Bytes::from_static(b"true"));
        let mut body = Vec::with_capacity(self.jobs.iter().map(SendJob::bytes).sum());
        for (send, entry) in self.sends.iter().zip(&self.entries) {
            let born_ms = (self.entries.len() > 1).then_some(entry.born_ms);
            put_entry(
                &mut body,
                entry.flag,
                &send.body,
                &properties(&send.header, born_ms, target),
            )?;
        }
        let header = Header { code: SEND_BATCH_MESSAGE, ext, ..first.clone() };
        Some(Command { header, body: body.into(), ..*self.sends.first()? })
    }
}

/// Builds the properties of a batch entry. Applies the changes that the broker would make to a
/// single message, and adds the entry's own born timestamp if given. The result ends with a
/// separator, because brokers before 4.9.3 append properties without one.
fn properties(header: &Header, born_ms: Option<i64>, target: &BatchTarget) -> Vec<u8> {
    let sent = header.ext.get(SendField::Properties.key(header.code)).map_or(&[][..], |text| text);
    let removed =
        if VERSIONS_REMOVING_WAIT.contains(&target.version) { &[name::WAIT][..] } else { &[] };
    let mut out = Properties::new(sent).without(removed);
    if out.last().is_some_and(|last| *last != PROPERTY_END) {
        out.push(PROPERTY_END);
    }
    let mut add = |name: &str, value: &str| {
        out.extend([name.as_bytes(), &[NAME_END], value.as_bytes(), &[PROPERTY_END]].concat());
    };
    if let Some(born_ms) = born_ms {
        add(name::BORN_TIMESTAMP, &born_ms.to_string());
    }
    if VERSIONS_ADDING_CLUSTER.contains(&target.version) {
        add(name::CLUSTER, &target.cluster);
    }
    out
}

#[cfg(test)]
mod tests;
