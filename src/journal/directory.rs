//! Implements [`JournalFiles`] in the data directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::spawn_blocking;

use super::database::Database;
use super::host::{JournalFiles, Table};
use super::owner_state::{self, OwnerFiles, OwnerState, Urgency};
use crate::acl::ProxyAccount;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::store::Held;
use crate::timers::write_backup;

pub(super) struct JournalDirectory {
    owner_files: OwnerFiles,
    copies_dir: PathBuf,
    set_aside_dir: PathBuf,
    account: Option<Arc<ProxyAccount>>,
    clock: Arc<dyn Clock>,
}

impl JournalDirectory {
    /// Creates the directories, and deletes the copies of an earlier process.
    pub(super) fn prepare(
        disk: &Disk,
        data_dir: &Path,
        account: Option<Arc<ProxyAccount>>,
        clock: Arc<dyn Clock>,
    ) -> io::Result<Self> {
        let dir = data_dir.join("journal");
        let copies_dir = dir.join("copies");
        // It is emptied and not replaced, because a full disk has no room for a new directory.
        std::fs::create_dir_all(&copies_dir)?;
        for entry in std::fs::read_dir(&copies_dir)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => std::fs::remove_dir_all(entry.path())?,
                false => std::fs::remove_file(entry.path())?,
            }
        }
        std::fs::create_dir_all(owner_state::dir_of(data_dir))?;
        disk.sync_dir(&dir)?;
        disk.sync_dir(data_dir)?;
        Ok(Self {
            owner_files: OwnerFiles::new(disk.clone(), data_dir),
            copies_dir,
            set_aside_dir: dir.join("set-aside"),
            account,
            clock,
        })
    }
}

impl JournalFiles for JournalDirectory {
    fn save_state(&self, state: OwnerState, urgency: Urgency) -> BoxFuture<'_, io::Result<()>> {
        self.owner_files.save(state, urgency).boxed()
    }

    fn remove_state<'a>(&'a self, state: &'a OwnerState) -> BoxFuture<'a, io::Result<()>> {
        self.owner_files.remove(state).boxed()
    }

    fn create_table(&self, id: u64) -> BoxFuture<'_, anyhow::Result<Box<dyn Table>>> {
        let dir = self.copies_dir.join(format!("{id:016x}"));
        let clock = Arc::clone(&self.clock);
        Box::pin(async move {
            let database = spawn_blocking(move || Database::create(dir, clock)).await??;
            Ok(Box::new(database) as Box<dyn Table>)
        })
    }

    fn set_aside_dir(&self) -> &Path {
        &self.set_aside_dir
    }

    fn set_aside(&self, file_name: &str, messages: Vec<Held>) -> BoxFuture<'_, anyhow::Result<()>> {
        let path = self.set_aside_dir.join(file_name);
        let account = self.account.clone();
        let messages = messages.into_iter().map(|held| Ok(Some(held)));
        let write = move || write_backup(&path, account.as_deref(), messages);
        Box::pin(async move { Ok(spawn_blocking(write).await??) })
    }

    fn has_set_aside_files(&self) -> BoxFuture<'_, bool> {
        let dir = self.set_aside_dir.clone();
        let check = move || std::fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some());
        // It fails only while the runtime shuts down.
        Box::pin(async move { spawn_blocking(check).await.unwrap_or(false) })
    }
}
