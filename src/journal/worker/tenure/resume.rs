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
use crate::clock::since_boot;
use crate::journal::broker::view::{LastEntry, QueueView};
use crate::journal::format::entry::Entry;
use crate::journal::format::header::{EntryHeader, EntryKind};
use crate::journal::format::record::Record;
use crate::journal::queue::Queue;
use crate::journal::queue::state::Mode;
use crate::journal::worker::read::INDEX_LAG;
use crate::journal::worker::roster::Successor;
use crate::journal::worker::{Cursor, Link, MissedChanges, Obstacle, POLL_INTERVAL, QueueContext};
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
    let state = queue.state();
    if state.is_unreadable() || state.role().is_owner() {
        return false;
    }
    match (state.mode(), state.tenure().and_then(|it| it.resumes_after)) {
        // A standby can claim a released queue at any moment, so released queues are resumed first.
        (Mode::Journaled, Some(kind)) => kind != EntryKind::Data && waiting == EntryKind::Data,
        (Mode::Journaled, None) | (Mode::Removing(_), _) => true,
        (Mode::Local, _) => state.has_other_owner() && !state.is_abandoned(),
        (Mode::Forced | Mode::Retired, _) => false,
    }
}

impl Tenure {
    /// Returns when the queue has been owned and released, or has been given up.
    pub(crate) async fn resume(
        &mut self,
        link: &Link,
        cursor: &mut Cursor,
        missed: &mut MissedChanges,
    ) -> anyhow::Result<TenureStatus> {
        let ctx = &*link.ctx;
        let was_interrupted = self.load.is_none() && !self.state.is_loaded;
        if was_interrupted || !(cursor.is_verified || self.relocate(link, cursor).await?) {
            return self.give_up(link, cursor, missed).await;
        }
        cursor.is_verified = true;
        let mut first_sequence = None;
        while !ctx.is_done() {
            let Some(page) = link.read(cursor.view.next).await? else {
                cursor.is_verified = false;
                return Ok(TenureStatus::Kept);
            };
            let step = self.apply_own_entries(link, cursor, page.entries).await?;
            if !matches!(step, NextStep::Resume) {
                ctx.queue.set_resumes_after(None);
            }
            match step {
                NextStep::Resume if page.is_last => {}
                NextStep::Resume => continue,
                NextStep::Follow => return follow_or_give_up(link, cursor, missed, self).await,
                NextStep::GiveUp => return self.give_up(link, cursor, missed).await,
            }
            if let Some(why) = cursor.view.unreadable
                && !ctx.may_skip_unreadable(&cursor.view)
            {
                self.skip_or_fail(ctx, &ctx.explain(why))?;
            }
            if let Some(cause) = ctx.explain_successor(self.successor).await {
                self.skip_or_fail(ctx, &cause)?;
            }
            if self.successor.is_some() && self.state.is_loaded {
                self.set_outdated_messages_aside(ctx, &cursor.view, false).await?;
            }
            if !awaits_handbacks(ctx, &cursor.view) && self.may_resume(ctx, &cursor.view) {
                if self.may_have_delivered_since_start(ctx, &cursor.view) {
                    return self.give_up(link, cursor, missed).await;
                }
                self.successor = None;
                if self.load.is_none() && self.next_standby.take().is_some() {
                    ctx.queue.release_copies();
                }
                missed.end();
                return own(link, cursor, self).await;
            }
            let sequence = cursor.view.header().map(|it| it.sequence);
            let is_copy = *first_sequence.get_or_insert(sequence) != sequence;
            self.explain_wait(ctx, &cursor.view, is_copy);
            sleep(POLL_INTERVAL).await;
        }
        Ok(TenureStatus::Kept)
    }

    /// `is_copy`: a process that this directory knows is still writing.
    fn explain_wait(&self, ctx: &QueueContext, view: &QueueView, is_copy: bool) {
        let problem = if is_copy {
            Some(RUNNING_ORIGINAL)
        } else if view.unreadable.is_some() {
            Some(UNREADABLE_WRITER)
        } else if self.state.needs_reset {
            Some(AWAITING_REFILL)
        } else {
            None
        };
        ctx.queue.set_name_conflict(is_copy);
        ctx.set_problem(problem.map(str::to_owned));
    }

    /// Goes on without some entries if the operator has asked for that.
    fn skip_or_fail(&mut self, ctx: &QueueContext, cause: &str) -> anyhow::Result<()> {
        if !ctx.queue.commands.skips_unreadable.load(Ordering::Acquire) {
            bail!(Obstacle(cause.to_owned()));
        }
        self.must_wait = true;
        self.state.needs_reset = true;
        Ok(())
    }

    /// Call it with the first entry that this directory has not written.
    fn note_divergence(&mut self, view: &QueueView, header: &EntryHeader) {
        let is_by_copy = header.owner == self.state.owner()
            && self.state.processes.iter().all(|it| it.id != header.process);
        self.diverged_at = if is_by_copy { view.header().map(|it| it.coverage.end) } else { None };
    }

    /// Whether the last entry is by a process on this directory that no longer delivers under it.
    fn has_writer_stopped(&self, ctx: &QueueContext, view: &QueueView) -> bool {
        let own = &ctx.journal.process;
        let header = view.header();
        let writer = header.and_then(|it| self.state.writer_of(it));
        writer.zip(header).is_some_and(|(writer, header)| {
            writer.id == own.id || header.kind != EntryKind::Data || writer.has_same_lock(own)
        })
    }

    /// Whether this directory may be a copy, and the proxy on the original may have had a lease
    /// after this process started. Only a load marks the affected messages as possibly sent.
    fn may_have_delivered_since_start(&self, ctx: &QueueContext, view: &QueueView) -> bool {
        let until_ms = view.header().map(EntryHeader::delivered_until_ms);
        // A queue that must be refilled cannot be loaded.
        !self.state.needs_reset
            && !self.has_writer_stopped(ctx, view)
            && until_ms > Some(ctx.journal.started_ms)
    }

    fn may_resume(&self, ctx: &QueueContext, view: &QueueView) -> bool {
        // An unreadable entry may be a forced claim.
        (self.has_writer_stopped(ctx, view) && !self.must_wait && view.unreadable.is_none())
            || view.is_abandoned(ctx.journal.settings.lease, since_boot())
    }

    /// Positions the view in the queue. Returns false if the queue is ahead of this directory.
    async fn relocate(&mut self, link: &Link, cursor: &mut Cursor) -> anyhow::Result<bool> {
        // Do not wait if a refill is needed anyway. It must be announced before a standby's
        // takeover timeout ends.
        let index_lag = if self.state.needs_reset { Duration::ZERO } else { INDEX_LAG };
        if link.verify_view(&mut cursor.view, index_lag).await? {
            return Ok(true);
        }
        self.rewrite_progress = RewriteProgress::default();
        let tail = link.read_tail().await?;
        let Some(known) = cursor.view.last.take() else { return Ok(false) };
        cursor.view = QueueView::at(tail.max, Some(known.clone()), since_boot());
        self.must_wait = true;
        self.successor = Successor::of(&tail, &known);
        if let Some(why) = tail.unreadable {
            self.skip_or_fail(&link.ctx, &link.ctx.explain(why))?;
        }
        let mut is_older = false;
        if let Some(last) = &tail.last {
            let header = &last.header;
            let known = &known.header;
            let is_own = self.is_own_entry(header);
            is_older = header.lineage == known.lineage
                && header.sequence < known.sequence
                && (is_own || known.succeeds(header));
            if is_own && header.changes == known.changes {
                // Only heartbeats differ.
                cursor.view = QueueView::at(last.offset + 1, Some(last.clone()), since_boot());
                return Ok(true);
            } else if !is_older && (!is_own || tail.is_complete()) {
                self.note_divergence(&cursor.view, header);
                return Ok(false);
            }
            if let Some(LastEntry { header: known, .. }) = &mut cursor.view.last {
                known.generation = header.generation;
                known.base = header.base;
            }
        }
        if !link.ctx.queue.state().has_obstacle() {
            tracing::warn!(
                journal = link.ctx.queue.journal,
                broker = link.ctx.queue.broker,
                "the broker has lost or deleted journal entries; writing the pending messages again"
            );
        }
        self.state.needs_reset = true;
        self.load_all();
        let can_refill = self.state.is_loaded || self.load.is_some();
        if is_older
            && can_refill
            && tail.unreadable.is_none()
            && self.has_writer_stopped(&link.ctx, &cursor.view)
        {
            self.announce_refill(link, cursor).await?;
            // The entry in the ownership file may be among the lost ones.
            self.save_if_possible(&link.ctx, &cursor.view).await;
        }
        Ok(true)
    }

    /// Stops at another writer's entry.
    async fn apply_own_entries(
        &mut self,
        link: &Link,
        cursor: &mut Cursor,
        entries: Vec<Entry>,
    ) -> anyhow::Result<NextStep> {
        let mut tombstones = Tombstones::new();
        let mut result = Ok(NextStep::Resume);
        for entry in entries {
            let mut is_earlier_process = false;
            if let Entry::Valid(valid) = &entry {
                let header = &valid.header;
                let expected = cursor.view.header().map(|it| it.sequence.wrapping_add(1));
                let skipped =
                    if expected == Some(header.sequence) { None } else { cursor.view.unreadable };
                if !self.is_own_entry(header) {
                    self.note_divergence(&cursor.view, header);
                    if !self.may_follow(link, &cursor.view) {
                        return Ok(NextStep::GiveUp);
                    }
                    result = Ok(NextStep::Follow);
                    break;
                } else if let Some(Err(err)) =
                    skipped.map(|it| self.skip_or_fail(&link.ctx, &link.ctx.explain(it)))
                {
                    result = Err(err);
                    break;
                }
                is_earlier_process = header.process != link.ctx.journal.process.id;
            }
            cursor.note_handback_request(&entry);
            let Some(observed) = cursor.view.observe(entry, since_boot()) else { continue };
            if observed.follows_gap {
                self.state.needs_reset = true;
            }
            for (record, _) in observed.decode().into_iter().flatten() {
                let Record::Tombstone(key, record) = record else { continue };
                self.journaled_completions.insert(record.ending.id);
                if is_earlier_process {
                    tombstones.insert(record.ending.id, (key, record));
                }
            }
        }
        if complete_all(link, tombstones).await.is_err() {
            // The store may have messages that the queue has completed.
            self.state.is_loaded = false;
            return Ok(NextStep::GiveUp);
        }
        result
    }

    /// Whether the store is known to match the queue as of the view's last entry.
    pub(super) fn may_follow(&self, link: &Link, view: &QueueView) -> bool {
        let state = &self.state;
        let is_fully_journaled = |it: &EntryHeader| {
            it.coverage.is_backfilled() && !it.is_refilling && it.coverage.end <= state.log_limit()
        };
        link.ctx.queue.is_own()
            && link.location.is_none()
            && state.is_loaded
            && !state.needs_reset
            && self.successor.is_none()
            && self.diverged_at.is_none()
            && view.unreadable.is_none()
            && view.header().is_some_and(is_fully_journaled)
    }
}

/// Whether the first resume after a start must wait for the proxy's other queues. A standby
/// that owns one of them may respond for this queue too, using its list of last holds. A new
/// message would make that list stale. See `journal/queue/unreachable.rs`.
fn awaits_handbacks(ctx: &QueueContext, view: &QueueView) -> bool {
    let last = view.header().filter(|it| it.process != ctx.journal.process.id);
    let kind = if ctx.queue.is_own() { last.map(|it| it.kind) } else { None };
    ctx.queue.set_resumes_after(kind);
    let Some(kind) = kind else { return false };
    if !ctx.journal.host.has_peers {
        return false;
    }
    let mut others = ctx.queues.of_journal(&ctx.queue.journal);
    others.retain(|queue| !Arc::ptr_eq(queue, &ctx.queue));
    others.iter().any(|queue| standby_may_own(queue, kind))
}

/// A completion reaches the queue before the disk, so a crash can leave it unrecorded.
async fn complete_all(link: &Link, tombstones: Tombstones) -> anyhow::Result<()> {
    if tombstones.is_empty() {
        return Ok(());
    }
    let store = link.ctx.journal.store();
    while let Err(err) = store.wait_ready(Instant::now() + LOOKUP_TIMEOUT).await {
        let may_load = link.read_tail().await.is_ok_and(|tail| tail.has_all_messages());
        if may_load || link.ctx.is_done() || !matches!(err, LookupError::NotReady) {
            return Err(err.into());
        }
        link.ctx.set_problem(Some(format!("waiting for the key index: {err}")));
        sleep(POLL_INTERVAL).await;
    }
    let completions: Vec<_> = tombstones.into_values().collect();
    Ok(store.discard_all(&completions).await.map(drop)?)
}
