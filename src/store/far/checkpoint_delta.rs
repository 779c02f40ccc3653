//! Uncommitted changes to the slot files.

use std::collections::BTreeMap;

use super::checkpoint::FileState;
use super::sealed_slot::Closed;
use crate::store::message::Lsn;

/// Changes that the next checkpoint commits atomically. Dropping the value discards them.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) states: BTreeMap<u32, FileState>,
    pub(super) closed: Vec<(u32, Closed)>,
    pub(super) next_number: u32,
    pub(super) created: bool,
    pub(super) kept: Vec<Lsn>,
    /// Messages before this LSN are in slot files, except the retained ones.
    pub(super) moved: Lsn,
    /// Bytes appended to slot files.
    pub(super) bytes: u64,
    /// The number of checkpointed messages found unreadable.
    pub(super) lost: u64,
}

impl Changes {
    /// Returns the numbers of the modified files.
    pub(super) fn touched(&self) -> Vec<u32> {
        self.states.keys().copied().collect()
    }

    pub(super) fn set(&mut self, state: FileState) {
        self.states.insert(state.number, state);
    }
}
