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

use super::batch_support::Taker;
use super::forward;
use super::send_attempt::Job;
use crate::acl::Grant;
use crate::remoting::batch::put_entry;
use crate::remoting::code::request::SEND_BATCH_MESSAGE;
use crate::remoting::command::Command;
use crate::remoting::header::{ExtFields, Header};
use crate::remoting::properties::{NAME_END, PROPERTY_END, Properties, name};
use crate::remoting::send::{HELD_UNTIL_DUE, Send, SendField};

/// Since 4.6.0, brokers add `CLUSTER` to single messages, but not always to batch entries.
const GIVE_CLUSTER: RangeFrom<i32> = 333..;
/// Since 4.9.1, brokers remove `WAIT` from single messages, but not from batch entries.
const TAKE_WAIT: RangeFrom<i32> = 395..;
/// Larger properties require a plain send. Brokers append properties to batch entries without
/// checking that the length still fits in 16 bits.
const LONG: usize = 16 * 1024;
/// The transaction bits of sysFlag.
const TRANSACTION: i32 = 4 | 8;
/// Properties that brokers honor only in plain sends.
const HEEDED_ALONE: [&str; 2] = [name::TRAN_MSG, name::INNER_MULTI_DISPATCH];
/// Header fields that may differ between the messages of a batch.
const OWN: [SendField; 3] = [SendField::BornTimestamp, SendField::Flag, SendField::Properties];

/// The messages that share one request.
#[derive(Debug)]
pub(super) struct Parcel {
    pub(super) jobs: Vec<Job>,
    /// The single send request of each message, still including `DELAY`.
    sends: Vec<Command>,
    /// One per message in a batch; empty for a plain send.
    own: Vec<Own>,
    /// Whether this plain send replaces a rejected batch.
    pub(super) was_refused: bool,
}

/// The per-message fields of a batch entry.
#[derive(Debug, Clone, Copy)]
struct Own {
    born_ms: i64,
    flag: i32,
    /// Whether the batch may contain other messages.
    shares: bool,
}

/// Groups adjacent compatible messages, preserving their order. `target` is `None` if the broker
/// does not support batches.
pub(super) fn pack(messages: Vec<(Job, Command)>, taker: Option<&Taker>) -> VecDeque<Parcel> {
    let mut parcels: VecDeque<Parcel> = VecDeque::new();
    for (job, send) in messages {
        let own = taker.and_then(|_| own(&send.header));
        let last = parcels
            .back_mut()
            .filter(|last| last.grant() == job.credentials.grant && last.has_room_for(&send, own));
        if let Some(last) = last {
            last.jobs.push(job);
            last.sends.push(send);
            last.own.extend(own);
        } else {
            let own = own.into_iter().collect();
            parcels.push_back(Parcel {
                jobs: vec![job],
                sends: vec![send],
                own,
                was_refused: false,
            });
        }
    }
    parcels
}

/// Reads the batch entry fields. Returns `None` if the message requires a plain send.
fn own(header: &Header) -> Option<Own> {
    let send = Send::of(header)?;
    let number = |field| std::str::from_utf8(send.field(field)?).ok()?.parse::<i64>().ok();
    let known = SendField::ALL.iter().filter(|field| send.field(**field).is_some()).count();
    let flags = i32::try_from(number(SendField::SysFlag)?).ok()?;
    let properties = send.field(SendField::Properties).map_or(&[][..], |text| text);
    let plain = send.is_batch()
        || flags & TRANSACTION != 0
        // %RETRY% and %DLQ% topics, in case such a message is ever held.
        || send.topic().starts_with(b"%")
        // An unknown field, such as a signature, which batching could invalidate.
        || known < send.ext().len()
        || properties.len() > LONG
        || HEEDED_ALONE.iter().any(|name| Properties::new(properties).get(name).is_some());
    let own = Own {
        born_ms: number(SendField::BornTimestamp)?,
        flag: i32::try_from(number(SendField::Flag)?).ok()?,
        // A message that was received from a batch and sent again keeps its existing timestamp.
        shares: Properties::new(properties).get(name::BORN_TIMESTAMP).is_none(),
    };
    (!plain).then_some(own)
}

/// Whether two sends agree on all fields that a batch shares.
fn alike(a: &Header, b: &Header) -> bool {
    let is_own = |key: &Bytes| OWN.iter().any(|field| key == field.key(a.code));
    let same = |((key, value), (other_key, other_value)): ((&Bytes, &Bytes), (&Bytes, &Bytes))| {
        key == other_key && (value == other_value || is_own(key))
    };
    a.code == b.code && a.ext.len() == b.ext.len() && a.ext.iter().zip(b.ext.iter()).all(same)
}

impl Parcel {
    fn has_room_for(&self, send: &Command, own: Option<Own>) -> bool {
        let both_share = own.into_iter().chain(self.own.first().copied()).filter(|own| own.shares);
        let first = self.sends.first().filter(|_| both_share.count() == 2);
        first.is_some_and(|first| alike(&first.header, &send.header))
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
        (self.sends, self.own, self.was_refused) = (vec![*original], Vec::new(), false);
        true
    }

    /// Whether the request could contain more than one message.
    pub(super) fn shares(&self) -> bool {
        self.own.iter().any(|own| own.shares)
    }

    /// Whether this is a batch request, possibly with a single message.
    pub(super) fn is_batch(&self) -> bool {
        !self.own.is_empty()
    }

    /// Splits a rejected batch into single-message batches. A single-message batch becomes a plain
    /// send.
    pub(super) fn apart(self) -> impl Iterator<Item = Self> {
        let several = self.jobs.len() > 1;
        self.split(several)
    }

    /// Splits the group into plain sends, for a broker without batch support.
    pub(super) fn plain(self) -> impl Iterator<Item = Self> {
        self.split(false)
    }

    fn split(self, into_batches: bool) -> impl Iterator<Item = Self> {
        let own = self.own.into_iter().map(move |own| into_batches.then_some(own));
        let messages = self.jobs.into_iter().zip(self.sends);
        messages.zip(own.chain(std::iter::repeat(None))).map(move |((job, send), own)| Self {
            jobs: vec![job],
            sends: vec![send],
            own: own.into_iter().collect(),
            was_refused: !into_batches,
        })
    }

    /// Builds the request. Returns `None` if a message cannot be encoded as a batch entry.
    pub(super) fn request(&self, taker: Option<&Taker>) -> Option<Command> {
        match taker.filter(|_| self.is_batch()) {
            Some(taker) => self.batch(taker),
            None => {
                let due_ms = self.jobs.first()?.tried.due.due_ms;
                self.sends.first().cloned().map(|send| forward::plain(send, due_ms))
            }
        }
    }

    fn batch(&self, taker: &Taker) -> Option<Command> {
        let first = &self.sends.first()?.header;
        let oldest = self.own.iter().map(|own| own.born_ms).min()?;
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
        let mut body = Vec::with_capacity(self.jobs.iter().map(Job::bytes).sum());
        for (send, own) in self.sends.iter().zip(&self.own) {
            let born_ms = (self.own.len() > 1).then_some(own.born_ms);
            put_entry(&mut body, own.flag, &send.body, &properties(&send.header, born_ms, taker))?;
        }
        let header = Header { code: SEND_BATCH_MESSAGE, ext, ..first.clone() };
        Some(Command { header, body: body.into(), ..*self.sends.first()? })
    }
}

/// Builds the properties of a batch entry. Applies the changes that the broker would make to a
/// single message, and adds the entry's own born timestamp if given. The result ends with a
/// separator, because brokers before 4.9.3 append properties without one.
fn properties(header: &Header, born_ms: Option<i64>, taker: &Taker) -> Vec<u8> {
    let sent = header.ext.get(SendField::Properties.key(header.code)).map_or(&[][..], |text| text);
    let taken = if TAKE_WAIT.contains(&taker.release) { &[name::WAIT][..] } else { &[] };
    let mut out = Properties::new(sent).without(taken);
    if out.last().is_some_and(|last| *last != PROPERTY_END) {
        out.push(PROPERTY_END);
    }
    let mut add = |name: &str, value: &str| {
        out.extend([name.as_bytes(), &[NAME_END], value.as_bytes(), &[PROPERTY_END]].concat());
    };
    if let Some(born_ms) = born_ms {
        add(name::BORN_TIMESTAMP, &born_ms.to_string());
    }
    if GIVE_CLUSTER.contains(&taker.release) {
        add(name::CLUSTER, &taker.cluster);
    }
    out
}

#[cfg(test)]
mod tests;
