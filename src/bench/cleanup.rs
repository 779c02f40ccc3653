//! What a run leaves behind, which is nothing: its directory and its child processes, gone on any way
//! out. Also what is to be known of the file system, since a disk is measured.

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

/// The directory of a run, and its processes.
#[derive(Debug)]
pub(super) struct Scratch {
    root: PathBuf,
    /// Whether that is no disk at all.
    pub(super) in_memory: bool,
    /// By process id; `None` once no more may be started.
    running: Mutex<Option<BTreeMap<u32, Child>>>,
}

impl Scratch {
    /// A new directory in `dir`, which is touched in no other way and must have room for `room` bytes.
    pub(super) fn new(dir: &Path, room: u64) -> anyhow::Result<Self> {
        let shown = dir.display();
        let kind = Kind::of(dir).with_context(|| format!("cannot use --data-dir {shown}"))?;
        if dir.join("FORMAT").exists() {
            bail!("--data-dir {shown} holds the messages of a proxy: give a directory beside it");
        }
        let free = Disk::default().free(dir)?;
        if free < room {
            let [free, room] = [free, room].map(|bytes| Bytes(bytes.next_multiple_of(1 << 20)));
            bail!("--data-dir {shown} has {free} free, and {room} may be needed: give another");
        }
        let root = dir.join(format!("rocketmq-timer-proxy-bench-{}", std::process::id()));
        fs::create_dir(&root).with_context(|| format!("cannot make {}", root.display()))?;
        // The root of later paths must hold wherever a child is started.
        let root = root.canonicalize()?;
        let in_memory = kind == Kind::Memory;
        Ok(Self { root, in_memory, running: Mutex::new(Some(BTreeMap::new())) })
    }

    /// An empty directory, in place of what had this name.
    pub(super) fn dir(&self, name: &str) -> anyhow::Result<PathBuf> {
        let dir = self.root.join(name);
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        Ok(dir)
    }

    /// Starts a process that ends with this run; its id, and the process for whoever reads its output.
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

    /// As `kill -9`; returns when it is gone.
    pub(super) fn kill(&self, id: u32) {
        let mut running = self.running.lock();
        if let Some(mut child) = running.as_mut().and_then(|running| running.remove(&id)) {
            end(&mut child);
        }
    }

    /// Ends all processes, lets nobody start another, and removes the directory.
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
    // One that has ended by itself is what is wanted, too.
    drop(child.kill().and_then(|()| child.wait()));
}

/// Writes out what waits of all files below `dir` and takes them from the page cache: the next reader
/// asks the disk.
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
