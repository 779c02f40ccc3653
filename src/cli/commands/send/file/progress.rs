//! `FILE.progress`: what a run of `send --from` has sent, in case it is killed.
//!
//! The byte at offset N is the state of line N. The run keeps the file locked, so an unlocked one
//! is from a run that has died. It is not synced: after a power failure, more lines are sent twice.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use crate::disk::access;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum LineState {
    Unsent = 0,
    /// It may or may not have been stored.
    Sending = b'?',
    /// Sent, or skipped as intended.
    Done = b'+',
}

pub(super) struct LineStates(Vec<u8>);

impl LineStates {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_done(&self, number: usize) -> bool {
        self.0.get(number) == Some(&(LineState::Done as u8))
    }

    /// The number of the line that was being sent.
    pub(super) fn in_doubt(&self) -> Option<usize> {
        self.0.iter().position(|state| *state == LineState::Sending as u8)
    }
}

pub(super) struct ProgressFile {
    file: File,
    path: PathBuf,
}

impl ProgressFile {
    pub(super) fn create(path: &Path) -> anyhow::Result<Self> {
        let file = File::create_new(path);
        Self::lock(file.with_context(|| format!("cannot create {}", path.display()))?, path)
    }

    /// The file of a run that has died, if there is one.
    pub(super) fn open_abandoned(path: &Path) -> anyhow::Result<Option<Self>> {
        let file = access::if_exists(access::open_to_write(path));
        let file = file.with_context(|| path.display().to_string())?;
        file.map(|file| Self::lock(file, path)).transpose()
    }

    fn lock(file: File, path: &Path) -> anyhow::Result<Self> {
        let name = path.display();
        match file.try_lock() {
            Ok(()) => Ok(Self { file, path: path.to_owned() }),
            Err(TryLockError::WouldBlock) => {
                bail!("another run is sending this file, and has locked {name}")
            }
            Err(TryLockError::Error(err)) => Err(err).context(format!("cannot lock {name}")),
        }
    }

    pub(super) fn set(&self, number: usize, state: LineState) -> anyhow::Result<()> {
        self.file.write_all_at(&[state as u8], number as u64).with_context(|| self.name())
    }

    pub(super) fn read(&self) -> anyhow::Result<LineStates> {
        fs::read(&self.path).map(LineStates).with_context(|| self.name())
    }

    pub(super) fn remove(self) -> anyhow::Result<()> {
        fs::remove_file(&self.path).with_context(|| self.name())
    }

    fn name(&self) -> String {
        self.path.display().to_string()
    }
}
