//! Determines which messages of a segment are pending: those without a completion record.
//!
//! Segments must be visited from newest to oldest, so that a completion is seen before its message.

use std::collections::HashMap;

use super::segment::SegmentSeq;
use super::segment_index::{SegmentContents, SegmentEntry};
use crate::clock::EpochMs;
use crate::store::directory::lock_and_format::Format;
use crate::store::message::Lsn;

/// Tracks completions whose message has not been visited yet.
#[derive(Debug)]
pub(crate) struct CompletionTracker {
    format: Format,
    /// Older segments have been reclaimed; the far levels track completions of their messages.
    oldest: SegmentSeq,
    /// Messages at or after this LSN are ignored.
    upto: Lsn,
    /// Maps a message's LSN to the due time in its completion record.
    unmatched: HashMap<Lsn, EpochMs>,
}

/// The messages of a segment, split by state.
#[derive(Debug, Default)]
pub(crate) struct SegmentMessages<'a> {
    pub(crate) pending: Vec<&'a SegmentEntry>,
    /// Each with the due time in its completion record.
    pub(crate) completed: Vec<(&'a SegmentEntry, EpochMs)>,
}

impl CompletionTracker {
    /// `oldest` is the first segment that still exists.
    pub(crate) fn new(format: Format, oldest: SegmentSeq) -> Self {
        Self { format, oldest, upto: Lsn(u64::MAX), unmatched: HashMap::new() }
    }

    /// Tracks only messages before `upto`.
    pub(crate) fn before(self, upto: Lsn) -> Self {
        Self { upto, ..self }
    }

    /// Collects the completions of the next older segment without classifying its messages.
    pub(crate) fn collect(&mut self, contents: &SegmentContents) {
        let completions = contents.completions.iter().copied();
        let is_tracked = |lsn: Lsn| lsn < self.upto && self.format.locate(lsn).0 >= self.oldest;
        self.unmatched.extend(completions.filter(|(lsn, _)| is_tracked(*lsn)));
    }

    /// Splits the messages of the next older segment into pending and completed ones.
    pub(crate) fn classify<'a>(
        &mut self,
        seq: SegmentSeq,
        contents: &'a SegmentContents,
    ) -> SegmentMessages<'a> {
        self.collect(contents);
        let mut messages = SegmentMessages::default();
        if self.unmatched.is_empty() {
            // Fast path, typical when messages have long delays.
            messages.pending = contents.holds.iter().collect();
            return messages;
        }
        for hold in &contents.holds {
            match self.unmatched.remove(&self.format.lsn(seq, u64::from(hold.offset))) {
                Some(due_ms) => messages.completed.push((hold, due_ms)),
                None => messages.pending.push(hold),
            }
        }
        messages
    }

    /// Whether the segment that contained `lsn` has been reclaimed.
    pub(crate) fn is_reclaimed(&self, lsn: Lsn) -> bool {
        self.format.locate(lsn).0 < self.oldest
    }
}
