//! The messages that are saved in `expired/`. A cancel or replace removes them from their files, so
//! no command can bring them back, however much later it runs.

use std::collections::{HashSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::contents::SavedLine;
use super::index::{IndexedFiles, LineIndex};
use super::selector::{SavedMessage, SavedSelector};
use crate::clock::{Clock, since_boot};
use crate::disk::Disk;
use crate::task::spawn_blocking;
use crate::timers::undecided::Undecided;
use crate::util::rounds::Rounds;

/// Longer than any change takes, and than a stopping peer normally needs to move its files.
const MEMORY: Duration = Duration::from_secs(60);
/// About 6 MiB.
const MAX_RECENT_SELECTORS: usize = 1 << 16;

/// The messages that each selector has removed.
type Removed = Result<Vec<Vec<SavedMessage>>, Undecided>;
type Job = (Vec<SavedSelector>, oneshot::Sender<Removed>);

pub(crate) struct SavedMessages {
    /// Locked before `restores` and `recent`.
    files: Mutex<IndexedFiles>,
    index: Arc<LineIndex>,
    restores: Mutex<Vec<Restore>>,
    /// The latest changes, for the files of a stopping peer. `None` if no peer sends any.
    recent: Option<Mutex<VecDeque<SavedSelector>>>,
    /// Concurrent changes share a sync. Each job belongs to a request, whose number is limited.
    rounds: Rounds<Job>,
    clock: Arc<dyn Clock>,
}

/// Lines on their way into the store. A change that overlaps with that can miss them in both places.
struct Restore {
    hashes: Arc<HashSet<u64>>,
    /// On the [`since_boot`] clock.
    ended_at: Option<Duration>,
}

/// Ends a [`Restore`] when it is dropped.
pub(crate) struct RestoreGuard {
    saved: Arc<SavedMessages>,
    hashes: Arc<HashSet<u64>>,
}

impl Drop for RestoreGuard {
    fn drop(&mut self) {
        let mut restores = self.saved.restores.lock();
        if let Some(own) = restores.iter_mut().find(|it| Arc::ptr_eq(&it.hashes, &self.hashes)) {
            own.ended_at = Some(since_boot());
        }
    }
}

impl SavedMessages {
    pub(in crate::timers) fn new(
        disk: Disk,
        dir: PathBuf,
        clock: Arc<dyn Clock>,
        receives_files: bool,
    ) -> Self {
        let index = Arc::<LineIndex>::default();
        Self {
            files: Mutex::new(IndexedFiles::new(disk, dir, Arc::clone(&index))),
            index,
            restores: Mutex::default(),
            recent: receives_files.then(Mutex::default),
            rounds: Rounds::new(1),
            clock,
        }
    }

    /// Blocks.
    pub(super) fn with_files<T>(&self, work: impl FnOnce(&mut IndexedFiles) -> T) -> T {
        work(&mut self.files.lock())
    }

    /// Indexes what an operator has changed, and frees what is no longer needed. Blocks.
    pub(super) fn refresh(&self) -> io::Result<()> {
        let mut files = self.files.lock();
        files.refresh()?;
        files.sweep();
        self.restores.lock().retain(|it| it.ended_at.is_none_or(|at| since_boot() < at + MEMORY));
        Ok(())
    }

    pub(crate) async fn may_have_messages(self: &Arc<Self>) -> io::Result<bool> {
        if !self.index.is_complete() {
            let this = Arc::clone(self);
            spawn_blocking(move || this.with_files(IndexedFiles::refresh)).await??;
        }
        Ok(!self.index.is_empty())
    }

    /// If false, the selector needs no [`Self::cancel`].
    pub(crate) fn may_match(&self, selector: &SavedSelector) -> bool {
        self.index.may_contain(selector.hash()) || self.overlaps_restore(selector)
    }

    fn overlaps_restore(&self, selector: &SavedSelector) -> bool {
        let overlaps = |it: &Restore| {
            it.ended_at.is_none_or(|at| at >= selector.searched_at)
                && it.hashes.contains(&selector.hash())
        };
        self.restores.lock().iter().any(overlaps)
    }

    /// Call it for each change before [`Self::may_match`], so that no arriving file misses it.
    pub(in crate::timers) fn record(&self, selector: &SavedSelector) {
        let Some(recent) = &self.recent else { return };
        let accepted_until_ms = self.clock.wall_ms();
        let mut recent = recent.lock();
        if recent.len() == MAX_RECENT_SELECTORS {
            recent.pop_front();
        }
        recent.push_back(SavedSelector { accepted_until_ms, ..selector.clone() });
    }

    /// Call it after a peer's file has arrived. That peer has stopped taking changes before it sent
    /// the file, so the recent ones are applied here. Blocks.
    pub(crate) fn adopt_received(&self) -> io::Result<()> {
        let mut files = self.files.lock();
        files.refresh()?;
        let Some(recent) = &self.recent else { return Ok(()) };
        let recent = recent.lock().clone();
        let now = since_boot();
        let selectors: Vec<_> = recent.iter().filter(|it| now < it.searched_at + MEMORY).collect();
        files.remove_selected(&selectors).map(drop)
    }

    /// Like [`Self::cancel`], for changes that a standby has confirmed in place of this proxy.
    pub(crate) async fn cancel_missed(
        self: &Arc<Self>,
        selectors: Vec<SavedSelector>,
    ) -> Result<(), Undecided> {
        self.cancel(selectors).await.map(drop)
    }

    /// Durably removes the matching messages.
    pub(in crate::timers) async fn cancel(
        self: &Arc<Self>,
        selectors: Vec<SavedSelector>,
    ) -> Removed {
        let (reply, removed) = oneshot::channel();
        let this = Arc::clone(self);
        let run =
            move |jobs: Vec<Job>| spawn_blocking(move || this.run_round(jobs)).map(drop).boxed();
        self.rounds.submit((selectors, reply), |_| true, || run);
        removed.await.unwrap_or(Err(Undecided::TimedOut))
    }

    fn run_round(&self, jobs: Vec<Job>) {
        let mut files = self.files.lock();
        let mut ready = Vec::with_capacity(jobs.len());
        // A request that has timed out must not remove a message that was sent since.
        for (selectors, reply) in jobs.into_iter().filter(|(_, reply)| !reply.is_closed()) {
            if selectors.iter().any(|it| self.overlaps_restore(it)) {
                drop(reply.send(Err(Undecided::Restoring)));
            } else {
                ready.push((selectors, reply));
            }
        }
        let all: Vec<_> = ready.iter().flat_map(|(selectors, _)| selectors).collect();
        let mut removed = files.remove_selected(&all).map(Vec::into_iter);
        for (selectors, reply) in ready {
            let own = match &mut removed {
                Ok(removed) => Ok(removed.by_ref().take(selectors.len()).collect()),
                Err(err) => Err(Undecided::Rejected(format!("cannot update expired/: {err}"))),
            };
            drop(reply.send(own));
        }
    }

    /// Returns those of the lines that are still saved. Until the guard is dropped, a change that
    /// may match one of them is undecided. Blocks.
    pub(super) fn begin_restore(
        self: &Arc<Self>,
        path: &Path,
        lines: Vec<SavedLine>,
    ) -> io::Result<(Vec<SavedLine>, RestoreGuard)> {
        let files = self.files.lock();
        let lines = files.still_saved(path, lines)?;
        let mut hashes = HashSet::new();
        for message in lines.iter().filter_map(|line| SavedMessage::parse(&line.text)) {
            hashes.extend(message.hashes());
        }
        let hashes = Arc::new(hashes);
        self.restores.lock().push(Restore { hashes: Arc::clone(&hashes), ended_at: None });
        Ok((lines, RestoreGuard { saved: Arc::clone(self), hashes }))
    }
}
