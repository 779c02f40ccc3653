//! Due messages go to their broker in batches, of one if need be: which may go together, and the send
//! that they become.
//!
//! A broker obeys `DELAY` in the properties of a request and not in those of a batch's members, so that
//! in a batch a message arrives with it, as from a broker's own timer. Nothing else may differ for a
//! consumer from a message that came alone, but for the born time, of which a batch has one.
//!
//! Pure, and the whole rule in one place (`docs/DISPATCH.md`). Called by [`super::broker_worker`].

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

/// From 4.6.0 on brokers give `CLUSTER` to single messages, but not all of them to those of a batch.
const GIVE_CLUSTER: RangeFrom<i32> = 333..;
/// From 4.9.1 on brokers take `WAIT` from single messages, but not from those of a batch.
const TAKE_WAIT: RangeFrom<i32> = 395..;
/// Properties of more bytes go in a plain send. Brokers add some to those of a batch, and do not look
/// whether their length still fits into 16 bits.
const LONG: usize = 16 * 1024;
/// The transaction bits of sysFlag.
const TRANSACTION: i32 = 4 | 8;
/// What brokers heed in plain sends only.
const HEEDED_ALONE: [&str; 2] = [name::TRAN_MSG, name::INNER_MULTI_DISPATCH];
/// What each message of a batch has for itself.
const OWN: [SendField; 3] = [SendField::BornTimestamp, SendField::Flag, SendField::Properties];

/// One request, and the messages in it.
#[derive(Debug)]
pub(super) struct Parcel {
    pub(super) jobs: Vec<Job>,
    /// What each would be alone, with its `DELAY`.
    sends: Vec<Command>,
    /// What each has for itself in a batch; nothing for a plain send.
    own: Vec<Own>,
    /// Whether it was refused as a batch of one.
    pub(super) was_refused: bool,
}

/// What is read from a message that may go in a batch.
#[derive(Debug, Clone, Copy)]
struct Own {
    born_ms: i64,
    flag: i32,
    /// Whether others may be in that batch.
    shares: bool,
}

/// Puts neighbours together that may go together, and leaves all in their order. No `taker`: the broker
/// takes no batches.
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

/// What a message has for itself in a batch; `None`: it goes in a plain send.
fn own(header: &Header) -> Option<Own> {
    let send = Send::of(header)?;
    let number = |field| std::str::from_utf8(send.field(field)?).ok()?.parse::<i64>().ok();
    let known = SendField::ALL.iter().filter(|field| send.field(**field).is_some()).count();
    let flags = i32::try_from(number(SendField::SysFlag)?).ok()?;
    let properties = send.field(SendField::Properties).map_or(&[][..], |text| text);
    let plain = send.is_batch()
        || flags & TRANSACTION != 0
        // %RETRY% and %DLQ%, should one ever be held.
        || send.topic().starts_with(b"%")
        // A signature, for one, that a batch would have to bear out.
        || known < send.ext().len()
        || properties.len() > LONG
        || HEEDED_ALONE.iter().any(|name| Properties::new(properties).get(name).is_some());
    let own = Own {
        born_ms: number(SendField::BornTimestamp)?,
        flag: i32::try_from(number(SendField::Flag)?).ok()?,
        // One that came in a batch before, and is sent on: it keeps the time that it has.
        shares: Properties::new(properties).get(name::BORN_TIMESTAMP).is_none(),
    };
    (!plain).then_some(own)
}

/// Whether two sends differ in nothing of which a batch has only one.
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

    /// Whether another message could be in the same request.
    pub(super) fn shares(&self) -> bool {
        self.own.iter().any(|own| own.shares)
    }

    /// Whether it is a batch, of one or more.
    pub(super) fn is_batch(&self) -> bool {
        !self.own.is_empty()
    }

    /// What it becomes when a broker refuses it as a batch: batches of one, and of one a plain send.
    pub(super) fn apart(self) -> impl Iterator<Item = Self> {
        let several = self.jobs.len() > 1;
        self.split(several)
    }

    /// What it becomes for a broker that takes no batches.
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

    /// The send. `None` where a batch cannot have what is in it.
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

/// The properties of a message in a batch: what the broker makes of those of a single one, and its
/// born time where the batch has that of another. Brokers may add more behind them, before 4.9.3
/// without a separator, so they end with one.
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
