//! Packs due messages into batch requests. Even a single message is sent as a batch if possible.
//!
//! A broker applies `DELAY` from the properties of a request, but not from those of batch entries.
//! A batched message can therefore keep the property, as it would with the broker's own timer. To a
//! consumer it must otherwise look like a message sent singly, except that a batch shares one born
//! timestamp. So messages with different born timestamps are combined only during a burst.
//!
//! Pure functions, used by [`super::broker_worker`]. See `docs/design/dispatch.md`.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::batch_support::BatchTarget;
use super::forward::{self, Credentials};
use super::send_attempt::SendJob;
use crate::acl::Grant;
use crate::acl::signature::remove_credentials;
use crate::remoting::batch::put_entry;
use crate::remoting::code::request::SEND_BATCH_MESSAGE;
use crate::remoting::command::Command;
use crate::remoting::header::{ExtFields, Header};
use crate::remoting::properties::{NAME_END, PROPERTY_END, name};
use crate::remoting::send::{HELD_UNTIL_DUE, SIGNATURE, Send, SendField};
use crate::store::split_keys;
use crate::upstream::capabilities::Capability;

/// Larger properties require a plain send. Brokers append properties to batch entries without
/// checking that the length still fits in 16 bits.
const MAX_PROPERTIES_BYTES: usize = 16 * 1024;
/// The transaction bits of sysFlag.
const TRANSACTION_FLAGS: i32 = 4 | 8;
/// Properties that brokers honor only in plain sends.
const PLAIN_ONLY_PROPERTIES: [&str; 2] = [name::TRAN_MSG, name::INNER_MULTI_DISPATCH];
/// Ext fields that some clients add to a send, and that 4.x brokers do not read.
const IGNORED_FIELDS: [&str; 8] =
    ["bname", "lo", "ns", "nsd", "oway", "ReqT", "__ZONE_MODE", "__ZONE_NAME"];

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

/// The header fields of a message that can be a batch entry.
#[derive(Debug, Clone, Copy)]
struct EntryFields {
    born_ms: i64,
    flag: i32,
    shared: SharedFields,
}

/// What a broker stores with every message of a batch, besides the topic. It reads the producer
/// group only for hooks, and the other fields only to create a topic or to retry a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SharedFields {
    queue: i32,
    /// Includes whether and how the body is compressed.
    sys_flag: i32,
    reconsume_times: i64,
}

/// Which messages may share a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Combine {
    /// Only messages with the same born timestamp, so consumers see no difference.
    SameBornTime,
    /// Messages with any born timestamp. Used in bursts, when single sends are too slow.
    AnyBornTime,
    /// Also messages that are not adjacent. Those with a common key keep their order.
    AnyPosition,
}

/// Groups compatible messages. `target` is `None` if the broker does not support batches.
pub(super) fn pack(
    messages: impl IntoIterator<Item = (SendJob, Command)>,
    target: Option<&BatchTarget>,
    combine: Combine,
) -> VecDeque<SendGroup> {
    let mut groups: VecDeque<SendGroup> = VecDeque::new();
    let mut last_group_of_key = HashMap::new();
    for (job, send) in messages {
        let entry = target.and_then(|_| entry_fields(&send.header));
        let (keys, mut earliest) = match combine {
            Combine::AnyPosition => (key_hashes(&send.header), 0),
            _ => (Vec::new(), groups.len().saturating_sub(1)),
        };
        for group in keys.iter().filter_map(|key| last_group_of_key.get(key)) {
            earliest = earliest.max(*group);
        }
        let fits =
            |it: &SendGroup| it.grant() == job.credentials.grant && it.can_add(entry, combine);
        let index = (earliest..groups.len()).find(|at| fits(&groups[*at])).unwrap_or(groups.len());
        last_group_of_key.extend(keys.into_iter().map(|key| (key, index)));
        if let Some(group) = groups.get_mut(index) {
            group.jobs.push(job);
            group.sends.push(send);
            group.entries.extend(entry);
        } else {
            groups.push_back(SendGroup::single(job, send, entry));
        }
    }
    groups
}

/// Whether two of the groups have messages with a common key.
pub(super) fn share_a_key(groups: &VecDeque<SendGroup>) -> bool {
    let mut group_of_key = HashMap::new();
    groups.iter().enumerate().any(|(index, group)| {
        let mut keys = group.sends.iter().flat_map(|send| key_hashes(&send.header));
        keys.any(|key| *group_of_key.entry(key).or_insert(index) != index)
    })
}

fn key_hashes(header: &Header) -> Vec<u64> {
    split_keys(header.properties().get(name::KEYS).unwrap_or_default()).map(xxh3_64).collect()
}

/// Reads the batch entry fields. Returns `None` if the message requires a plain send.
fn entry_fields(header: &Header) -> Option<EntryFields> {
    let send = Send::of(header)?;
    let number = |field| std::str::from_utf8(send.field(field)?).ok()?.parse::<i64>().ok();
    let is_known = |key: &Bytes| {
        let mut send_fields = SendField::ALL.iter().map(|field| field.key(header.code));
        send_fields.any(|name| key == name) || IGNORED_FIELDS.iter().any(|name| key == name)
    };
    let flags = i32::try_from(number(SendField::SysFlag)?).ok()?;
    let properties = send.properties();
    let needs_plain = send.is_batch()
        || flags & TRANSACTION_FLAGS != 0
        // Brokers apply the retry limit of a %RETRY% topic only to plain sends.
        || send.topic().starts_with(b"%")
        // An unknown field, such as a signature, which batching could invalidate.
        || !send.ext().iter().all(|(key, _)| is_known(key))
        || properties.len() > MAX_PROPERTIES_BYTES
        || PLAIN_ONLY_PROPERTIES.iter().any(|name| properties.get(name).is_some());
    let entry = EntryFields {
        born_ms: send.born_ms()?,
        flag: i32::try_from(number(SendField::Flag)?).ok()?,
        shared: SharedFields {
            queue: send.queue_id(),
            sys_flag: flags,
            reconsume_times: match send.field(SendField::ReconsumeTimes) {
                Some(_) => number(SendField::ReconsumeTimes)?,
                None => 0,
            },
        },
    };
    (!needs_plain).then_some(entry)
}

/// Removes a sender's signature, for a broker without ACL, if that makes the send batchable. Some
/// clients sign every request. The signed request remains as the fallback.
pub(super) fn unsign(send: &mut Command, credentials: &mut Credentials) {
    if send.header.ext.get(SIGNATURE).is_none() {
        return;
    }
    let mut unsigned = send.clone();
    remove_credentials(&mut unsigned.header);
    if entry_fields(&unsigned.header).is_some() {
        let signed = std::mem::replace(send, unsigned);
        credentials.fallback.get_or_insert_with(|| Box::new(signed));
    }
}

impl SendGroup {
    fn single(job: SendJob, send: Command, entry: Option<EntryFields>) -> Self {
        let entries = Vec::from_iter(entry);
        Self { jobs: vec![job], sends: vec![send], entries, is_batch_fallback: false }
    }

    fn can_add(&self, entry: Option<EntryFields>, combine: Combine) -> bool {
        let Some((first, entry)) = self.entries.first().zip(entry) else { return false };
        first.shared == entry.shared
            && (combine != Combine::SameBornTime || first.born_ms == entry.born_ms)
    }

    /// The inverse of [`pack`].
    pub(super) fn into_messages(self) -> impl Iterator<Item = (SendJob, Command)> {
        self.jobs.into_iter().zip(self.sends)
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

    /// Whether this is a batch request, possibly with a single message.
    pub(super) fn is_batch(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Halves a rejected batch. A single-message batch becomes a plain send.
    pub(super) fn split_rejected(mut self) -> Vec<Self> {
        let half = self.jobs.len() / 2;
        if half == 0 {
            return self.into_plain().collect();
        }
        let (jobs, sends) = (self.jobs.split_off(half), self.sends.split_off(half));
        let rest = Self { jobs, sends, entries: self.entries.split_off(half), ..self };
        vec![self, rest]
    }

    /// Splits the group into plain sends, for a broker without batch support.
    pub(super) fn into_plain(self) -> impl Iterator<Item = Self> {
        let plain = |(job, send)| Self { is_batch_fallback: true, ..Self::single(job, send, None) };
        self.into_messages().map(plain)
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
            let properties = properties(&send.header, born_ms, target);
            put_entry(&mut body, entry.flag, &send.body, &properties)?;
        }
        let header = Header { code: SEND_BATCH_MESSAGE, ext, ..first.clone() };
        Some(Command { header, body: body.into(), ..*self.sends.first()? })
    }
}

/// Builds the properties of a batch entry. Applies the changes that the broker would make to a
/// single message, and adds the entry's own born timestamp if given. The result ends with a
/// separator, because brokers before 4.9.3 append properties without one.
fn properties(header: &Header, born_ms: Option<i64>, target: &BatchTarget) -> Vec<u8> {
    let sent = header.properties();
    let removed = if target.kind.has(Capability::RemovesWait) { &[name::WAIT][..] } else { &[] };
    let mut out = sent.without(removed);
    if out.last().is_some_and(|last| *last != PROPERTY_END) {
        out.push(PROPERTY_END);
    }
    let mut add = |name: &str, value: &str| {
        out.extend([name.as_bytes(), &[NAME_END], value.as_bytes(), &[PROPERTY_END]].concat());
    };
    // A message that was received from a batch and sent again keeps the property that it has.
    if let Some(born_ms) = born_ms
        && sent.get(name::BORN_TIMESTAMP).is_none()
    {
        add(name::BORN_TIMESTAMP, &born_ms.to_string());
    }
    if target.kind.has(Capability::AddsCluster) {
        add(name::CLUSTER, &target.cluster);
    }
    out
}

#[cfg(test)]
mod tests;
