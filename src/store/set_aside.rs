//! Slot files that are set aside, because their completions are unknown.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;

use super::far::completion_file_path;
use super::handle::Store;
use super::loss::{Loss, LossKind};
use super::query::LookupError;
use crate::clock::EpochMs;

/// A slot file that is set aside. Its `Display` output gives the cause and the remedies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SetAsideSlot {
    messages: u64,
    due_ms: Range<EpochMs>,
    completions: PathBuf,
    release_marker: PathBuf,
}

impl fmt::Display for SetAsideSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "up to {} messages due from {} are set aside, because it is unknown which of them were \
             cancelled: restore {} and restart. To deliver all of them, create {} and restart",
            self.messages,
            crate::config::times::stamp(self.due_ms.start),
            self.completions.display(),
            self.release_marker.display(),
        )
    }
}

impl Store {
    pub(crate) fn set_aside_slots(&self) -> Vec<SetAsideSlot> {
        let Ok(checkpoint) = self.shared.finder.key_index.latest() else { return Vec::new() };
        let dir = &self.shared.finder.files().dir;
        let slots = checkpoint.set_aside.iter().map(|state| SetAsideSlot {
            messages: state.messages,
            due_ms: state.slot.start_ms..state.slot.end_ms(),
            completions: completion_file_path(dir, state),
            release_marker: dir.release_marker_path(state.number),
        });
        slots.collect()
    }

    /// Fails until the recovery has ended.
    pub(super) fn set_aside_losses(&self) -> Result<Vec<Loss>, LookupError> {
        self.shared.finder.key_index.latest()?;
        let loss = |slot: SetAsideSlot| Loss {
            kind: LossKind::SetAside,
            text: slot.to_string(),
            due_ms: slot.due_ms,
        };
        Ok(self.set_aside_slots().into_iter().map(loss).collect())
    }

    /// Fails if a search of these due times would miss messages that are set aside. That is unknown
    /// until the recovery has ended.
    pub(crate) fn check_none_set_aside(&self, due_ms: &Range<EpochMs>) -> Result<(), LookupError> {
        let loss = self.set_aside_losses()?.into_iter().find(|loss| loss.overlaps(due_ms));
        loss.map_or(Ok(()), |loss| Err(LookupError::Io(loss.text)))
    }
}
