//! Keeps a copy of this proxy's saved files at one peer.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{SavedFiles, list, path_of};
use crate::api::transfer::SavedFile;
use crate::disk::access;
use crate::transfer::target::TargetClient;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The peer is asked this often whether it still has the copies.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A peer that returns must get the copies soon, because this disk may be replaced next.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A growing file is sent whole, so the pause is this many times as long as the last uploads.
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// A round ends after this many files have failed. The peer's disk may be full.
const MAX_FAILURES: usize = 8;

/// The length of a file, and when it was changed.
type Version = (u64, SystemTime);
type Versions = BTreeMap<SavedFile, Version>;

#[derive(Default)]
struct Replicator {
    /// What the keeper has got.
    sent: Versions,
    /// The peers that are known to have no copies.
    cleared: BTreeSet<String>,
    upload_time: Duration,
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
        let mut problem = None;
        loop {
            sleep(POLL_INTERVAL).await;
            let this = Arc::clone(&self);
            let listed = spawn_blocking(move || this.versions()).await;
            let Some(listed) = listed.ok().and_then(Result::transpose) else { continue };
            let stores = Vec::from_iter(self.peers.members.all().into_keys());
            let state = Some((listed.as_ref().ok().cloned(), stores));
            if state == last_state && Instant::now() < next_round {
                continue;
            }
            last_state = state;
            let result = match listed {
                Ok(files) => replicator.run_round(&self, &files).await,
                Err(err) => Err(err.into()),
            };
            let cause = result.err().map(|err| format!("{err:#}"));
            if let Some(cause) = cause.as_ref().filter(|_| cause != problem) {
                tracing::warn!(cause, "saved files are only on this disk");
            }
            problem = cause;
            let is_settled = problem.is_none() && replicator.has_cleared_all(&self);
            next_round = Instant::now() + if is_settled { CHECK_INTERVAL } else { RETRY_INTERVAL };
            sleep((std::mem::take(&mut replicator.upload_time) * PAUSE_FACTOR).min(MAX_PAUSE))
                .await;
        }
    }

    /// `None` once the proxy is stopping. May block.
    fn versions(&self) -> io::Result<Option<Versions>> {
        if *self.is_closed.lock() {
            return Ok(None);
        }
        let mut versions = Versions::new();
        for file in list(&self.data_dir)? {
            match version_of(&path_of(&self.data_dir, &file)) {
                Err(err) if err.kind() == ErrorKind::NotFound => {}
                version => drop(versions.insert(file, version?)),
            }
        }
        self.known.lock().extend(versions.keys().cloned());
        Ok(Some(versions))
    }
}

impl Replicator {
    /// Fails unless a peer has all files. The others lose their copies only after that.
    async fn run_round(&mut self, saved: &SavedFiles, files: &Versions) -> anyhow::Result<()> {
        let stores = saved.by_preference(saved.peers.members.all().into_keys());
        let known = saved.known.lock().clone();
        if files.is_empty() {
            *saved.keeper.lock() = None;
        } else {
            let target = self.find_keeper(saved, &stores, files, &known).await?;
            self.copy_all(saved, &target, files).await?;
        }
        let keeper = saved.keeper.lock().clone();
        for store in stores.into_iter().filter(|store| Some(store) != keeper.as_ref()) {
            let clear =
                async { saved.connect(&store).await?.put_file_list([].into(), &known).await };
            if !self.cleared.contains(&store) && clear.await.is_ok() {
                self.cleared.insert(store);
            }
        }
        if self.has_cleared_all(saved) {
            saved.known.lock().retain(|file| files.contains_key(file) || !known.contains(file));
        }
        Ok(())
    }

    fn has_cleared_all(&self, saved: &SavedFiles) -> bool {
        let keeper = saved.keeper.lock().clone();
        let mut stores = saved.peers.members.all().into_keys();
        stores.all(|store| self.cleared.contains(&store) || keeper == Some(store))
    }

    /// Gives the list of the files to the first peer that takes it.
    async fn find_keeper(
        &mut self,
        saved: &SavedFiles,
        stores: &[String],
        files: &Versions,
        known: &BTreeSet<SavedFile>,
    ) -> anyhow::Result<TargetClient> {
        let mut cause = anyhow!("no peer is known");
        for store in stores {
            let ask = async {
                let target = saved.connect(store).await?;
                let kept = target.put_file_list(files.keys().cloned().collect(), known).await?;
                anyhow::Ok((kept.context("the peer runs an earlier release")?, target))
            };
            let (kept, target) = match ask.await {
                Ok(response) => response,
                Err(err) => {
                    cause = err;
                    continue;
                }
            };
            self.cleared.remove(store);
            let is_same = saved.keeper.lock().replace(store.clone()).as_ref() == Some(store);
            self.sent.retain(|file, sent| {
                is_same && kept.contains(file) && files.get(file) == Some(sent)
            });
            return Ok(target);
        }
        Err(cause)
    }

    async fn copy_all(
        &mut self,
        saved: &SavedFiles,
        target: &TargetClient,
        files: &Versions,
    ) -> anyhow::Result<()> {
        let started = Instant::now();
        let mut errors = Vec::new();
        for (file, version) in files {
            if self.sent.contains_key(file) || errors.len() == MAX_FAILURES {
                continue;
            }
            match copy_one(saved, target, file, *version).await {
                Ok(()) => drop(self.sent.insert(file.clone(), *version)),
                Err(err) => errors.push(err.context(file.name.clone())),
            }
        }
        self.upload_time = started.elapsed();
        errors.into_iter().next().map_or(Ok(()), Err)
    }
}

async fn copy_one(
    saved: &SavedFiles,
    target: &TargetClient,
    file: &SavedFile,
    listed: Version,
) -> anyhow::Result<()> {
    let path = path_of(&saved.data_dir, file);
    let read = move || {
        let mut contents = access::read(&path)?;
        if version_of(&path)? != listed {
            // Its last line may be unfinished. The next round sends it again.
            contents.truncate(memchr::memrchr(b'\n', &contents).map_or(0, |at| at + 1));
        }
        io::Result::Ok(contents)
    };
    let contents = spawn_blocking(read).await??;
    target.put_copy(&saved.peers.store, file.clone(), contents).await
}
