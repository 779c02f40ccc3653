//! Uncommitted changes to the slot files.

use std::collections::BTreeMap;

use super::checkpoint::FileState;
use super::sealed_slot::SealedSlot;
use crate::store::cancel_record::CancelRecord;
use crate::store::message::Lsn;

/// Changes that the next checkpoint commits atomically. Dropping the value discards them.
#[derive(Debug, Default)]
pub(super) struct CheckpointDelta {
    pub(super) states: BTreeMap<u32, FileState>,
    pub(super) sealed: Vec<(u32, SealedSlot)>,
    pub(super) next_number: u32,
    pub(super) created: bool,
    /// A compacted file to drop.
    pub(super) replaced: Option<u32>,
    pub(super) retained: Vec<Lsn>,
    /// Records to append to the cancel files.
    pub(super) cancels: Vec<CancelRecord>,
    /// Messages before this LSN are in slot files, except the retained ones.
    pub(super) compacted_before: Lsn,
    /// Bytes appended to slot files.
    pub(super) bytes: u64,
    /// The number of checkpointed messages found unreadable.
    pub(super) lost: u64,
}

impl CheckpointDelta {
    /// Returns the numbers of the modified files.
    pub(super) fn modified_files(&self) -> Vec<u32> {
        self.states.keys().copied().collect()
    }

    pub(super) fn set(&mut self, state: FileState) {
        self.states.insert(state.number, state);
    }
}
