//! Which messages of a segment are pending: those whose end no record names.
//!
//! Segments are met from the youngest to the oldest, so that every end of a message is known before
//! the message is.

use std::collections::HashMap;

use super::lock_and_format::Format;
use super::segment::SegmentSeq;
use super::segment_index::{Contents, Entry};
use crate::clock::EpochMs;
use crate::store::message::Lsn;

/// Ends whose message has not been met.
#[derive(Debug)]
pub(crate) struct Ends {
    format: Format,
    /// Older segments are gone: what ended in them is the far levels' affair.
    oldest: SegmentSeq,
    /// Nobody asks for messages from here on.
    upto: Lsn,
    /// With the due time that the record of the end has.
    known: HashMap<Lsn, EpochMs>,
}

/// The messages of a segment.
#[derive(Debug, Default)]
pub(crate) struct Told<'a> {
    pub(crate) pending: Vec<&'a Entry>,
    /// With the due time that the record of the end has.
    pub(crate) ended: Vec<(&'a Entry, EpochMs)>,
}

impl Ends {
    /// For a log whose segments begin with `oldest`.
    pub(crate) fn new(format: Format, oldest: SegmentSeq) -> Self {
        Self { format, oldest, upto: Lsn(u64::MAX), known: HashMap::new() }
    }

    /// For the messages before `upto` alone.
    pub(crate) fn before(self, upto: Lsn) -> Self {
        Self { upto, ..self }
    }

    /// Takes in what ended in the next older segment, without asking for its own messages.
    pub(crate) fn learn(&mut self, contents: &Contents) {
        let ended = contents.ended.iter().copied();
        let counts = |lsn: Lsn| lsn < self.upto && self.format.place(lsn).0 >= self.oldest;
        self.known.extend(ended.filter(|(lsn, _)| counts(*lsn)));
    }

    /// Tells the pending messages of the next older segment from those that have ended.
    pub(crate) fn tell<'a>(&mut self, seq: SegmentSeq, contents: &'a Contents) -> Told<'a> {
        self.learn(contents);
        let mut told = Told::default();
        if self.known.is_empty() {
            // As in most segments of messages that are due later.
            told.pending = contents.holds.iter().collect();
            return told;
        }
        for hold in &contents.holds {
            match self.known.remove(&self.format.lsn(seq, u64::from(hold.offset))) {
                Some(due_ms) => told.ended.push((hold, due_ms)),
                None => told.pending.push(hold),
            }
        }
        told
    }

    /// Whether the segment of a message is gone.
    pub(crate) fn is_gone(&self, lsn: Lsn) -> bool {
        self.format.place(lsn).0 < self.oldest
    }
}
