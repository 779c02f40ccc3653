//! Keeps the open commits in `open-commits.json`, so that they survive a restart.
//!
//! A full disk is a likely reason for a commit to be open, so space for the file is set aside as
//! soon as the proxy sees a delayed transaction.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::pending_retries::OpenCommits;
use super::saved_commit::SavedCommit;
use crate::disk::Disk;
use crate::disk::space_reserve::SpaceReserve;
use crate::disk::state_file::{Policy, StateFile};
use crate::task::spawn_blocking;

/// Enough for two versions of a file with 4,000 commits.
const RESERVE_BYTES: u64 = 8 << 20;
/// The minimum pause between saves. After a slower save, the pause is as long as that save.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// How often a failed save is repeated, and a used reserve is replenished.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Contents {
    commits: Vec<SavedCommit>,
}

#[derive(Clone)]
pub(super) struct CommitFile {
    open: Arc<OpenCommits>,
    /// Locked from taking a snapshot until it is saved, so that snapshots are written in order.
    writer: Arc<Mutex<Writer>>,
}

struct Writer {
    file: StateFile<Contents>,
    reserve: SpaceReserve,
    /// The version of the open commits that is on disk.
    saved_version: u64,
    /// Whether the file may exist. Even a failed save can create it.
    has_file: bool,
    is_closed: bool,
}

impl CommitFile {
    pub(super) fn new(disk: Disk, data_dir: &Path, open: Arc<OpenCommits>) -> Self {
        let writer = Writer {
            file: StateFile::new(
                disk.clone(),
                data_dir.join("open-commits.json"),
                Policy::Required,
            ),
            reserve: SpaceReserve::new(disk, data_dir.join("open-commits.reserve"), RESERVE_BYTES),
            saved_version: 0,
            has_file: false,
            is_closed: false,
        };
        Self { open, writer: Arc::new(Mutex::new(writer)) }
    }

    /// Reads the saved commits. Blocks on I/O.
    pub(super) fn load(&self) -> io::Result<Vec<SavedCommit>> {
        let mut writer = self.writer.lock();
        let contents = writer.file.load()?;
        writer.has_file = contents.is_some();
        Ok(contents.map(|it| it.commits).unwrap_or_default())
    }

    /// Saves the open commits whenever they change. Never returns.
    pub(super) async fn keep_saved(&self) -> anyhow::Result<()> {
        self.open.changed().await;
        let mut is_failing = false;
        loop {
            let started = Instant::now();
            let result = self.save(false).await;
            match &result {
                Err(err) if !is_failing => tracing::error!(
                    %err,
                    "cannot save the open commits; they are still retried, but avoid a restart"
                ),
                Ok(()) if is_failing => tracing::info!("saved the open commits"),
                _ => {}
            }
            is_failing = result.is_err();
            sleep(started.elapsed().max(MIN_PAUSE)).await;
            drop(timeout(RETRY_INTERVAL, self.open.changed()).await);
        }
    }

    /// Saves for the last time, and returns the number of open commits. If that fails, each one is
    /// logged, so that an operator can find its half message.
    pub(super) async fn close(&self) -> usize {
        let result = self.save(true).await;
        let (_, commits) = self.open.snapshot();
        match result {
            Ok(()) if commits.is_empty() => {}
            Ok(()) => tracing::warn!(
                commits = commits.len(),
                "open commits are saved, and complete after the next start on this data directory"
            ),
            Err(err) => {
                tracing::error!(%err, commits = commits.len(), "cannot save the open commits");
                for (broker, msg_id) in self.open.keys() {
                    tracing::error!(
                        broker,
                        msg_id = %msg_id.escape_ascii(),
                        "an open commit may be lost; it now depends on the broker's check-back"
                    );
                }
            }
        }
        commits.len()
    }

    async fn save(&self, is_last: bool) -> io::Result<()> {
        let this = self.clone();
        spawn_blocking(move || {
            let mut writer = this.writer.lock();
            if writer.is_closed {
                return Ok(());
            }
            writer.is_closed = is_last;
            let result = writer.save(&this.open);
            if !is_last && let Err(err) = writer.reserve.replenish() {
                tracing::debug!(%err, "cannot reserve disk space for open commits");
            }
            result
        })
        .await?
    }
}

impl Writer {
    fn save(&mut self, open: &OpenCommits) -> io::Result<()> {
        if open.version() == self.saved_version {
            return Ok(());
        }
        let (version, commits) = open.snapshot();
        self.has_file |= !commits.is_empty();
        if self.has_file {
            let len: usize = commits.iter().map(|commit| commit.saved_len()).sum();
            let commits = commits.into_iter().map(Arc::unwrap_or_clone).collect();
            let contents = Contents { commits };
            self.reserve.write_with(len as u64, || self.file.save_blocking(&contents))?;
        }
        self.saved_version = version;
        Ok(())
    }
}
