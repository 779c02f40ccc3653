//! Owns a benchmark's temporary directory and child processes, and removes them on every exit path.
//! Also checks the file system and evicts files from the page cache.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, bail};
use parking_lot::Mutex;
use rustix::fs::{Advice, fadvise};

use crate::config::units::Bytes;
use crate::disk::Disk;
use crate::disk::filesystem_type::FilesystemType;

/// The temporary directory and the child processes of a benchmark.
#[derive(Debug)]
pub(super) struct BenchResources {
    root: PathBuf,
    /// Whether the directory is on an in-memory file system.
    pub(super) in_memory: bool,
    /// Children by process id. `None` after cleanup, when no more may be started.
    children: Mutex<Option<BTreeMap<u32, Child>>>,
}

impl BenchResources {
    /// Creates a subdirectory of `dir`, which must have `required` bytes free. Nothing else in
    /// `dir` is modified.
    pub(super) fn new(dir: &Path, required: u64) -> anyhow::Result<Self> {
        let dir_name = dir.display();
        let kind =
            FilesystemType::of(dir).with_context(|| format!("cannot use --data-dir {dir_name}"))?;
        if dir.join("FORMAT").exists() {
            bail!(
                "--data-dir {dir_name} is a proxy's data directory; use another directory on that \
                 disk"
            );
        }
        let free = Disk::default().free(dir)?;
        if free < required {
            let [free, required] =
                [free, required].map(|bytes| Bytes(bytes.next_multiple_of(1 << 20)));
            bail!(
                "--data-dir {dir_name} has {free} free, but may need {required}; use another disk"
            );
        }
        let root = dir.join(format!("rocketmq-timer-proxy-bench-{}", std::process::id()));
        fs::create_dir(&root).with_context(|| format!("cannot create {}", root.display()))?;
        // Paths must be valid regardless of a child's working directory.
        let root = root.canonicalize()?;
        let in_memory = kind == FilesystemType::Memory;
        Ok(Self { root, in_memory, children: Mutex::new(Some(BTreeMap::new())) })
    }

    /// Creates an empty subdirectory, replacing any existing one with this name.
    pub(super) fn fresh_dir(&self, name: &str) -> anyhow::Result<PathBuf> {
        let dir = self.dir(name);
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(dir)
    }

    pub(super) fn dir(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Spawns a child that is killed on cleanup. Returns its process id and its stdout.
    pub(super) fn spawn(
        &self,
        command: &mut Command,
    ) -> anyhow::Result<(u32, Option<std::process::ChildStdout>)> {
        let mut children = self.children.lock();
        let children = children.as_mut().context("interrupted")?;
        let mut child = command.spawn().with_context(|| {
            format!("cannot start {}", Path::new(command.get_program()).display())
        })?;
        let (id, stdout) = (child.id(), child.stdout.take());
        children.insert(id, child);
        Ok((id, stdout))
    }

    /// Sends SIGKILL and waits for the child to exit.
    pub(super) fn kill(&self, id: u32) {
        let mut children = self.children.lock();
        if let Some(mut child) = children.as_mut().and_then(|children| children.remove(&id)) {
            kill_and_wait(&mut child);
        }
    }

    /// Kills all children, prevents new ones and removes the directory.
    pub(super) fn clean_up(&self) {
        let children = self.children.lock().take();
        children.into_iter().flatten().for_each(|(_, mut child)| kill_and_wait(&mut child));
        if self.root.exists()
            && let Err(error) = fs::remove_dir_all(&self.root)
        {
            note!("cannot remove {}: {error}", self.root.display());
        }
    }
}

impl Drop for BenchResources {
    fn drop(&mut self) {
        self.clean_up();
    }
}

fn kill_and_wait(child: &mut Child) {
    // The child may already have exited.
    drop(child.kill().and_then(|()| child.wait()));
}

/// Syncs all files under `dir` and evicts them from the page cache, so that reads hit the disk.
pub(super) fn evict_page_cache(dir: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            evict_page_cache(&path)?;
        } else {
            let file = File::open(&path)?;
            file.sync_all()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}
