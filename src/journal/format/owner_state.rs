//! `journal/owned/*.json`: one file for each queue that has messages of this directory.
//!
//! The file is written before the first message is appended. It is removed once the directory has
//! none of the queue's messages. While it exists, they are delivered only with a lease.
//!
//! Each process must save the file before it gets a lease. `journal/owned.reserve` reserves space,
//! so that this also works on a full disk.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::header::EntryHeader;
use crate::api::is_default;
use crate::disk::Disk;
use crate::disk::space_reserve::SpaceReserve;
use crate::disk::state_file::{self, Policy, StateFile};
use crate::journal::broker::view::LastEntry;
use crate::journal::host::threads::{OPTIONAL_SAVES, REQUIRED_SAVES};

/// The last entry is by one of the latest processes, unless none of them reached the broker.
const MAX_PROCESSES: usize = 64;
/// Enough for about 30 saves, even if another program takes all the space that they release.
const RESERVE_BYTES: u64 = 8 << 20;
/// More than a file with [`MAX_PROCESSES`] needs.
const FILE_BYTES: u64 = 32 << 10;

/// Whether a save may use the reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The worker cannot continue without it.
    Required,
    /// After a failure, a restart merely reads more entries.
    Optional,
}

/// Writes the files of all queues. Clones share the reserve.
#[derive(Clone)]
pub(crate) struct OwnerFiles {
    disk: Disk,
    dir: PathBuf,
    /// Locked during a required save, so that replenishing the reserve cannot take the freed space.
    reserve: Arc<Mutex<SpaceReserve>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OwnerState {
    /// The `--name` of this directory's proxy.
    pub(crate) proxy: String,
    /// The name in the queue's topic.
    pub(crate) journal: String,
    pub(crate) broker: String,
    /// The processes that may have written to the queue, oldest first.
    pub(crate) processes: Vec<ProcessRecord>,
    /// The store has the effects of all entries up to this one.
    pub(crate) last: LastEntry,
    /// Whether the store has all messages that were in the queue when it was claimed.
    pub(crate) is_loaded: bool,
    /// The load was interrupted, and its copies were set aside because the broker is lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_given_up_copies: bool,
    /// Messages with lower ids stayed in the store from an earlier claim. They are journaled,
    /// regardless of the position of their current records.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) journaled_before: u64,
    /// The queue differs from the store and must be written again.
    pub(crate) needs_reset: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProcessRecord {
    pub(crate) id: u64,
    /// Where the log ended when the next process started.
    pub(crate) log_end: Option<u64>,
    /// See [`lock_identity`].
    pub(crate) lock: Option<String>,
}

impl ProcessRecord {
    /// Two processes with the same lock cannot run at the same time.
    pub(crate) fn has_same_lock(&self, other: &Self) -> bool {
        self.lock.is_some() && self.lock == other.lock
    }
}

impl OwnerState {
    pub(crate) fn read_all(data_dir: &Path) -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for path in state_file::list(&dir_of(data_dir))? {
            // Nothing is written, so no fault injection hook is needed.
            all.extend(StateFile::<Self>::new(Disk::default(), path, Policy::Required).load()?);
        }
        Ok(all)
    }

    pub(crate) fn owner(&self) -> u64 {
        self.last.header.owner
    }

    /// The writer of an entry, if that was a process on this directory. An older copy of the
    /// directory knows the process too, but its log ends before the entry's records.
    pub(crate) fn writer_of(&self, header: &EntryHeader) -> Option<&ProcessRecord> {
        self.processes.iter().find(|process| {
            (header.owner, header.process) == (self.owner(), process.id)
                && process.log_end.is_none_or(|end| header.coverage.end <= end)
        })
    }

    /// No record from this position on has been sent to the queue.
    pub(crate) fn log_limit(&self) -> u64 {
        self.processes.last().and_then(|process| process.log_end).unwrap_or(u64::MAX)
    }

    /// The process may append once this is saved.
    pub(crate) fn add_process(&mut self, process: &ProcessRecord) {
        if self.processes.iter().all(|known| known.id != process.id) {
            self.processes.drain(..self.processes.len().saturating_sub(MAX_PROCESSES - 1));
            self.processes.push(process.clone());
        }
    }
}

impl OwnerFiles {
    pub(crate) fn new(disk: Disk, data_dir: &Path) -> Self {
        let dir = dir_of(data_dir);
        let reserve = SpaceReserve::new(disk.clone(), dir.with_extension("reserve"), RESERVE_BYTES);
        Self { disk, dir, reserve: Arc::new(Mutex::new(reserve)) }
    }

    pub(crate) async fn save(&self, state: OwnerState, urgency: Urgency) -> io::Result<()> {
        let file = self.file(&state);
        let reserve = Arc::clone(&self.reserve);
        let threads = match urgency {
            Urgency::Required => &REQUIRED_SAVES,
            Urgency::Optional => &OPTIONAL_SAVES,
        };
        let save = move || {
            let write = || file.save_blocking(&state);
            match urgency {
                Urgency::Required => reserve.lock().write_with(FILE_BYTES, write)?,
                Urgency::Optional => write()?,
            }
            if let Err(err) = reserve.lock().replenish() {
                tracing::debug!(%err, "cannot reserve disk space for journal/owned");
            }
            Ok(())
        };
        threads.run(save).await?
    }

    pub(crate) async fn remove(&self, state: &OwnerState) -> io::Result<()> {
        self.file(state).remove().await
    }

    fn file(&self, state: &OwnerState) -> StateFile<OwnerState> {
        let path = self.dir.join(format!("{}.json", file_stem(&state.journal, &state.broker)));
        StateFile::new(self.disk.clone(), path, Policy::Required)
    }
}

/// Names the files of a queue. A broker's name may contain any character, so it is hashed.
pub(crate) fn file_stem(journal: &str, broker: &str) -> String {
    format!("{journal}-{:016x}", xxh3_64(broker.as_bytes()))
}

pub(crate) fn dir_of(data_dir: &Path) -> PathBuf {
    data_dir.join("journal/owned")
}

/// Identifies the directory's LOCK file until the machine restarts. A process that had the same one
/// has ended, so its lease need not expire first.
pub(crate) fn lock_identity(data_dir: &Path) -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let lock = std::fs::metadata(data_dir.join("LOCK")).ok()?;
    Some(format!("{}:{}:{}", boot.trim(), lock.dev(), lock.ino()))
}
