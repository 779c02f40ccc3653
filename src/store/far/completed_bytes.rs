//! Measures how many bytes of a slot file belong to completed messages.
//!
//! The number of completed messages is a poor estimate if sizes differ. The block tables have the
//! exact sizes. They also show which of the listed completions have no record in the file.

use fixedbitset::FixedBitSet;

use super::checkpoint::FileState;
use super::slot_file::{HEADER_LEN, SlotFile};
use crate::store::message::Place;

/// Each step reads the tables of this much of the file.
const STEP_BYTES: u64 = 32 << 20;

/// The result for the first `len` bytes of a file.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CompletedBytes {
    len: u64,
    /// How many completions the file had.
    completions: u64,
    pub(super) bytes: u64,
    /// The size of the largest record that was not counted as completed.
    largest: u64,
}

impl CompletedBytes {
    /// An upper bound of the completed bytes, given the current number of completions.
    pub(super) fn upper_bound(&self, state: &FileState, completions: u64) -> u64 {
        match completions.saturating_sub(self.completions) {
            0 => self.bytes,
            new => {
                let appended = state.len.saturating_sub(self.len);
                self.bytes.saturating_add(new.saturating_mul(self.largest)).saturating_add(appended)
            }
        }
    }
}

/// A measurement in progress.
pub(super) struct Measurement {
    pub(super) file: u32,
    /// Sorted.
    completed: Vec<Place>,
    /// The indexes in `completed` of those whose record has been seen.
    found: FixedBitSet,
    /// How many entries have been seen.
    entries: u64,
    is_intact: bool,
    result: CompletedBytes,
}

impl Measurement {
    pub(super) fn new(file: u32, completed: Vec<Place>) -> Self {
        let completions = completed.len() as u64;
        let result = CompletedBytes { len: HEADER_LEN, completions, ..CompletedBytes::default() };
        let found = FixedBitSet::with_capacity(completed.len());
        Self { file, completed, found, entries: 0, is_intact: true, result }
    }

    /// Returns whether this was the last step.
    pub(super) fn step(&mut self, file: &SlotFile, state: &FileState) -> bool {
        let CompletedBytes { len, bytes, largest, .. } = &mut self.result;
        // A rewrite reports any corruption.
        for header in file.blocks(*len..*len + STEP_BYTES, state.len) {
            for entry in &header.entries {
                match self.completed.binary_search(&entry.key()) {
                    Ok(index) => {
                        *bytes += u64::from(entry.len);
                        self.found.insert(index);
                    }
                    Err(_) => *largest = u64::from(entry.len).max(*largest),
                }
            }
            self.entries += header.entries.len() as u64;
            self.is_intact &= header.corruptions.is_empty();
            *len = header.end;
        }
        *len >= state.len
    }

    /// Also returns the completions that certainly have no record in the file, sorted. The result
    /// does not count those.
    pub(super) fn finish(self, state: &FileState) -> (CompletedBytes, Vec<Place>) {
        // An unreadable entry may be that of a cancelled message, which needs its completion.
        if !self.is_intact || self.entries != state.messages {
            return (self.result, Vec::new());
        }
        let absent: Vec<Place> = self.found.zeroes().map(|index| self.completed[index]).collect();
        let completions = self.result.completions - absent.len() as u64;
        (CompletedBytes { completions, ..self.result }, absent)
    }
}
