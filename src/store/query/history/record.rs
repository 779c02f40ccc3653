//! History records of completed messages, and their block encoding.
//!
//! ```text
//! version 2: u32 record bytes │ records │ string table: varint length and bytes of each string
//!   record (varints, except for the hashes): id - previous id
//!     │ completion time - block base time │ completion time - due time │ due time - accept time
//!     │ state: 0 delivered, 1 cancelled, 2 cancelled but possibly delivered, 3 transferred
//!     │ topic, client, broker: string table indexes │ queue │ offset + 1 │ rejections
//!     │ key count │ u64 hash of each key
//! version 1 (read-only), each record:
//!   u64 id │ u48 epoch ms, u15 key count, u1 cancelled │ u64 hash of each key
//! ```
//!
//! Times are in milliseconds. Varints are as in Protocol Buffers; signed ones use zigzag encoding.

use std::collections::HashMap;

use bytes::Bytes;

use crate::clock::EpochMs;
use crate::store::encoding::{Put, u32_at, u32_of, u64_at};
use crate::store::message::TimerId;

/// The keys of an imported message end with this value and its original id.
pub(super) const ORIGINAL_ID: u64 = u64::MAX;

/// How a message completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// A broker stored the message.
    Delivered,
    /// The message was cancelled, recalled or transferred to another proxy.
    Cancelled,
}

/// The completion of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ending {
    /// The message's id.
    pub id: TimerId,
    /// The completion time, in epoch milliseconds.
    pub at_ms: EpochMs,
    /// How the message completed.
    pub end: End,
}

/// The history of one completed message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Life {
    pub(crate) ending: Ending,
    /// Key hashes.
    pub(crate) keys: Vec<u64>,
    /// `None` for version 1 records.
    pub(crate) story: Option<Story>,
}

impl Life {
    /// The id that users know the message by.
    pub(crate) fn public_id(&self) -> TimerId {
        match self.keys[..] {
            [.., ORIGINAL_ID, id] => TimerId(id),
            _ => self.ending.id,
        }
    }

    /// Whether the message was transferred to another proxy.
    pub(crate) fn is_moved(&self) -> bool {
        self.story.as_ref().is_some_and(|story| story.moved)
    }
}

/// The origin, schedule and destination of a completed message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Story {
    pub(crate) due_ms: EpochMs,
    pub(crate) accepted_ms: EpochMs,
    pub(crate) topic: Bytes,
    pub(crate) client: Bytes,
    /// The broker that stored the message, or else the intended one.
    pub(crate) broker: Bytes,
    /// The queue that the message was stored in, or else the intended one.
    pub(crate) queue: i32,
    /// The queue offset. `None` if the message was not delivered or the broker reported none.
    pub(crate) offset: Option<u64>,
    /// How many times a broker rejected the message.
    pub(crate) refusals: u32,
    /// Whether it was cancelled after a delivery attempt that got no response.
    pub(crate) maybe_sent: bool,
    /// Whether it was transferred. If so, `broker` is the address of the target proxy.
    pub(crate) moved: bool,
}

/// A block of records under construction.
#[derive(Default)]
pub(super) struct Block {
    messages: Vec<u8>,
    texts: Vec<u8>,
    known: HashMap<Bytes, u64>,
    last: u64,
}

// === impl HistoryBlock ===

impl Block {
    pub(super) fn len(&self) -> usize {
        self.messages.len() + self.texts.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Appends a record. Its completion time is stored relative to `base_ms`.
    pub(super) fn add(&mut self, ending: Ending, story: &Story, keys: &[u64], begun_ms: EpochMs) {
        let texts = [&story.topic, &story.client, &story.broker].map(|text| self.text(text));
        let out = &mut self.messages;
        put_signed(out, ending.id.0.wrapping_sub(self.last).cast_signed());
        self.last = ending.id.0;
        put_signed(out, ending.at_ms.wrapping_sub(begun_ms));
        put_signed(out, ending.at_ms.wrapping_sub(story.due_ms));
        put_signed(out, story.due_ms.wrapping_sub(story.accepted_ms));
        let is_cancelled = ending.end == End::Cancelled;
        put(
            out,
            match (is_cancelled, story.moved, story.maybe_sent) {
                (false, ..) => 0,
                (true, true, _) => 3,
                (true, false, maybe_sent) => 1 + u64::from(maybe_sent),
            },
        );
        texts.into_iter().for_each(|text| put(out, text));
        put_signed(out, story.queue.into());
        put(out, story.offset.map_or(0, |offset| offset.wrapping_add(1)));
        put(out, story.refusals.into());
        put(out, keys.len() as u64);
        keys.iter().for_each(|key| out.put_u64s([*key]));
    }

    /// Returns the index of `text` in the string table, adding it if it is new.
    fn text(&mut self, text: &Bytes) -> u64 {
        if let Some(known) = self.known.get(text) {
            return *known;
        }
        let position = self.known.len() as u64;
        put(&mut self.texts, text.len() as u64);
        self.texts.extend(text);
        // Copy it, because `text` would keep the buffer of a whole message alive.
        self.known.insert(Bytes::copy_from_slice(text), position);
        position
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(4 + self.len());
        out.put_u32s([u32_of(self.messages.len())]);
        out.extend(&self.messages);
        out.extend(&self.texts);
        out
    }
}

fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_signed(out: &mut Vec<u8>, number: i64) {
    put(out, (number << 1 ^ number >> 63).cast_unsigned());
}

fn take(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (byte, behind) = rest.split_first()?;
        *rest = behind;
        number |= u64::from(byte & 0x7F) << shift;
        if *byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn take_signed(rest: &mut &[u8]) -> Option<i64> {
    let number = take(rest)?;
    Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
}

fn take_text<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take(rest)?).ok()?;
    let (text, behind) = rest.split_at_checked(len)?;
    *rest = behind;
    Some(text)
}

pub(super) fn hashes(keys: &[u8]) -> Vec<u64> {
    keys.chunks(8).filter_map(|key| u64_at(key, 0)).collect()
}

/// Selects records by id and encoded key hashes.
pub(super) type IsWanted<'a> = &'a dyn Fn(TimerId, &[u8]) -> bool;

/// Calls `visit` with the matching records of a block. Returns `None` at the first malformed one.
pub(super) fn read(
    block: &[u8],
    begun_ms: EpochMs,
    is_wanted: IsWanted<'_>,
    each: &mut dyn FnMut(Life),
) -> Option<()> {
    let (messages, texts) =
        block.get(4..)?.split_at_checked(usize::try_from(u32_at(block, 0)?).ok()?)?;
    let text = |position: u64| {
        let mut rest = texts;
        (0..position).try_for_each(|_| take_text(&mut rest).map(drop))?;
        take_text(&mut rest).map(Bytes::copy_from_slice)
    };
    let (mut rest, mut id) = (messages, 0u64);
    while !rest.is_empty() {
        id = id.wrapping_add(take_signed(&mut rest)?.cast_unsigned());
        let at_ms = begun_ms.wrapping_add(take_signed(&mut rest)?);
        let due_ms = at_ms.wrapping_sub(take_signed(&mut rest)?);
        let accepted_ms = due_ms.wrapping_sub(take_signed(&mut rest)?);
        let how = take(&mut rest)?;
        let end = if how == 0 { End::Delivered } else { End::Cancelled };
        let [topic, client, broker] = [take(&mut rest)?, take(&mut rest)?, take(&mut rest)?];
        let queue = i32::try_from(take_signed(&mut rest)?).ok()?;
        let offset = take(&mut rest)?.checked_sub(1);
        let refusals = u32::try_from(take(&mut rest)?).ok()?;
        let keys = usize::try_from(take(&mut rest)?).ok()?.checked_mul(8)?;
        let (keys, behind) = rest.split_at_checked(keys)?;
        rest = behind;
        if is_wanted(TimerId(id), keys) {
            let [topic, client, broker] = [text(topic)?, text(client)?, text(broker)?];
            let story = Story {
                due_ms,
                accepted_ms,
                topic,
                client,
                broker,
                queue,
                offset,
                refusals,
                maybe_sent: how == 2,
                moved: how == 3,
            };
            let ending = Ending { id: TimerId(id), at_ms, end };
            each(Life { ending, keys: hashes(keys), story: Some(story) });
        }
    }
    Some(())
}

/// Like [`read`], for version 1 blocks.
pub(super) fn read_v1(
    mut rest: &[u8],
    is_wanted: IsWanted<'_>,
    each: &mut dyn FnMut(Life),
) -> Option<()> {
    while !rest.is_empty() {
        let (id, what) = (TimerId(u64_at(rest, 0)?), u64_at(rest, 8)?);
        let end = if what & 1 == 0 { End::Delivered } else { End::Cancelled };
        let at_ms = EpochMs::try_from(what >> 16).ok()?;
        let keys = (what >> 1 & 0x7FFF) as usize * 8;
        let (message, behind) = rest.split_at_checked(16 + keys)?;
        rest = behind;
        if is_wanted(id, &message[16..]) {
            let keys = hashes(&message[16..]);
            each(Life { ending: Ending { id, at_ms, end }, keys, story: None });
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lives() -> Vec<Life> {
        let story = Story {
            due_ms: 1_700_000_000_000,
            accepted_ms: 1_699_999_000_000,
            topic: Bytes::from_static(b"orders"),
            client: Bytes::from_static(b"10.0.0.7:4711"),
            broker: Bytes::from_static(b"broker-a"),
            queue: 3,
            offset: Some(0),
            refusals: 0,
            maybe_sent: false,
            moved: false,
        };
        let ending = |id, at_ms, end| Ending { id: TimerId(id), at_ms, end };
        let first = ending(9 << 50, 1_700_000_000_001, End::Delivered);
        let odd = Story {
            due_ms: i64::MAX,
            accepted_ms: 0,
            queue: -1,
            offset: None,
            refusals: u32::MAX,
            maybe_sent: true,
            ..Story::default()
        };
        let earlier = ending(5, 0, End::Cancelled);
        let last = ending(u64::MAX >> 2, 7, End::Delivered);
        vec![
            Life { ending: first, keys: vec![1, u64::MAX], story: Some(story.clone()) },
            Life { ending: earlier, keys: vec![], story: Some(odd) },
            Life { ending: last, keys: vec![8], story: Some(story) },
        ]
    }

    #[test]
    fn a_life_is_read_back_as_it_was() {
        let mut block = Block::default();
        for life in lives() {
            block.add(life.ending, &life.story.unwrap(), &life.keys, 1_700_000_000_000);
        }
        let mut found = Vec::new();
        let bytes = block.bytes();
        let begun_ms = 1_700_000_000_000;
        read(&bytes, begun_ms, &|_, _| true, &mut |life| found.push(life)).unwrap();
        assert_eq!(found, lives());
        // A truncated block never yields a wrong record.
        for end in 0..bytes.len() {
            let mut found = 0;
            let _torn = read(&bytes[..end], begun_ms, &|_, _| true, &mut |life| {
                assert!(lives().contains(&life));
                found += 1;
            });
            assert!(found <= lives().len());
        }
        let has_8 = |_, keys: &[u8]| keys == 8u64.to_le_bytes();
        let mut found = 0;
        read(&bytes, begun_ms, &has_8, &mut |_| found += 1).unwrap();
        assert_eq!(found, 1);
    }

    #[test]
    fn what_an_earlier_release_wrote_is_read() {
        let mut block = Vec::new();
        block.put_u64s([7, 1_700_000_000_000 << 16 | 2 << 1 | 1, 11, 12]);
        block.put_u64s([8, 1_700_000_000_001 << 16]);
        let mut found = Vec::new();
        read_v1(&block, &|_, _| true, &mut |life| found.push((life.ending, life.keys))).unwrap();
        let ending = |id, at_ms, end| Ending { id: TimerId(id), at_ms, end };
        let cancelled = ending(7, 1_700_000_000_000, End::Cancelled);
        let delivered = ending(8, 1_700_000_000_001, End::Delivered);
        assert_eq!(found, [(cancelled, vec![11, 12]), (delivered, vec![])]);
    }
}
