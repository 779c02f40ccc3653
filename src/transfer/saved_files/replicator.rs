//! Keeps a copy of this proxy's saved files at one peer.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::upload::{Sent, Upload, Version, version_of};
use super::{SavedFiles, list, path_of};
use crate::api::transfer::SavedFile;
use crate::transfer::target::TargetClient;

/// How soon an operator's changes are noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The peer is asked this often whether it still has the copies.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Each round opens several connections.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// A peer that returns must get the copies soon, because this disk may be replaced next.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// After a failure, the pause also lasts as long as the round, up to this time.
const MAX_FAILURE_PAUSE: Duration = Duration::from_secs(3);
/// A silent peer delays the next round whenever it is asked to delete its copies.
const CLEAR_INTERVAL: Duration = Duration::from_secs(2);
/// A round ends after this many files have failed. The peer's disk may be full.
const MAX_FAILURES: usize = 8;

type Versions = BTreeMap<SavedFile, Version>;
type SentFiles = BTreeMap<SavedFile, Sent>;

struct Replicator {
    saved: Arc<SavedFiles>,
    /// By store.
    sent: BTreeMap<String, SentFiles>,
    /// The peers that are known to have no copies.
    cleared: BTreeSet<String>,
    next_clear: Instant,
    /// The files and the peers of the last round, and when it ended. `None` after a failure.
    last_round: Option<(Versions, Vec<String>, Instant)>,
}

impl SavedFiles {
    /// Never returns.
    pub(crate) async fn keep_copied(self: Arc<Self>) {
        let progress = &self.peers.file_replication;
        let mut replicator = Replicator {
            saved: Arc::clone(&self),
            sent: BTreeMap::new(),
            cleared: BTreeSet::new(),
            next_clear: Instant::now(),
            last_round: None,
        };
        loop {
            drop(timeout(POLL_INTERVAL, progress.requested()).await);
            let started = Instant::now();
            let round = progress.begin_round();
            let problem = replicator.run_round(round.is_requested).await.err();
            let problem = problem.map(|err| format!("{err:#}"));
            if let Some(cause) = problem.as_ref().filter(|_| problem != progress.problem()) {
                tracing::warn!(cause, "saved files are only on this disk");
            }
            let pause = match problem {
                Some(_) => RETRY_INTERVAL + started.elapsed().min(MAX_FAILURE_PAUSE),
                None => MIN_PAUSE,
            };
            progress.end_round(round, problem);
            replicator.clear_others().await;
            sleep(pause).await;
        }
    }

    /// Also returns whether the proxy is stopping. May block.
    fn versions(&self) -> io::Result<(Versions, bool)> {
        let mut versions = Versions::new();
        for file in list(&self.data_dir)? {
            match version_of(&path_of(&self.data_dir, &file)) {
                Err(err) if err.kind() == ErrorKind::NotFound => {}
                version => drop(versions.insert(file, version?)),
            }
        }
        self.known.lock().extend(versions.keys().cloned());
        Ok((versions, *self.is_closed.lock()))
    }
}

impl Replicator {
    /// Fails unless a peer has all files. Asks it only if that `is_requested`, or may have changed.
    async fn run_round(&mut self, is_requested: bool) -> anyhow::Result<()> {
        let previous = self.last_round.take();
        let saved = Arc::clone(&self.saved);
        let (files, is_stopping) = spawn_blocking(move || saved.versions()).await??;
        let has_copies = !self.saved.is_new() && Arc::clone(&self.saved).has_copies().await;
        // A stop records the absence of files itself, once nothing can save one any more.
        if !files.is_empty() || !is_stopping {
            self.saved.record(!files.is_empty() || has_copies).await;
        }
        if is_stopping {
            ensure!(files.is_empty(), "the proxy is stopping");
            return Ok(());
        }
        let stores = Vec::from_iter(self.saved.peers.members.all().into_keys());
        let is_unchanged = previous.as_ref().is_some_and(|(old_files, old_stores, ended)| {
            (old_files, old_stores) == (&files, &stores) && ended.elapsed() < CHECK_INTERVAL
        });
        let keeper = self.saved.keeper.lock().clone();
        let is_keeper_up = keeper.as_ref().is_none_or(|it| self.saved.peers.is_responsive(it));
        self.sent.retain(|store, _| stores.contains(store));
        if is_unchanged && is_keeper_up && !is_requested {
            self.last_round = previous;
            return Ok(());
        } else if files.is_empty() {
            *self.saved.keeper.lock() = None;
        } else {
            let first = keeper.filter(|_| previous.is_some() && is_keeper_up);
            let keeper = self.copy_to_any(first, &files).await?;
            *self.saved.keeper.lock() = Some(keeper);
        }
        self.last_round = Some((files, stores, Instant::now()));
        Ok(())
    }

    /// The other peers lose their copies only once the keeper has all files.
    async fn clear_others(&mut self) {
        let Some((files, ..)) = &self.last_round else { return };
        let saved = &self.saved;
        let keeper = saved.keeper.lock().clone();
        let mut others = BTreeSet::from_iter(saved.peers.members.all().into_keys());
        others.retain(|store| !self.cleared.contains(store) && Some(store) != keeper.as_ref());
        let known = saved.known.lock().clone();
        if others.is_empty() {
            saved.known.lock().retain(|file| files.contains_key(file) || !known.contains(file));
        } else if Instant::now() >= self.next_clear {
            for store in &others & &saved.running_stores().await {
                let clear = async {
                    let target = TargetClient::connect_to_peer(&saved.peers, &store).await?;
                    target.put_file_list([].into(), &known).await
                };
                if clear.await.is_ok() {
                    self.cleared.insert(store);
                }
            }
            if !others.is_subset(&self.cleared) {
                self.next_clear = Instant::now() + CLEAR_INTERVAL;
            }
        }
    }

    /// Returns the store of the peer that has taken all files. Looks for the running peers only if
    /// `first` fails.
    async fn copy_to_any(
        &mut self,
        first: Option<String>,
        files: &Versions,
    ) -> anyhow::Result<String> {
        ensure!(self.saved.peers.is_enabled(), "this proxy has no --peers");
        let mut cause = anyhow!("no peer responds");
        if let Some(store) = &first {
            match self.copy_all(store, files).await {
                Ok(()) => return Ok(store.clone()),
                Err(err) => cause = err,
            }
        }
        let mut running = self.saved.running_stores().await;
        running.retain(|store| Some(store) != first.as_ref());
        for store in self.saved.by_preference(running) {
            match self.copy_all(&store, files).await {
                Ok(()) => return Ok(store),
                Err(err) => cause = err,
            }
        }
        Err(cause)
    }

    async fn copy_all(&mut self, store: &String, files: &Versions) -> anyhow::Result<()> {
        let saved = &self.saved;
        let target = TargetClient::connect_to_peer(&saved.peers, store).await?;
        let known = saved.known.lock().clone();
        let kept = target.put_file_list(files.keys().cloned().collect(), &known).await?;
        let kept = kept.context("the peer runs an earlier release")?;
        self.cleared.remove(store);
        let sent = self.sent.entry(store.clone()).or_default();
        sent.retain(|file, _| kept.contains(file));
        let mut errors = Vec::new();
        for (file, version) in files {
            let is_current = sent.get(file).is_some_and(|it| it.version == *version);
            if !is_current
                && errors.len() < MAX_FAILURES
                && let Err(err) = saved.copy_one(&target, sent, file, *version).await
            {
                errors.push(err.context(file.name.clone()));
            }
        }
        errors.into_iter().next().map_or(Ok(()), Err)
    }
}

impl SavedFiles {
    /// Sends only the new lines of a file that has grown.
    async fn copy_one(
        &self,
        target: &TargetClient,
        all_sent: &mut SentFiles,
        file: &SavedFile,
        version: Version,
    ) -> anyhow::Result<()> {
        let mut previous = all_sent.remove(file);
        loop {
            let path = path_of(&self.data_dir, file);
            let read = spawn_blocking(move || Upload::read(&path, version, previous));
            let Upload { offset, bytes, sent } = match read.await? {
                // An operator has sent or deleted it.
                Err(err) if err.kind() == ErrorKind::NotFound => return Ok(()),
                upload => upload?,
            };
            match target.put_copy(&self.peers.store, file.clone(), offset, bytes).await {
                Ok(()) => {
                    all_sent.insert(file.clone(), sent);
                    return Ok(());
                }
                // The copy may have another length.
                Err(_) if offset.is_some() => previous = None,
                Err(err) => return Err(err),
            }
        }
    }
}
