//! The owner's loop: appends changes and heartbeats, and releases the queue.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::base_without_cancels::record_missing_cancels;
use super::load::Load;
use super::rewrite::{RewriteProgress, Rewriter};
use super::{Tenure, TenureStatus};
use crate::clock::{EpochMs, since_boot};
use crate::journal::broker::view::QueueView;
use crate::journal::format::header::{Base, EntryHeader, EntryKind};
use crate::journal::format::record::put_overrides;
use crate::journal::queue::Queue;
use crate::journal::queue::outbox::{Acknowledgment, Batch};
use crate::journal::queue::state::Mode;
use crate::journal::queue::transitions::EntryEffects;
use crate::journal::worker::{Cursor, Link, QueueContext};

/// How often the position is saved while records are appended, and while none are.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// How long a release waits for deliveries in flight.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the loop checks on work that does not wake it.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The state of one period of ownership on one connection.
#[derive(Default)]
struct Session {
    rewriter: Rewriter,
    next_heartbeat: Duration,
    /// The kind of the final entry, and when to stop waiting for deliveries.
    release: Option<(EntryKind, Duration)>,
    /// Set once the queue has the retire entry.
    mode_after_retire: Option<Mode>,
    overrides_version: Option<u64>,
    /// When the position was saved, and [`EntryHeader::changes`] at that time.
    saved: (Duration, u64),
}

/// Whether a release must wait beyond its deadline. Later cancels do not delay it further.
fn must_flush_cancels(ctx: &QueueContext, view: &QueueView, deadline: Duration) -> bool {
    let outbox = ctx.queue.outbox.lock();
    let is_caught_up = view.header().is_some_and(|it| it.coverage.end >= outbox.buffered_from());
    // Tombstones follow the catch-up, which a failed store may never complete.
    let can_append = is_caught_up || !ctx.journal.store().has_failed();
    can_append && outbox.cancels.has_any_before(deadline)
}

impl Session {
    /// Appends once, or waits. Returns whether this proxy still owns the queue.
    async fn step(
        &mut self,
        link: &Link,
        cursor: &mut Cursor,
        tenure: &mut Tenure,
    ) -> anyhow::Result<bool> {
        tenure.poll_load(&link.ctx, &cursor.view).await?;
        let Some(last) = cursor.view.header() else {
            return Ok(false);
        };
        let is_loaded = tenure.state.is_loaded;
        let mut header = EntryHeader { kind: EntryKind::Data, is_loaded, ..last.clone() };
        tenure.load_all_if_needed(link, &cursor.view, &header);
        let was_interrupted = header.is_refilling && tenure.refill_base.is_none();
        if (tenure.state.needs_reset || was_interrupted) && is_loaded {
            return self.start_refill(link, cursor, tenure, header).await;
        }
        let is_refilled = is_loaded && header.is_refilling && header.coverage.is_backfilled();
        if is_refilled && let Some(base) = tenure.refill_base {
            header.base = base;
            header.is_refilling = false;
        }
        if self.release.is_none() {
            self.begin_release(link, cursor, tenure, &header);
        }
        let now = since_boot();
        // The changes before a release do not linger.
        let full_bytes = if self.release.is_some() { 0 } else { link.facts().part_bytes };
        let next_change = link.ctx.queue.outbox.lock().next_append(full_bytes);
        if let Some((kind, deadline)) = self.release
            && ((now >= deadline && !must_flush_cancels(&link.ctx, &cursor.view, deadline))
                || is_drained(&link.ctx))
        {
            return self.release(link, cursor, tenure, EntryHeader { kind, ..header }).await;
        }
        if self.rewriter.poll(link, &cursor.view, is_loaded, &header) {
            // A pass includes the overrides.
            self.overrides_version = None;
        }
        tenure.rewrite_progress = self.rewriter.progress;
        let overrides = &link.ctx.journal.parts.overrides;
        let is_caught_up = header.coverage.end >= link.ctx.queue.outbox.lock().buffered_from();
        let is_urgent = is_refilled
            || link.ctx.may_clear_awaits_backfill(&header)
            || self.overrides_version != Some(overrides.version())
            || (is_caught_up && tenure.load.as_ref().is_some_and(Load::is_stored));
        let next_change = if is_caught_up { next_change } else { None };
        let due = [Some(self.next_heartbeat), next_change, self.rewriter.next_append()];
        let due = due.into_iter().flatten().min().unwrap_or_default();
        if !is_urgent && now < due {
            let is_busy =
                self.rewriter.is_listing() || self.release.is_some() || tenure.is_load_busy();
            let limit = if is_busy { BUSY_POLL_INTERVAL } else { Duration::MAX };
            drop(timeout((due - now).min(limit), link.ctx.queue.wakeup.notified()).await);
            return Ok(true);
        }
        let batch = self.collect(link, &mut header);
        self.append_all(link, cursor, tenure, header, &batch).await
    }

    /// Takes the waiting changes, and updates the header to include them.
    fn collect(&mut self, link: &Link, header: &mut EntryHeader) -> Batch {
        let part_bytes = link.facts().part_bytes;
        let overrides = &link.ctx.journal.parts.overrides;
        link.ctx.queues.extend_coverage(&link.ctx.queue);
        let batch = link.ctx.queue.outbox.lock().batch(header.coverage.end, part_bytes);
        let mut batch = batch.unwrap_or(Batch { end: header.coverage.end, ..Batch::default() });
        header.coverage.end = batch.end;
        let version = overrides.version();
        if self.overrides_version.replace(version) != Some(version) {
            put_overrides(&mut batch.records, &overrides.current());
        }
        self.rewriter.fill(&mut batch, header, part_bytes, link.ctx.journal.settings.rate);
        batch
    }

    /// Checks the invariants of `docs/design/journal.md` that concern an owner's entry.
    fn assert_may_append(
        &self,
        ctx: &QueueContext,
        view: &QueueView,
        tenure: &Tenure,
        header: &EntryHeader,
    ) {
        assert!(tenure.is_process_saved, "a restart must recognize this process's entries");
        assert_eq!(header.owner, tenure.state.owner(), "only the owner appends");
        assert_eq!(ctx.queue.mode(), Mode::Journaled, "journaled messages need a lease");
        let may_deliver = self.release.is_none() || ctx.queue.outbox.lock().expiry().is_some();
        assert!(header.kind == EntryKind::Data || !may_deliver, "the lease ends before a release");
        let keeps_base = view.header().is_some_and(|last| last.base == header.base);
        assert!(keeps_base || tenure.state.is_loaded, "only a complete store moves the base");
    }

    /// Appends the records in as many parts as they need. Only the last part changes the state.
    async fn append_all(
        &mut self,
        link: &Link,
        cursor: &mut Cursor,
        tenure: &mut Tenure,
        last_header: EntryHeader,
        batch: &Batch,
    ) -> anyhow::Result<bool> {
        self.assert_may_append(&link.ctx, &cursor.view, tenure, &last_header);
        let key = link.ctx.journal.keys.current();
        let lease = link.ctx.journal.settings.lease;
        let part_bytes = link.facts().part_bytes;
        let count = batch.records.len().div_ceil(part_bytes).max(1);
        let parts = batch.records.chunks(part_bytes).chain([&[][..]]).take(count);
        let previous = cursor.view.header().cloned().unwrap_or_default();
        for (index, records) in parts.enumerate() {
            let is_last_part = index + 1 == count;
            let state = if is_last_part { &last_header } else { &previous };
            let kind = last_header.kind;
            let part = index as u32;
            let header = EntryHeader { kind, part, is_last_part, ..state.clone() };
            let Some(appended) = link.append(cursor, (header, records), &key, true).await? else {
                return Ok(false);
            };
            let last_number = if is_last_part { batch.last_number } else { 0 };
            if !appended.is_replicated && tenure.has_unsaved_reschedule(link, &cursor.view) {
                if !is_last_part {
                    // A restart in the middle of an entry would miss its tombstones.
                    continue;
                }
                tenure.save_before_confirming(&link.ctx, &cursor.view, last_number).await?;
            }
            let until_ms =
                cursor.view.header().map_or(EpochMs::MIN, EntryHeader::delivered_until_ms);
            link.ctx.report_applied(&cursor.view);
            let mut outbox = link.ctx.queue.outbox.lock();
            outbox.limit_due_times(until_ms);
            outbox.confirm(&Acknowledgment {
                coverage: state.coverage,
                last_number,
                lease: self.release.is_none().then_some(appended.sent + lease),
            });
            outbox.linger_after(batch, appended.sent);
            drop(outbox);
            if !is_last_part {
                // This part may have granted the lease.
                link.ctx.queue.wake_waiters();
            }
            link.ctx.extend_fence_after_append(appended.sent);
            self.next_heartbeat = appended.sent + link.ctx.journal.heartbeat_interval();
        }
        self.after_append(&link.ctx, cursor, tenure, &previous);
        Ok(true)
    }

    fn after_append(
        &mut self,
        ctx: &QueueContext,
        cursor: &mut Cursor,
        tenure: &mut Tenure,
        previous: &EntryHeader,
    ) {
        let Some(header) = cursor.view.header() else { return };
        let is_loaded = tenure.state.is_loaded;
        let is_compacted = header.base != previous.base;
        let mut diagnostics = ctx.queue.diagnostics.lock();
        diagnostics.follow(header);
        diagnostics.compacted_ms = Some(header.base.wall_ms);
        diagnostics.is_compacting = self.rewriter.is_compacting();
        drop(diagnostics);
        ctx.queue.record_append(&EntryEffects {
            header,
            is_loaded,
            has_new_base: is_compacted,
            overrides_version: self.overrides_version.unwrap_or_default(),
        });
        if is_compacted && header.generation == previous.generation {
            ctx.metrics.compactions.inc();
            let Queue { journal, broker, .. } = &*ctx.queue;
            let bytes = header.replay_bytes();
            tracing::info!(journal, broker, bytes, "journal compacted");
        }
        let now = since_boot();
        let changes = header.changes;
        let interval = if changes == self.saved.1 { IDLE_SAVE_INTERVAL } else { SAVE_INTERVAL };
        if now >= self.saved.0 + interval && tenure.save_in_background(ctx, &cursor.view) {
            self.saved = (now, changes);
        }
        if ctx.queue.state().problem.is_some() {
            ctx.set_problem(None);
        }
        if !tenure.journaled_completions.is_empty() && ctx.queue.outbox.lock().is_empty() {
            tenure.journaled_completions = HashSet::new();
        }
        cursor.has_caught_up = true;
        tenure.must_wait = false;
    }

    /// Makes the backfill write every pending message again. The old entries remain the base until
    /// it is complete: they may lack tombstones, but they are all that a successor would have.
    async fn start_refill(
        &mut self,
        link: &Link,
        cursor: &mut Cursor,
        tenure: &mut Tenure,
        mut header: EntryHeader,
    ) -> anyhow::Result<bool> {
        let key = link.ctx.journal.keys.current();
        let stored_end = {
            let mut outbox = link.ctx.queue.outbox.lock();
            outbox.drop_holds();
            outbox.stored_end()
        };
        link.ctx.mark_refilling(&cursor.view, &mut header, &key, stored_end);
        *self = Session::default();
        tenure.refill_base = None;
        tenure.rewrite_progress = RewriteProgress::default();
        let base = link.ctx.next_base(&cursor.view, key.id);
        let is_owner = self.append_all(link, cursor, tenure, header, &Batch::default()).await?;
        if is_owner {
            tenure.refill_base = Some(Base { offset: cursor.view.next - 1, ..base });
            link.ctx.queue.commands.skips_unreadable.store(false, Ordering::Release);
            tenure.state.needs_reset = false;
            tenure.save(&link.ctx, &cursor.view).await?;
        }
        Ok(is_owner)
    }

    /// Stops deliveries if there is a reason to release the queue.
    fn begin_release(
        &mut self,
        link: &Link,
        cursor: &mut Cursor,
        tenure: &Tenure,
        header: &EntryHeader,
    ) {
        let is_loaded = tenure.state.is_loaded;
        let kind = if link.ctx.journal.is_finished() {
            EntryKind::Release
        } else if is_loaded
            && (link.ctx.queue.commands.wants_retire.load(Ordering::Acquire)
                || link.should_auto_retire())
        {
            EntryKind::Retire
        } else if link.ctx.is_handback_requested(cursor, header)
            && tenure.may_hand_back()
            && is_replayable(&link.ctx, header)
        {
            let Queue { journal, broker, .. } = &*link.ctx.queue;
            tracing::info!(journal, broker, "handing the journal back");
            EntryKind::Release
        } else if tenure.may_hand_back()
            && is_replayable(&link.ctx, header)
            && !header.lacks_messages_of(&link.ctx.queue.journal)
            && link.ctx.begin_full_disk_release()
        {
            let Queue { journal, broker, .. } = &*link.ctx.queue;
            tracing::warn!(journal, broker, "the disk is full; releasing the journal to a standby");
            EntryKind::Release
        } else {
            return;
        };
        cursor.asked_owner = None;
        link.ctx.queue.outbox.lock().revoke_lease();
        self.release = Some((kind, since_boot() + RELEASE_TIMEOUT));
    }

    async fn release(
        &mut self,
        link: &Link,
        cursor: &mut Cursor,
        tenure: &mut Tenure,
        mut header: EntryHeader,
    ) -> anyhow::Result<bool> {
        let is_retiring = header.kind == EntryKind::Retire;
        // The former name may return, and its new messages must then be journaled.
        let is_automatic = link.location.is_some()
            && !link.ctx.queue.commands.wants_retire.load(Ordering::Acquire);
        if is_retiring {
            link.ctx.start_generation(&cursor.view, &mut header, &link.ctx.journal.keys.current());
        }
        link.ctx.queues.extend_coverage(&link.ctx.queue);
        let unsent = link.ctx.queue.outbox.lock().batch(header.coverage.end, 0);
        if let Some(batch) = unsent.filter(|batch| batch.records.is_empty()) {
            header.coverage.end = batch.end;
        }
        if !self.append_all(link, cursor, tenure, header, &Batch::default()).await? {
            return Ok(false);
        }
        if is_retiring {
            self.mode_after_retire = Some(if is_automatic { Mode::Local } else { Mode::Retired });
        } else {
            // If no other proxy claims the queue, this one resumes after the takeover timeout.
            tenure.must_wait = true;
            // This fails if the store has failed, and a restart then reads more entries.
            tenure.save_if_possible(&link.ctx, &cursor.view).await;
            if link.ctx.journal.is_finished() {
                tenure.save_unfinished_load(link, &cursor.view).await;
            }
        }
        Ok(false)
    }
}

/// Whether a reader of the queue gets every pending message.
fn is_replayable(ctx: &QueueContext, header: &EntryHeader) -> bool {
    header.coverage.is_backfilled() && !header.is_refilling && !ctx.queue.state().has_expired_base()
}

fn is_drained(ctx: &QueueContext) -> bool {
    let outbox = ctx.queue.outbox.lock();
    !outbox.permit.has_attempts() && outbox.is_empty()
}

/// Returns after a release, or when another entry that may be valid has come first.
pub(super) async fn own(
    link: &Link,
    cursor: &mut Cursor,
    tenure: &mut Tenure,
) -> anyhow::Result<TenureStatus> {
    let was_retired = cursor.view.header().is_some_and(|it| it.kind == EntryKind::Retire);
    tenure.state.needs_reset |= was_retired;
    link.ctx.queue.stored.lock().checked_until_ms = None;
    tenure.register_process(&link.ctx, &cursor.view).await?;
    link.record_move(tenure.state.owner()).await?;
    // A forced takeover ends with its refill, or here if it needs none.
    link.ctx.queue.commands.skips_unreadable.fetch_and(tenure.state.needs_reset, Ordering::AcqRel);
    record_missing_cancels(&link.ctx, &cursor.view).await?;
    // A forced redirect applies until the broker accepts an entry. Otherwise a broker that serves
    // only reads would suspend deliveries and cancels during every attempt to write.
    let is_forced = link.ctx.journal.parts.overrides.current().is_forced(&link.ctx.queue.broker);
    if is_forced && tenure.state.is_loaded && link.ctx.queue.mode() == Mode::Forced {
        tenure.announce_refill(link, cursor).await?;
    }
    link.ctx.queue.require_lease();
    link.ctx.queue.diagnostics.lock().rewrite_problem = None;
    let rewriter = Rewriter::resume(tenure.rewrite_progress);
    let mut session = Session { rewriter, ..Session::default() };
    while session.step(link, cursor, tenure).await? {}
    if let Some(mode) = session.mode_after_retire.clone() {
        tenure.end(&link.ctx, &mut cursor.view, mode).await?;
        let Queue { journal, broker, .. } = &*link.ctx.queue;
        tracing::info!(journal, broker, "journal retired");
    }
    link.ctx.queue.outbox.lock().revoke_lease();
    link.ctx.queue.begin_waiting();
    Ok(session.mode_after_retire.map_or(TenureStatus::Kept, |_| TenureStatus::Ended))
}
