//! Finds out whether this directory still owns its queue, after a restart, a reconnect or a release.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::bail;
use tokio::time::{Instant, sleep};

use super::follow::follow_or_give_up;
use super::owner::own;
use super::rewrite::RewriteProgress;
use super::{Tenure, TenureStatus};
use crate::api::journal::Replication;
use crate::clock::since_boot;
use crate::journal::entry::Entry;
use crate::journal::header::{EntryHeader, EntryKind};
use crate::journal::outbox::Mode;
use crate::journal::queue::Queue;
use crate::journal::record::Record;
use crate::journal::view::{LastEntry, QueueView};
use crate::journal::worker::read::INDEX_LAG;
use crate::journal::worker::roster::Successor;
use crate::journal::worker::{Obstacle, POLL_INTERVAL, Worker};
use crate::store::{HistoryRecord, LookupError, MessageKey, TimerId};

/// If the key index is not ready by then, the messages are loaded from the queue, if it has them all.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

const UNREADABLE_WRITER: &str = "entries with an unknown key or version are being written; this \
    proxy resumes when they stop. Give all proxies the same release and secrets";

const RUNNING_ORIGINAL: &str = "this data directory is a copy of one that a running proxy uses: \
    stop this proxy, or give it another --name and an empty --data-dir";
const AWAITING_REFILL: &str = "the journal lacks entries, so this disk may have the only copy of a \
    message; they are written again after the takeover timeout";

type Tombstones = HashMap<TimerId, (MessageKey, HistoryRecord)>;

enum NextStep {
    Resume,
    Follow,
    GiveUp,
}

/// Whether a standby may own `queue`. `waiting` is the kind of the last entry in the caller's
/// queue.
fn standby_may_own(queue: &Queue, waiting: EntryKind) -> bool {
    let mode = queue.mode();
    let has_other_owner = queue.has_other_owner();
    let state = queue.state.read();
    if state.is_unreadable() || state.role.is_owner() {
        return false;
    }
    match (mode, state.tenure().resumes_after) {
        // A standby can claim a released queue at any moment, so released queues are resumed first.
        (Mode::Journaled, Some(kind)) => kind != EntryKind::Data && waiting == EntryKind::Data,
        (Mode::Journaled, None) | (Mode::Removing(_), _) => true,
        (Mode::Local, _) => has_other_owner && !state.standby().is_abandoned,
        (Mode::Forced | Mode::Retired, _) => false,
    }
}

impl Tenure {
    /// Returns when the queue has been owned and released, or has been given up.
    pub(crate) async fn resume(&mut self, worker: &mut Worker) -> anyhow::Result<TenureStatus> {
        let was_interrupted = self.load.is_none() && !self.state.is_loaded;
        if was_interrupted || !(worker.is_verified || self.relocate(worker).await?) {
            return self.give_up(worker).await;
        }
        worker.is_verified = true;
        let mut first_sequence = None;
        while !worker.is_done() {
            let Some(page) = worker.read().await? else {
                worker.is_verified = false;
                return Ok(TenureStatus::Kept);
            };
            let step = self.apply_own_entries(worker, page.entries).await?;
            if !matches!(step, NextStep::Resume) {
                worker.queue.state.update_tenure(|it| it.resumes_after = None);
            }
            match step {
                NextStep::Resume if page.is_last => {}
                NextStep::Resume => continue,
                NextStep::Follow => return follow_or_give_up(worker, self).await,
                NextStep::GiveUp => return self.give_up(worker).await,
            }
            if let Some(why) = worker.view.unreadable.filter(|_| !worker.may_skip_unreadable()) {
                self.skip_or_fail(worker, &worker.explain(why))?;
            }
            if let Some(cause) = worker.explain_successor(self.successor).await {
                self.skip_or_fail(worker, &cause)?;
            }
            if self.successor.is_some() && self.state.is_loaded {
                self.set_outdated_messages_aside(worker, false).await?;
            }
            if !awaits_handbacks(worker) && self.may_resume(worker) {
                if self.may_have_delivered_since_start(worker) {
                    return self.give_up(worker).await;
                }
                self.successor = None;
                if self.load.is_none() && self.next_standby.take().is_some() {
                    worker.release_copies();
                }
                return own(worker, self).await;
            }
            let sequence = worker.view.header().map(|it| it.sequence);
            self.explain_wait(worker, *first_sequence.get_or_insert(sequence) != sequence);
            sleep(POLL_INTERVAL).await;
        }
        Ok(TenureStatus::Kept)
    }

    /// `is_copy`: a process that this directory knows is still writing.
    fn explain_wait(&self, worker: &Worker, is_copy: bool) {
        let problem = if is_copy {
            Some(RUNNING_ORIGINAL)
        } else if worker.view.unreadable.is_some() {
            Some(UNREADABLE_WRITER)
        } else {
            self.state.needs_reset.then_some(AWAITING_REFILL)
        };
        worker.queue.state.update(|it| it.has_name_conflict = is_copy);
        worker.set_problem(problem.map(str::to_owned));
    }

    /// Goes on without some entries if the operator has asked for that.
    fn skip_or_fail(&mut self, worker: &Worker, cause: &str) -> anyhow::Result<()> {
        if !worker.queue.commands.skips_unreadable.load(Ordering::Acquire) {
            bail!(Obstacle(cause.to_owned()));
        }
        self.must_wait = true;
        self.state.needs_reset = true;
        Ok(())
    }

    /// Call it with the first entry that this directory has not written.
    fn note_divergence(&mut self, worker: &Worker, header: &EntryHeader) {
        let is_by_copy = header.owner == self.state.owner()
            && self.state.processes.iter().all(|it| it.id != header.process);
        self.diverged_at = worker.view.header().filter(|_| is_by_copy).map(|it| it.coverage.end);
    }

    /// Whether the last entry is by a process on this directory that no longer delivers under it.
    fn has_writer_stopped(&self, worker: &Worker) -> bool {
        let own = &worker.context.process;
        let header = worker.view.header();
        let writer = header.and_then(|it| self.state.writer_of(it));
        writer.zip(header).is_some_and(|(writer, header)| {
            writer.id == own.id || header.kind != EntryKind::Data || writer.has_same_lock(own)
        })
    }

    /// Whether this directory may be a copy, and the proxy on the original may have had a lease
    /// after this process started. Only a load marks the affected messages as possibly sent.
    fn may_have_delivered_since_start(&self, worker: &Worker) -> bool {
        let until_ms = worker.view.header().map(EntryHeader::delivered_until_ms);
        // A queue that must be refilled cannot be loaded.
        !self.state.needs_reset
            && !self.has_writer_stopped(worker)
            && until_ms > Some(worker.context.started_ms)
    }

    fn may_resume(&self, worker: &Worker) -> bool {
        // An unreadable entry may be a forced claim.
        (self.has_writer_stopped(worker) && !self.must_wait && worker.view.unreadable.is_none())
            || worker.view.is_abandoned(worker.context.settings.lease, since_boot())
    }

    /// Positions the view in the queue. Returns false if the queue is ahead of this directory.
    async fn relocate(&mut self, worker: &mut Worker) -> anyhow::Result<bool> {
        // Do not wait if a refill is needed anyway. It must be announced before a standby's
        // takeover timeout ends.
        let index_lag = if self.state.needs_reset { Duration::ZERO } else { INDEX_LAG };
        if worker.verify_view(index_lag).await? {
            return Ok(true);
        }
        self.rewrite_progress = RewriteProgress::default();
        let tail = worker.read_tail().await?;
        let Some(known) = worker.view.last.take() else { return Ok(false) };
        worker.view = QueueView::at(tail.max, Some(known.clone()), since_boot());
        self.must_wait = true;
        self.successor = Successor::of(&tail, &known);
        if let Some(why) = tail.unreadable {
            self.skip_or_fail(worker, &worker.explain(why))?;
        }
        let mut is_older = false;
        if let Some(last) = &tail.last {
            let header = &last.header;
            let known = &known.header;
            let is_own = self.is_own_entry(header);
            is_older = header.lineage == known.lineage
                && header.sequence < known.sequence
                && (is_own || known.former_owners.iter().any(|(id, _)| *id == header.owner));
            if is_own && header.changes == known.changes {
                // Only heartbeats differ.
                worker.view = QueueView::at(last.offset + 1, Some(last.clone()), since_boot());
                return Ok(true);
            } else if !is_older && (!is_own || tail.is_complete()) {
                self.note_divergence(worker, header);
                return Ok(false);
            }
            if let Some(LastEntry { header: known, .. }) = &mut worker.view.last {
                known.generation = header.generation;
                known.base = header.base;
            }
        }
        if !worker.queue.state.read().has_obstacle() {
            tracing::warn!(
                journal = worker.queue.journal,
                broker = worker.queue.broker,
                "the broker has lost or deleted journal entries; writing the pending messages again"
            );
        }
        self.state.needs_reset = true;
        self.load_all();
        let can_refill = self.state.is_loaded || self.load.is_some();
        if is_older && can_refill && tail.unreadable.is_none() && self.has_writer_stopped(worker) {
            self.announce_refill(worker).await?;
            // The entry in the ownership file may be among the lost ones.
            self.save_if_possible(worker).await;
        }
        Ok(true)
    }

    /// Stops at another writer's entry.
    async fn apply_own_entries(
        &mut self,
        worker: &mut Worker,
        entries: Vec<Entry>,
    ) -> anyhow::Result<NextStep> {
        let position = worker.view.last.clone().filter(|it| it.header.is_last_part);
        // Only the last entry matters: a process saves unreplicated cancels before its next append.
        let mut last_entry_cancel_ms = None;
        let mut tombstones = Tombstones::new();
        let mut result = Ok(NextStep::Resume);
        for entry in entries {
            let mut is_earlier_process = false;
            if let Entry::Valid(valid) = &entry {
                let header = &valid.header;
                let expected = worker.view.header().map(|it| it.sequence.wrapping_add(1));
                let skipped = worker.view.unreadable.filter(|_| expected != Some(header.sequence));
                if !self.is_own_entry(header) {
                    self.note_divergence(worker, header);
                    if !self.may_follow(worker) {
                        return Ok(NextStep::GiveUp);
                    }
                    result = Ok(NextStep::Follow);
                    break;
                } else if let Some(Err(err)) =
                    skipped.map(|it| self.skip_or_fail(worker, &worker.explain(it)))
                {
                    result = Err(err);
                    break;
                }
                is_earlier_process = header.process != worker.context.process.id;
            }
            worker.note_entry(&entry, worker.view.next);
            let Some(observed) = worker.view.observe(entry, since_boot()) else { continue };
            if observed.follows_gap {
                self.state.needs_reset = true;
            }
            last_entry_cancel_ms = None;
            for (record, _) in observed.decode().into_iter().flatten() {
                if is_earlier_process && matches!(record, Record::Cancel(_)) {
                    // Its time is unknown.
                    last_entry_cancel_ms = Some(0);
                }
                let Record::Tombstone(key, record) = record else { continue };
                self.journaled_completions.insert(record.ending.id);
                if is_earlier_process {
                    let cancel_ms = record.completion().is_cancel().then_some(record.ending.at_ms);
                    last_entry_cancel_ms = cancel_ms.into_iter().chain(last_entry_cancel_ms).min();
                    tombstones.insert(record.ending.id, (key, record));
                }
            }
        }
        if let Some(first_ms) = last_entry_cancel_ms
            && worker.facts().replication != Replication::None
        {
            self.assume_unreplicated(worker, first_ms, position.as_ref()).await;
        }
        if complete_all(worker, tombstones).await.is_err() {
            // The store may have messages that the queue has completed.
            self.state.is_loaded = false;
            return Ok(NextStep::GiveUp);
        }
        result
    }

    /// Whether the store is known to match the queue as of the view's last entry.
    pub(super) fn may_follow(&self, worker: &Worker) -> bool {
        let state = &self.state;
        let is_fully_journaled = |it: &EntryHeader| {
            it.coverage.is_backfilled() && !it.is_refilling && it.coverage.end <= state.log_limit()
        };
        worker.queue.is_own()
            && worker.location.is_none()
            && state.is_loaded
            && !state.needs_reset
            && !self.may_have_lost_cancels
            && self.successor.is_none()
            && self.diverged_at.is_none()
            && worker.view.unreadable.is_none()
            && worker.view.header().is_some_and(is_fully_journaled)
    }
}

/// Whether the first resume after a start must wait for the proxy's other queues. A standby
/// that owns one of them may respond for this queue too, using its list of last holds. A new
/// message would make that list stale. See `journal/unreachable_queues.rs`.
fn awaits_handbacks(worker: &Worker) -> bool {
    let last = worker.view.header().filter(|it| it.process != worker.context.process.id);
    let kind = last.map(|it| it.kind).filter(|_| worker.queue.is_own());
    worker.queue.state.update_tenure(|it| it.resumes_after = kind);
    let Some(kind) = kind.filter(|_| worker.context.host.has_peers) else { return false };
    let mut others = worker.queues.of_journal(&worker.queue.journal);
    others.retain(|queue| !Arc::ptr_eq(queue, &worker.queue));
    others.iter().any(|queue| standby_may_own(queue, kind))
}

/// A completion reaches the queue before the disk, so a crash can leave it unrecorded.
async fn complete_all(worker: &Worker, tombstones: Tombstones) -> anyhow::Result<()> {
    if tombstones.is_empty() {
        return Ok(());
    }
    let store = worker.context.store();
    while let Err(err) = store.wait_ready(Instant::now() + LOOKUP_TIMEOUT).await {
        let may_load = worker.read_tail().await.is_ok_and(|tail| tail.has_all_messages());
        if may_load || worker.is_done() || !matches!(err, LookupError::NotReady) {
            return Err(err.into());
        }
        worker.set_problem(Some(format!("waiting for the key index: {err}")));
        sleep(POLL_INTERVAL).await;
    }
    let completions: Vec<_> = tombstones.into_values().collect();
    Ok(store.discard_all(&completions).await.map(drop)?)
}
