//! Errors from opening the store, holding a message and reading it back.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::config::units;

/// The store cannot be opened; nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has locked the directory.
    #[error("{} is in use by another process: stop it, or name another --data-dir", .0.display())]
    Locked(PathBuf),
    /// The directory cannot be inspected because a running proxy is writing to it.
    #[error("{} is in use by a running proxy: stop it, or inspect a copy", .0.display())]
    Serving(PathBuf),
    /// The directory does not contain a store.
    #[error("{} is not a data directory: it has no FORMAT file", .0.display())]
    NoStore(PathBuf),
    /// A later release wrote the directory.
    #[error(
        "{} was written by a newer release (format {found}; this release supports {known}): run \
         the newer release",
        .path.display()
    )]
    Newer {
        /// The FORMAT file.
        path: PathBuf,
        /// The format version of the directory.
        found: u64,
        /// The highest version that this release supports.
        known: u64,
    },
    /// The FORMAT file is invalid, or is missing from a directory that has a timerlog.
    #[error(
        "invalid FORMAT file {}: {why}; restore it from any copy of this directory",
        .path.display()
    )]
    Format {
        /// The FORMAT file.
        path: PathBuf,
        /// The reason it is invalid.
        why: String,
    },
    /// Both checkpoints of the far levels are unreadable.
    #[error(
        "{} has no valid checkpoint, so its slot files cannot be used: restore checkpoint.0 or \
         checkpoint.1 from a backup taken after the proxy last ran",
        .0.display()
    )]
    NoCheckpoint(PathBuf),
    /// The checkpoints are older than the slot files.
    #[error(
        "{} contains messages unknown to the checkpoints, which come from an older copy: restore \
         the latest checkpoints, or restore the whole directory from a single backup. Without a \
         journal, that also brings back what was delivered or cancelled after the backup",
        .0.display()
    )]
    OldCheckpoint(PathBuf),
    /// Damage to the timerlog may have destroyed the only record of a cancel or reschedule.
    #[error("cannot trust {}: {cause}", .path.display())]
    HiddenCancels {
        /// The damaged file.
        path: PathBuf,
        /// What may be lost, and the remedies.
        cause: String,
    },
    /// A system call failed.
    #[error("{what} {}", .path.display())]
    Io {
        /// The failed operation, for example "cannot read".
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl OpenError {
    /// Returns a function that adds the operation and path to an I/O error.
    pub(super) fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Self::Io { what, path, source }
    }
}

/// Why a message was not accepted. Only [`HoldError::TooLong`] and [`HoldError::TooLarge`] are
/// caused by the message itself; after the others it can be sent again later.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HoldError {
    /// The hold timed out while recovery was still reading the timerlog.
    #[error("recovering: held messages are being read from disk; retry later")]
    Recovering,
    /// The memory budget of the near level is exhausted.
    #[error("memory full: {pending} of {limit} message entries in use; increase --near-memory")]
    Full {
        /// Number of pending messages in memory.
        pending: u64,
        /// Maximum number of messages in memory.
        limit: u64,
    },
    /// There is no disk space or descriptor for another segment.
    #[error("{0}")]
    NoSpace(String),
    /// Free disk space is below `--min-free`.
    #[error(
        "low disk space: {} MiB free, --min-free is {}{}",
        free >> 20,
        units::Bytes(*min_free),
        if free < min_free { "" } else { ", and resuming needs up to 64 MiB more than that" }
    )]
    LowSpace {
        /// Free space in bytes.
        free: u64,
        /// Required free space in bytes.
        min_free: u64,
    },
    /// The write timed out (after 2 s by default), or was expected to. The message may still be
    /// delivered, unless this error is part of [`super::Outcome::Refused`].
    #[error("the disk is too slow: a write takes over {0} ms")]
    Stalled(u64),
    /// A write or sync failed; nothing is accepted until a restart.
    #[error("the store failed and accepts no messages until the proxy is restarted: {0}")]
    Poisoned(String),
    /// The store is shutting down.
    #[error("shutting down")]
    Closed,
    /// The data directory is bound to a different cluster.
    #[error("{0}")]
    OtherCluster(String),
    /// A field is too long for the record format.
    #[error("the {part} field is {len} bytes long; the limit is {limit}")]
    TooLong {
        /// Name of the field.
        part: &'static str,
        /// Its length in bytes.
        len: usize,
        /// Its maximum length in bytes.
        limit: u16,
    },
    /// The record is too large for a segment.
    #[error("the message needs {len} bytes on disk; a timerlog segment holds at most {limit}")]
    TooLarge {
        /// Size of the record in bytes.
        len: u64,
        /// Maximum size of a record in bytes.
        limit: u64,
    },
}

impl HoldError {
    pub(super) fn stalled(timeout: Duration) -> Self {
        Self::Stalled(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Why a held message cannot be read back. The message stays pending and is never dropped.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    /// The read failed with an I/O error.
    #[error("cannot read {file} at offset {offset}: {why}")]
    Io {
        /// The segment or slot file.
        file: PathBuf,
        /// Offset of the record.
        offset: u64,
        /// The operating system's error message.
        why: String,
    },
    /// The record is corrupt or missing.
    #[error("corrupt record in {file} at offset {offset}: {why}")]
    Damaged {
        /// The segment or slot file.
        file: PathBuf,
        /// Offset of the record.
        offset: u64,
        /// The reason the record is invalid.
        why: &'static str,
    },
}
