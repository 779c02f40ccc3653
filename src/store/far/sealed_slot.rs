//! In-memory state of a sealed slot file, which accepts no more appends.

use std::io;

use super::bitset::Bits;
use super::completed_set::Done;
use super::index_entry::{Entry, Numbered};
use super::slot_index::{CHUNK, Sorted};
use crate::store::message::{Home, Lsn, Place};

/// The index of a sealed file, and which of its entries are completed or loaded.
#[derive(Debug)]
pub(super) struct Closed {
    pub(super) sorted: Sorted,
    pub(super) done: Done,
    /// Entries that are in memory and must not be loaded again.
    out: Bits,
    /// Whether the completed set has changed since it was written.
    pub(super) dirty: bool,
}

// === impl SealedSlot ===

impl Closed {
    /// Creates the state of a newly sealed file from its completions and unconfirmed withdrawals,
    /// both sorted.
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

    /// Creates the state of a file read from disk, with no entries loaded.
    pub(super) fn reopened(sorted: Sorted, done: Done) -> Self {
        Self { out: Bits::none_of(sorted.entries), sorted, done, dirty: false }
    }

    /// Carries over the state of the same file, sealed in memory while the disk was full.
    pub(super) fn take_over(&mut self, known: &Self) {
        if self.sorted.entries == known.sorted.entries {
            self.done.join(&known.done);
            self.out.join(&known.out);
        }
    }

    /// Installs a rebuilt index. Returns `false` if its entry count differs.
    pub(super) fn reindexed(&mut self, sorted: Sorted) -> bool {
        let same = self.sorted.entries == sorted.entries;
        if !same {
            // The old ordinals now refer to different messages.
            self.done = Done::none_of(sorted.entries);
            self.out = match self.out.count() {
                0 => Bits::none_of(sorted.entries),
                _ => Bits::all_of(sorted.entries),
            };
        }
        (self.sorted, self.dirty) = (sorted, true);
        same
    }

    /// Returns the chunk's entries that are neither completed nor loaded, with their ordinals.
    pub(super) fn waiting(&self, chunk: u64, entries: Vec<Entry>) -> Numbered {
        let waits = |ordinal| !self.done.contains(ordinal) && !self.out.contains(ordinal);
        (chunk * CHUNK..).zip(entries).filter(|(ordinal, _)| waits(*ordinal)).collect()
    }

    /// Counts the entries that are neither completed nor loaded.
    pub(super) fn count_waiting(&self) -> u64 {
        self.sorted.entries.saturating_sub(self.out.count_with(self.done.bits()))
    }

    /// Returns the location of each message's record.
    pub(super) fn places(&self, number: u32) -> io::Result<Vec<(Lsn, Home)>> {
        let mut places = Vec::new();
        for chunk in 0..self.sorted.chunks() {
            let entries = self.sorted.chunk(chunk)?.unwrap_or_default();
            places.extend(entries.iter().map(|entry| (entry.lsn, Home::slot(number, entry.at))));
        }
        Ok(places)
    }

    /// Returns the ordinal of a message if it is in this file.
    pub(super) fn ordinal(&self, place: Place) -> io::Result<Option<u64>> {
        let mut found = None;
        self.sorted.ordinals(&[place], &mut |ordinal| found = Some(ordinal))?;
        Ok(found)
    }

    /// Marks messages as completed. `keys` must be sorted.
    pub(super) fn mark(&mut self, places: &[Place]) -> io::Result<()> {
        let Self { sorted, done, dirty, .. } = self;
        sorted.ordinals(places, &mut |ordinal| *dirty |= done.mark(ordinal))
    }

    pub(super) fn is_out(&self, ordinal: u64) -> bool {
        self.out.contains(ordinal)
    }

    pub(super) fn take_out(&mut self, ordinals: impl IntoIterator<Item = u64>) {
        for ordinal in ordinals {
            self.out.set(ordinal);
        }
    }

    /// Marks messages as no longer in memory. `keys` must be sorted. Returns `false` and changes
    /// nothing unless all of them are in this file.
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
