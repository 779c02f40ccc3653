//! What the next checkpoint will say of the slot files.

use std::collections::BTreeMap;

use super::checkpoint::FileState;
use super::sealed_slot::Closed;
use crate::store::message::Lsn;

/// Changes that happen all at once. Dropping them undoes everything.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) states: BTreeMap<u32, FileState>,
    pub(super) closed: Vec<(u32, Closed)>,
    pub(super) next_number: u32,
    pub(super) created: bool,
    pub(super) kept: Vec<Lsn>,
    /// Of messages before this only those kept are the timerlog's.
    pub(super) moved: Lsn,
    /// Bytes appended to slot files.
    pub(super) bytes: u64,
    /// Messages that a checkpoint has counted and that cannot be read.
    pub(super) lost: u64,
}

impl Changes {
    /// The files that were appended to.
    pub(super) fn touched(&self) -> Vec<u32> {
        self.states.keys().copied().collect()
    }

    pub(super) fn set(&mut self, state: FileState) {
        self.states.insert(state.number, state);
    }
}
