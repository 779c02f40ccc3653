//! Keeps a copy of this proxy's saved files at one peer.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{KINDS, SavedFiles, dir_of, list};
use crate::api::transfer::SavedFile;
use crate::disk::access;
use crate::transfer::target::TargetClient;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The peer is asked this often whether it still has the copies.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A growing file is sent whole, so the pause is this many times as long as the last round.
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// The length of a file, and when it was changed.
type Version = (u64, SystemTime);
type Versions = BTreeMap<SavedFile, Version>;

#[derive(Default)]
struct Replicator {
    /// The store of the peer that has the copies, and what it has got.
    keeper: Option<String>,
    sent: Versions,
    /// The peers that are known to have no copies.
    cleared: BTreeSet<String>,
}

fn version_of(path: &Path) -> io::Result<Version> {
    let metadata = std::fs::metadata(path)?;
    Ok((metadata.len(), metadata.modified()?))
}

impl SavedFiles {
    /// Never returns.
    pub(crate) async fn replicate(self: Arc<Self>) {
        let mut replicator = Replicator::default();
        let mut last_state = None;
        let mut next_round = Instant::now();
        let mut is_failing = false;
        loop {
            sleep(POLL_INTERVAL).await;
            let this = Arc::clone(&self);
            let listed = spawn_blocking(move || this.versions()).await;
            let Some(listed) = listed.ok().and_then(Result::transpose) else { continue };
            let stores = Vec::from_iter(self.peers.members.all().into_keys());
            let state = Some((listed.as_ref().ok().cloned(), stores));
            let started = Instant::now();
            if state == last_state && started < next_round {
                continue;
            }
            last_state = state;
            let result = match listed {
                Ok(files) => replicator.run_round(&self, &files).await,
                Err(err) => Err(err.into()),
            };
            if let Some(err) = result.as_ref().err().filter(|_| !is_failing) {
                tracing::warn!("saved files may be on one disk only: {err:#}");
            }
            is_failing = result.is_err();
            let is_settled = !is_failing && replicator.has_cleared_all(&self);
            next_round = Instant::now() + if is_settled { CHECK_INTERVAL } else { RETRY_INTERVAL };
            sleep((started.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE)).await;
        }
    }

    /// `None` if this directory has never saved a file, or the proxy is stopping. May block.
    fn versions(&self) -> io::Result<Option<Versions>> {
        let has_saved = KINDS.iter().any(|kind| self.data_dir.join(dir_of(*kind)).exists());
        if !has_saved || *self.is_closed.lock() {
            return Ok(None);
        }
        let mut versions = Versions::new();
        for file in list(&self.data_dir)? {
            match version_of(&self.path_of(&file)) {
                Err(err) if err.kind() == ErrorKind::NotFound => {}
                version => drop(versions.insert(file, version?)),
            }
        }
        Ok(Some(versions))
    }
}

impl Replicator {
    /// Fails if no peer has all files. The others lose their copies only after that.
    async fn run_round(&mut self, saved: &SavedFiles, files: &Versions) -> anyhow::Result<()> {
        let mut stores = Vec::from_iter(saved.peers.members.all().into_keys());
        stores.sort_by_key(|store| Some(store) != self.keeper.as_ref());
        if files.is_empty() {
            self.keeper = None;
        } else {
            let mut result = Err(anyhow!("no peer is known"));
            for store in &stores {
                result = self.copy_to(saved, store, files).await;
                if result.is_ok() {
                    break;
                }
            }
            result?;
        }
        stores.retain(|store| Some(store) != self.keeper.as_ref() && !self.cleared.contains(store));
        for store in stores {
            let clear = async { saved.connect(&store).await?.retain_copies(BTreeSet::new()).await };
            if clear.await.is_ok() {
                self.cleared.insert(store);
            }
        }
        Ok(())
    }

    fn has_cleared_all(&self, saved: &SavedFiles) -> bool {
        let mut stores = saved.peers.members.all().into_keys();
        stores.all(|store| self.cleared.contains(&store) || self.keeper == Some(store))
    }

    async fn copy_to(
        &mut self,
        saved: &SavedFiles,
        store: &String,
        files: &Versions,
    ) -> anyhow::Result<()> {
        let target = saved.connect(store).await?;
        self.cleared.remove(store);
        if self.keeper.replace(store.clone()).as_ref() != Some(store) {
            self.sent.clear();
        }
        let kept = target.retain_copies(files.keys().cloned().collect()).await?;
        let kept = kept.context("the peer runs an earlier release")?;
        self.sent.retain(|file, version| kept.contains(file) && files.get(file) == Some(version));
        let mut result = Ok(());
        for (file, version) in files {
            if self.sent.contains_key(file) {
                continue;
            }
            match copy_one(saved, &target, file, *version).await {
                Ok(()) => drop(self.sent.insert(file.clone(), *version)),
                Err(err) => result = Err(err.context(saved.path_of(file).display().to_string())),
            }
        }
        result
    }
}

async fn copy_one(
    saved: &SavedFiles,
    target: &TargetClient,
    file: &SavedFile,
    listed: Version,
) -> anyhow::Result<()> {
    let path = saved.path_of(file);
    let read = move || {
        let mut contents = access::read(&path)?;
        if version_of(&path)? != listed {
            // Its last line may be unfinished. The next round sends it again.
            contents.truncate(memchr::memrchr(b'\n', &contents).map_or(0, |at| at + 1));
        }
        io::Result::Ok(contents)
    };
    let contents = spawn_blocking(read).await??;
    target.import_file(file, Some(&saved.peers.store), contents).await
}
