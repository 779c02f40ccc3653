//! Measures how many bytes of a slot file belong to completed messages.
//!
//! The number of completed messages is a poor estimate if sizes differ. The block tables have the
//! exact sizes. They are read only when new completions may justify a compaction.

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
    result: CompletedBytes,
}

impl Measurement {
    pub(super) fn new(file: u32, completed: Vec<Place>) -> Self {
        let completions = completed.len() as u64;
        let result = CompletedBytes { len: HEADER_LEN, completions, ..CompletedBytes::default() };
        Self { file, completed, result }
    }

    /// Returns the result after the last step.
    pub(super) fn step(&mut self, file: &SlotFile, state: &FileState) -> Option<CompletedBytes> {
        let CompletedBytes { len, bytes, largest, .. } = &mut self.result;
        // A rewrite reports any corruption.
        for header in file.blocks(*len..*len + STEP_BYTES, state.len) {
            for entry in &header.entries {
                match self.completed.binary_search(&entry.key()) {
                    Ok(_) => *bytes += u64::from(entry.len),
                    Err(_) => *largest = u64::from(entry.len).max(*largest),
                }
            }
            *len = header.end;
        }
        (*len >= state.len).then_some(self.result)
    }
}
