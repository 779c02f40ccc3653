//! Determines which messages of a segment are pending: those without a completion record.
//!
//! Segments must be visited from newest to oldest, so that a completion is seen before its message.

use std::collections::HashMap;

use super::lock_and_format::Format;
use super::segment::SegmentSeq;
use super::segment_index::{Contents, Entry};
use crate::clock::EpochMs;
use crate::store::message::Lsn;

/// Tracks completions whose message has not been visited yet.
#[derive(Debug)]
pub(crate) struct Ends {
    format: Format,
    /// Older segments have been reclaimed; the far levels track completions of their messages.
    oldest: SegmentSeq,
    /// Messages at or after this LSN are ignored.
    upto: Lsn,
    /// Maps a message's LSN to the due time in its completion record.
    known: HashMap<Lsn, EpochMs>,
}

/// The messages of a segment, split by state.
#[derive(Debug, Default)]
pub(crate) struct Told<'a> {
    pub(crate) pending: Vec<&'a Entry>,
    /// Each with the due time in its completion record.
    pub(crate) ended: Vec<(&'a Entry, EpochMs)>,
}

impl Ends {
    /// `oldest` is the first segment that still exists.
    pub(crate) fn new(format: Format, oldest: SegmentSeq) -> Self {
        Self { format, oldest, upto: Lsn(u64::MAX), known: HashMap::new() }
    }

    /// Tracks only messages before `upto`.
    pub(crate) fn before(self, upto: Lsn) -> Self {
        Self { upto, ..self }
    }

    /// Collects the completions of the next older segment without classifying its messages.
    pub(crate) fn learn(&mut self, contents: &Contents) {
        let ended = contents.ended.iter().copied();
        let counts = |lsn: Lsn| lsn < self.upto && self.format.place(lsn).0 >= self.oldest;
        self.known.extend(ended.filter(|(lsn, _)| counts(*lsn)));
    }

    /// Splits the messages of the next older segment into pending and completed ones.
    pub(crate) fn tell<'a>(&mut self, seq: SegmentSeq, contents: &'a Contents) -> Told<'a> {
        self.learn(contents);
        let mut told = Told::default();
        if self.known.is_empty() {
            // Fast path, typical when messages have long delays.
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

    /// Whether the segment that contained `lsn` has been reclaimed.
    pub(crate) fn is_gone(&self, lsn: Lsn) -> bool {
        self.format.place(lsn).0 < self.oldest
    }
}
