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
use crate::disk::filesystem_type::Kind;

/// The temporary directory and the child processes of a benchmark.
#[derive(Debug)]
pub(super) struct Scratch {
    root: PathBuf,
    /// Whether the directory is on an in-memory file system.
    pub(super) in_memory: bool,
    /// Children by process id. `None` after cleanup, when no more may be started.
    running: Mutex<Option<BTreeMap<u32, Child>>>,
}

impl Scratch {
    /// Creates a subdirectory of `dir`, which must have `required` bytes free. Nothing else in
    /// `dir` is modified.
    pub(super) fn new(dir: &Path, room: u64) -> anyhow::Result<Self> {
        let shown = dir.display();
        let kind = Kind::of(dir).with_context(|| format!("cannot use --data-dir {shown}"))?;
        if dir.join("FORMAT").exists() {
            bail!(
                "--data-dir {shown} is a proxy's data directory; use another directory on that \
                 disk"
            );
        }
        let free = Disk::default().free(dir)?;
        if free < room {
            let [free, room] = [free, room].map(|bytes| Bytes(bytes.next_multiple_of(1 << 20)));
            bail!("--data-dir {shown} has {free} free, but may need {room}; use another disk");
        }
        let root = dir.join(format!("rocketmq-timer-proxy-bench-{}", std::process::id()));
        fs::create_dir(&root).with_context(|| format!("cannot create {}", root.display()))?;
        // Paths must be valid regardless of a child's working directory.
        let root = root.canonicalize()?;
        let in_memory = kind == Kind::Memory;
        Ok(Self { root, in_memory, running: Mutex::new(Some(BTreeMap::new())) })
    }

    /// Creates an empty subdirectory, replacing any existing one with this name.
    pub(super) fn dir(&self, name: &str) -> anyhow::Result<PathBuf> {
        let dir = self.root.join(name);
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(dir)
    }

    /// Spawns a child that is killed on cleanup. Returns its process id and its stdout.
    pub(super) fn spawn(
        &self,
        command: &mut Command,
    ) -> anyhow::Result<(u32, Option<std::process::ChildStdout>)> {
        let mut running = self.running.lock();
        let running = running.as_mut().context("interrupted")?;
        let mut child = command.spawn().with_context(|| {
            format!("cannot start {}", Path::new(command.get_program()).display())
        })?;
        let (id, stdout) = (child.id(), child.stdout.take());
        running.insert(id, child);
        Ok((id, stdout))
    }

    /// Sends SIGKILL and waits for the child to exit.
    pub(super) fn kill(&self, id: u32) {
        let mut running = self.running.lock();
        if let Some(mut child) = running.as_mut().and_then(|running| running.remove(&id)) {
            end(&mut child);
        }
    }

    /// Kills all children, prevents new ones and removes the directory.
    pub(super) fn clear(&self) {
        let running = self.running.lock().take();
        running.into_iter().flatten().for_each(|(_, mut child)| end(&mut child));
        if self.root.exists()
            && let Err(error) = fs::remove_dir_all(&self.root)
        {
            note!("cannot remove {}: {error}", self.root.display());
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.clear();
    }
}

fn end(child: &mut Child) {
    // The child may already have exited.
    drop(child.kill().and_then(|()| child.wait()));
}

/// Syncs all files under `dir` and evicts them from the page cache, so that reads hit the disk.
pub(super) fn make_cold(dir: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            make_cold(&path)?;
        } else {
            let file = File::open(&path)?;
            file.sync_all()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}
