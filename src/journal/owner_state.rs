//! `journal/owned/*.json`: one file for each queue that has messages of this directory.
//!
//! The file is written before the first message is appended. It is removed once the directory has
//! none of the queue's messages. While it exists, they are delivered only with a lease.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::header::EntryHeader;
use super::view::LastEntry;
use crate::disk::Disk;
use crate::disk::state_file::{self, Policy, StateFile};

/// The last entry is by one of the latest processes, unless none of them reached the broker.
const MAX_PROCESSES: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct OwnerState {
    /// The `--name` of this directory's proxy.
    pub(super) proxy: String,
    /// The name in the queue's topic.
    pub(super) journal: String,
    pub(super) broker: String,
    /// The processes that may have written to the queue, oldest first.
    pub(super) processes: Vec<ProcessRecord>,
    /// The store has the effects of all entries up to this one.
    pub(super) last: LastEntry,
    /// Whether the store has all messages that were in the queue when it was claimed.
    pub(super) is_loaded: bool,
    /// The queue differs from the store and must be written again.
    pub(super) needs_reset: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ProcessRecord {
    pub(super) id: u64,
    /// Where the log ended when the next process started.
    pub(super) log_end: Option<u64>,
    /// See [`lock_identity`].
    pub(super) lock: Option<String>,
}

impl OwnerState {
    pub(super) fn read_all(data_dir: &Path) -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for path in state_file::list(&dir_of(data_dir))? {
            // Nothing is written, so no fault injection hook is needed.
            all.extend(StateFile::<Self>::new(Disk::default(), path, Policy::Required).load()?);
        }
        Ok(all)
    }

    pub(super) async fn save(self, disk: &Disk, data_dir: &Path) -> io::Result<()> {
        self.file(disk, data_dir).save(self).await
    }

    pub(super) async fn remove(&self, disk: &Disk, data_dir: &Path) -> io::Result<()> {
        self.file(disk, data_dir).remove().await
    }

    /// A broker's name may contain any character, so the file name has its hash.
    fn file(&self, disk: &Disk, data_dir: &Path) -> StateFile<Self> {
        let broker = xxh3_64(self.broker.as_bytes());
        let path = dir_of(data_dir).join(format!("{}-{broker:016x}.json", self.journal));
        StateFile::new(disk.clone(), path, Policy::Required)
    }

    pub(super) fn owner(&self) -> u64 {
        self.last.header.owner
    }

    /// The writer of an entry, if that was a process on this directory. An older copy of the
    /// directory knows the process too, but its log ends before the entry's records.
    pub(super) fn writer_of(&self, header: &EntryHeader) -> Option<&ProcessRecord> {
        self.processes.iter().find(|process| {
            (header.owner, header.process) == (self.owner(), process.id)
                && process.log_end.is_none_or(|end| header.coverage.end <= end)
        })
    }

    /// No record from this position on has been sent to the queue.
    pub(super) fn log_limit(&self) -> u64 {
        self.processes.last().and_then(|process| process.log_end).unwrap_or(u64::MAX)
    }

    /// The process may append once this is saved.
    pub(super) fn add_process(&mut self, process: &ProcessRecord) {
        if self.processes.iter().all(|known| known.id != process.id) {
            self.processes.drain(..self.processes.len().saturating_sub(MAX_PROCESSES - 1));
            self.processes.push(process.clone());
        }
    }
}

pub(super) fn dir_of(data_dir: &Path) -> PathBuf {
    data_dir.join("journal/owned")
}

/// Identifies the directory's LOCK file until the machine restarts. A process that had the same one
/// has ended, so its lease need not expire first.
pub(super) fn lock_identity(data_dir: &Path) -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let lock = std::fs::metadata(data_dir.join("LOCK")).ok()?;
    Some(format!("{}:{}:{}", boot.trim(), lock.dev(), lock.ino()))
}
