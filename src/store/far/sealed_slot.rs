//! A slot file that nothing is appended to any more: its index, what of it has ended, and what memory
//! has of it.

use std::io;

use super::bitset::Bits;
use super::completed_set::Done;
use super::index_entry::{Entry, Numbered};
use super::slot_index::{CHUNK, Sorted};
use crate::store::message::{Home, Lsn, Place};

/// See the module.
#[derive(Debug)]
pub(super) struct Closed {
    pub(super) sorted: Sorted,
    pub(super) done: Done,
    /// What is in memory is not taken in again, whoever looks.
    out: Bits,
    /// Whether the completed set has changed since it was written.
    pub(super) dirty: bool,
}

// === impl Closed ===

impl Closed {
    /// Just closed. Some have ended, and some were taken out and may yet end, each in order.
    pub(super) fn new(
        sorted: Sorted,
        (ended, taken): (Vec<Place>, Vec<Place>),
    ) -> io::Result<Self> {
        let done = Done::none_of(sorted.entries);
        let mut closed = Self { dirty: true, ..Self::reopened(sorted, done) };
        closed.mark(&ended)?;
        let mut out = Vec::with_capacity(taken.len());
        closed.sorted.ordinals(&taken, &mut |ordinal| out.push(ordinal))?;
        closed.take_out(out);
        Ok(closed)
    }

    /// As it was written. None of it is in memory.
    pub(super) fn reopened(sorted: Sorted, done: Done) -> Self {
        Self { out: Bits::none_of(sorted.entries), sorted, done, dirty: false }
    }

    /// What was closed in memory, while the disk was full, and is now on disk.
    pub(super) fn take_over(&mut self, known: &Self) {
        if self.sorted.entries == known.sorted.entries {
            self.done.join(&known.done);
            self.out.join(&known.out);
        }
    }

    /// As before, with an index that was made again; false if that has other messages.
    pub(super) fn reindexed(&mut self, sorted: Sorted) -> bool {
        let same = self.sorted.entries == sorted.entries;
        if !same {
            // Their ordinals are others' now.
            self.done = Done::none_of(sorted.entries);
            self.out = match self.out.count() {
                0 => Bits::none_of(sorted.entries),
                _ => Bits::all_of(sorted.entries),
            };
        }
        (self.sorted, self.dirty) = (sorted, true);
        same
    }

    /// Of the entries of a chunk those that neither have ended nor are in memory, with their ordinals.
    pub(super) fn waiting(&self, chunk: u64, entries: Vec<Entry>) -> Numbered {
        let waits = |ordinal| !self.done.contains(ordinal) && !self.out.contains(ordinal);
        (chunk * CHUNK..).zip(entries).filter(|(ordinal, _)| waits(*ordinal)).collect()
    }

    /// How many neither have ended nor are in memory.
    pub(super) fn count_waiting(&self) -> u64 {
        self.sorted.entries.saturating_sub(self.out.count_with(self.done.bits()))
    }

    /// Where each message is.
    pub(super) fn places(&self, number: u32) -> io::Result<Vec<(Lsn, Home)>> {
        let mut places = Vec::new();
        for chunk in 0..self.sorted.chunks() {
            let entries = self.sorted.chunk(chunk)?.unwrap_or_default();
            places.extend(entries.iter().map(|entry| (entry.lsn, Home::slot(number, entry.at))));
        }
        Ok(places)
    }

    /// The ordinal of a message, if it is one of these.
    pub(super) fn ordinal(&self, place: Place) -> io::Result<Option<u64>> {
        let mut found = None;
        self.sorted.ordinals(&[place], &mut |ordinal| found = Some(ordinal))?;
        Ok(found)
    }

    /// These have ended; `places` must be in order.
    pub(super) fn mark(&mut self, places: &[Place]) -> io::Result<()> {
        let Self { sorted, done, dirty, .. } = self;
        sorted.ordinals(places, &mut |ordinal| *dirty |= done.mark(ordinal))
    }

    pub(super) fn is_out(&self, ordinal: u64) -> bool {
        self.out.contains(ordinal)
    }

    /// Memory has these now.
    pub(super) fn take_out(&mut self, ordinals: impl IntoIterator<Item = u64>) {
        for ordinal in ordinals {
            self.out.set(ordinal);
        }
    }

    /// Memory has these no more; false if they are not all here, which changes nothing. `places` must be
    /// in order.
    pub(super) fn put_back(&mut self, places: &[Place]) -> bool {
        let mut ordinals = Vec::with_capacity(places.len());
        let read = self.sorted.ordinals(places, &mut |ordinal| ordinals.push(ordinal));
        let found = read.is_ok() && ordinals.len() == places.len();
        if found {
            for ordinal in ordinals {
                self.out.clear(ordinal);
            }
        }
        found
    }
}
