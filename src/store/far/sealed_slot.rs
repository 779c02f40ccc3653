//! In-memory state of a sealed slot file, which accepts no more appends.

use std::io;

use super::bitset::BitSet;
use super::completed_set::CompletedSet;
use super::index_entry::{OrdinalEntries, SlotEntry};
use super::slot_index::{CHUNK_ENTRIES, SlotIndex};
use crate::store::message::{Home, Lsn, Place};

/// The index of a sealed file, and which of its entries are completed or loaded.
#[derive(Debug)]
pub(super) struct SealedSlot {
    pub(super) index: SlotIndex,
    pub(super) completed: CompletedSet,
    /// Entries that are in memory and must not be loaded again.
    loaded: BitSet,
    /// Whether the completed set has changed since it was written.
    pub(super) dirty: bool,
    /// Whether completions were lost because the index changed or the file is missing. If so,
    /// nothing more is loaded or written, and the next start treats the completed set as outdated.
    pub(super) has_lost_completions: bool,
}

// === impl SealedSlot ===

impl SealedSlot {
    /// Creates the state of a newly sealed file from its completions and unconfirmed withdrawals,
    /// both sorted.
    pub(super) fn new(
        index: SlotIndex,
        (completions, withdrawn): (Vec<Place>, Vec<Place>),
    ) -> io::Result<Self> {
        let completed = CompletedSet::new(index.entries);
        let mut sealed = Self { dirty: true, ..Self::from_disk(index, completed) };
        sealed.mark_completed(&completions)?;
        let mut ordinals = Vec::with_capacity(withdrawn.len());
        sealed.index.ordinals(&withdrawn, &mut |ordinal| ordinals.push(ordinal))?;
        sealed.mark_loaded(ordinals);
        Ok(sealed)
    }

    /// Creates the state of a file read from disk, with no entries loaded.
    pub(super) fn from_disk(index: SlotIndex, completed: CompletedSet) -> Self {
        let loaded = BitSet::new(index.entries);
        Self { loaded, index, completed, dirty: false, has_lost_completions: false }
    }

    /// Carries over the state of the same file, sealed in memory while the disk was full.
    pub(super) fn merge_state(&mut self, previous: &Self) {
        if self.index.entries == previous.index.entries && !previous.has_lost_completions {
            self.completed.bits.union_with(&previous.completed.bits);
            self.loaded.union_with(&previous.loaded);
        } else if previous.has_completions() {
            self.has_lost_completions = true;
            self.loaded = BitSet::full(self.index.entries);
        }
    }

    fn has_completions(&self) -> bool {
        self.has_lost_completions || self.completed.count() > 0
    }

    /// Installs a rebuilt index. Returns `false` if its entry count differs.
    pub(super) fn replace_index(&mut self, index: SlotIndex) -> bool {
        let same = self.index.entries == index.entries;
        if !same {
            // The old ordinals now refer to different messages.
            self.has_lost_completions = self.has_completions();
            self.completed = CompletedSet::new(index.entries);
            self.loaded = match self.has_lost_completions || self.loaded.count() > 0 {
                true => BitSet::full(index.entries),
                false => BitSet::new(index.entries),
            };
        }
        (self.index, self.dirty) = (index, true);
        same
    }

    /// Returns the chunk's entries that are neither completed nor loaded, with their ordinals.
    pub(super) fn unloaded(&self, chunk: u64, entries: Vec<SlotEntry>) -> OrdinalEntries {
        let is_unloaded =
            |ordinal| !self.completed.contains(ordinal) && !self.loaded.contains(ordinal);
        (chunk * CHUNK_ENTRIES..)
            .zip(entries)
            .filter(|(ordinal, _)| is_unloaded(*ordinal))
            .collect()
    }

    /// Counts the entries that are neither completed nor loaded.
    pub(super) fn count_unloaded(&self) -> u64 {
        self.index.entries.saturating_sub(self.loaded.union_count(&self.completed.bits))
    }

    /// Returns the location of each message's record.
    pub(super) fn locations(&self, number: u32) -> io::Result<Vec<(Lsn, Home)>> {
        let mut locations = Vec::new();
        for chunk in 0..self.index.chunks() {
            let entries = self.index.chunk(chunk)?.unwrap_or_default();
            locations.extend(
                entries.iter().map(|entry| (entry.lsn, Home::slot(number, entry.offset_units))),
            );
        }
        Ok(locations)
    }

    /// Returns the ordinal of a message if it is in this file.
    pub(super) fn ordinal(&self, key: Place) -> io::Result<Option<u64>> {
        let mut found = None;
        self.index.ordinals(&[key], &mut |ordinal| found = Some(ordinal))?;
        Ok(found)
    }

    /// Marks messages as completed. `keys` must be sorted.
    pub(super) fn mark_completed(&mut self, keys: &[Place]) -> io::Result<()> {
        // A missing file may be restored later. Its completed set would then lack these
        // completions.
        self.has_lost_completions |= self.index.is_file_missing && !keys.is_empty();
        let Self { index, completed, dirty, .. } = self;
        index.ordinals(keys, &mut |ordinal| *dirty |= completed.mark(ordinal))
    }

    pub(super) fn is_loaded(&self, ordinal: u64) -> bool {
        self.loaded.contains(ordinal)
    }

    pub(super) fn mark_loaded(&mut self, ordinals: impl IntoIterator<Item = u64>) {
        for ordinal in ordinals {
            self.loaded.set(ordinal);
        }
    }

    /// Marks messages as no longer in memory. `keys` must be sorted. Returns `false` and changes
    /// nothing unless all of them are in this file.
    pub(super) fn mark_unloaded(&mut self, keys: &[Place]) -> bool {
        let mut ordinals = Vec::with_capacity(keys.len());
        let read = self.index.ordinals(keys, &mut |ordinal| ordinals.push(ordinal));
        let found = read.is_ok() && ordinals.len() == keys.len();
        if found {
            for ordinal in ordinals {
                self.loaded.clear(ordinal);
            }
        }
        found
    }
}
