//! Follows a queue that this directory does not own, and claims it when its owner is gone.

mod copy_space;
mod long_poll;
mod old_copies;
mod replay;
mod takeover;

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use tokio::time::sleep;

use self::copy_space::Reclaim;
use self::long_poll::await_entry;
use self::old_copies::OldCopies;
use self::replay::{Replay, open_copies};
pub(super) use self::takeover::Takeover;
use super::POLL_INTERVAL;
use super::context::QueueContext;
use super::cursor::Cursor;
use super::link::Link;
use super::missed_changes::MissedChanges;
use super::read::PrefetchedPage;
use crate::clock::{EpochMs, since_boot};
use crate::journal::broker::view::QueueView;
use crate::journal::format::entry::PROBE;
use crate::journal::format::header::{EntryHeader, EntryKind};
use crate::journal::host::OnOpenError;
use crate::journal::queue::state::{CopiesState, Mode, Ownership, ReplayState, Silence};
use crate::overrides::Overrides;
use crate::shutdown::Stage;

const MAX_SKEW_MS: i64 = 100;
/// Skew is reported once this many consecutive entries show it.
const SKEW_SAMPLES: u32 = 5;
/// How often the peers are asked while the roster blocks a claim.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(2);

/// None of the store's messages is in the queue.
#[derive(Default)]
pub(super) struct Standby {
    replay: Option<Replay>,
    old_copies: Option<OldCopies>,
    reclaim: Option<Reclaim>,
    /// A probe or a claim has failed, and nothing has been appended since.
    has_failed_append: bool,
    has_opened_saved_copies: bool,
}

/// The owner's activity, as seen between two reads at the end of the queue.
#[derive(Default)]
struct OwnerWatch {
    /// The wall time before the previous read, and the last sequence number after it.
    previous: Option<(EpochMs, u64)>,
    /// [`EntryHeader::changes`] after the previous read, and whether that read has raised it.
    changes: u64,
    has_new_changes: bool,
    is_alive: bool,
    skewed_entries: u32,
    next_request: Duration,
    /// When the broker first stored a probe on this connection.
    probed_at: Option<Duration>,
    next_probe: Duration,
    /// Why this proxy does not request a handback.
    refusal: Option<String>,
}

/// Whether this proxy may claim another proxy's queue at once after this release.
fn is_released_to_standby(ctx: &QueueContext, cursor: &Cursor, release: &EntryHeader) -> bool {
    if ctx.is_writer(release) {
        // This proxy was restarted during its load.
        !release.is_loaded && release.process != ctx.journal.process.id
    } else {
        // The writer has stopped gracefully, and all its acknowledged messages are in the queue.
        !ctx.is_handback_requested(cursor, release) && !release.lacks_writers_messages()
    }
}

fn ownership(ctx: &QueueContext, cursor: &Cursor) -> Ownership {
    let Some(last) = cursor.view.header() else { return Ownership::Unclaimed };
    match last.kind {
        EntryKind::Retire => Ownership::Retired,
        EntryKind::Release if is_released_to_standby(ctx, cursor, last) => Ownership::Released,
        EntryKind::Release => Ownership::ReleasedToNamedProxy,
        EntryKind::Data if cursor.unfinished_claim == Some(last.owner) => {
            Ownership::UnfinishedClaim
        }
        EntryKind::Data | EntryKind::HandbackRequest => Ownership::Leased,
    }
}

fn silence(view: &QueueView, lease: Duration) -> Silence {
    let now = since_boot();
    if view.is_abandoned(2 * lease, now) {
        Silence::VeryLong
    } else if view.is_abandoned(lease, now) {
        Silence::Long
    } else {
        Silence::Short
    }
}

fn is_owned_by_standby(ctx: &QueueContext, view: &QueueView) -> bool {
    ctx.queue.is_own() && view.header().is_some_and(|it| !ctx.is_writer(it))
}

async fn wait_for_next_read(
    link: &Link,
    view: &QueueView,
    watch: &mut OwnerWatch,
    is_blocked: bool,
) {
    sleep(POLL_INTERVAL).await;
    if !is_blocked && watch.is_idle() && await_entry(link, view).await {
        watch.on_wait_end(link.ctx.journal.wall_ms());
    }
}

impl Standby {
    /// Returns when this proxy has claimed the queue, is done, or must use another broker.
    pub(super) async fn run(
        &mut self,
        link: &mut Link,
        cursor: &mut Cursor,
        missed: &mut MissedChanges,
    ) -> anyhow::Result<Option<Takeover>> {
        assert!(link.ctx.queue.outbox.lock().expiry().is_none(), "a standby has no lease");
        self.prepare_replay(link, &mut cursor.view).await?;
        link.ctx.queue.begin_reading();
        let mut watch = OwnerWatch::default();
        let mut prefetched: Option<PrefetchedPage> = None;
        while !link.ctx.is_done() && link.follow_location() {
            let started = prefetched.as_ref().map_or_else(since_boot, |it| it.started);
            let started_ms = link.ctx.journal.wall_ms();
            missed.apply(link).await?;
            let Some(is_last) = self.copy_page(link, cursor, &mut prefetched).await? else {
                self.start_replay(link, &mut cursor.view).await?;
                continue;
            };
            link.ctx.extend_fence_after_read(started);
            if !is_last {
                link.ctx.report_applied(&cursor.view);
                continue;
            }
            cursor.has_caught_up = true;
            self.adopt_locations(&link.ctx, &cursor.view).await?;
            self.resolve_old_copies(&link.ctx, &cursor.view).await?;
            watch.observe(&link.ctx, &cursor.view, started_ms);
            let is_unused = cursor.view.unreadable.is_none()
                && cursor.view.header().is_none_or(|it| it.kind == EntryKind::Retire);
            link.ctx.queue.record_end(started, is_unused);
            if is_unused && link.ctx.queue.commands.wants_retire.load(Ordering::Acquire) {
                link.ctx.forget_queue(&mut cursor.view, Mode::Retired);
                break;
            }
            if is_unused && link.location.is_some() {
                self.leave_ended_queue(link, &mut cursor.view);
                break;
            }
            self.expire_forced_takeover(&link.ctx, &cursor.view, &watch);
            let obstacle = self.obstacle(&link.ctx, &cursor.view);
            // Decided once, so that no claim skips the check of the roster.
            let may_claim = obstacle.is_none()
                && watch.could_owner_have_written(link, &cursor.view, self).await?
                && self.may_claim(&link.ctx, cursor);
            if may_claim && let Some(problem) = link.ctx.explain_listed_owner(&cursor.view).await {
                link.ctx.set_obstacle(problem);
                sleep(BLOCKED_INTERVAL).await;
                continue;
            }
            self.has_failed_append &= !watch.is_alive && (link.ctx.queue.is_own() || !is_unused);
            if let Some(cause) = &obstacle {
                link.ctx.set_obstacle(cause.clone());
            } else if !self.has_failed_append {
                // A successful read does not clear the report of a failed append.
                let conflict = self.name_conflict(&link.ctx, cursor, watch.is_alive);
                link.ctx.set_problem(conflict.or(watch.refusal.clone()));
            }
            link.ctx.report_applied(&cursor.view);
            let is_running = link.ctx.journal.parts.stopping.stage() == Stage::Running;
            let wants_handback = obstacle.is_none() && is_owned_by_standby(&link.ctx, &cursor.view);
            if is_running && may_claim {
                match self.claim(link, cursor, missed).await? {
                    None => continue,
                    takeover => return Ok(takeover),
                }
            } else if is_running && wants_handback && started >= watch.next_request {
                watch.next_request = started + link.ctx.journal.settings.lease;
                watch.refusal = self.explain_no_handback(link, &cursor.view).await?;
                if watch.refusal.is_none() {
                    link.request_handback(&cursor.view).await?;
                }
            }
            wait_for_next_read(link, &cursor.view, &mut watch, obstacle.is_some()).await;
        }
        Ok(None)
    }

    pub(super) async fn work_offline(
        &mut self,
        ctx: &QueueContext,
        view: &mut QueueView,
    ) -> anyhow::Result<()> {
        if ctx.is_dropped() {
            self.set_dropped_copies_aside(ctx).await?;
        } else if !ctx.queue.is_own() {
            self.open_saved_copies(ctx).await;
        }
        if ctx.queue.commands.wants_retire.load(Ordering::Acquire) {
            ctx.forget_queue(view, Mode::Retired);
        }
        Ok(())
    }

    /// Opens the copies of an earlier process, which lookups search if the queue's owner stops. The
    /// next connection reports any error.
    async fn open_saved_copies(&mut self, ctx: &QueueContext) {
        let is_first_try = !std::mem::replace(&mut self.has_opened_saved_copies, true);
        if is_first_try && self.replay.is_none() && self.old_copies.is_none() {
            let saved = open_copies(ctx, OnOpenError::Keep).await;
            *ctx.queue.saved_copies.lock() = saved.ok().flatten();
        }
    }

    fn has_copies(&self) -> bool {
        self.replay.as_ref().is_some_and(|replay| replay.copies.len() > 0)
    }

    fn is_complete(&self) -> bool {
        self.replay.as_ref().is_some_and(Replay::is_complete)
    }

    fn name_conflict(&self, ctx: &QueueContext, cursor: &Cursor, is_alive: bool) -> Option<String> {
        let name = &ctx.journal.settings.name;
        let has_same_name = cursor.view.header().is_some_and(|it| ctx.is_writer(it));
        let is_conflict = is_alive && has_same_name && !self.may_claim(ctx, cursor);
        ctx.queue.set_name_conflict(is_conflict);
        if !is_conflict {
            return None;
        }
        Some(format!(
            "another running proxy is also named {name}, and owns this journal: give one of \
             them another --name and an empty --data-dir"
        ))
    }

    /// Cancels a forced takeover once a running owner has cleared the obstacle. It must not apply
    /// to a later obstacle, which the operator has not seen.
    fn expire_forced_takeover(&self, ctx: &QueueContext, view: &QueueView, watch: &OwnerWatch) {
        if watch.is_alive && self.explain_untrusted_copies(ctx, view).is_none() {
            ctx.queue.commands.skips_unreadable.store(false, Ordering::Release);
        }
    }

    /// Why this proxy must not take the queue over.
    fn obstacle(&self, ctx: &QueueContext, view: &QueueView) -> Option<String> {
        if self.has_copies()
            && let Some(rejection) = ctx.journal.store().rejection()
        {
            return Some(format!("cannot take over: {rejection}"));
        } else if ctx.queue.commands.skips_unreadable.load(Ordering::Acquire) {
            return None;
        }
        self.explain_untrusted_copies(ctx, view)
    }

    /// The obstacles that an operator can overrule.
    fn explain_untrusted_copies(&self, ctx: &QueueContext, view: &QueueView) -> Option<String> {
        let replay = self.replay.as_ref()?;
        let cause = match (replay.gap, view.unreadable) {
            (Some((_, Some(why))), _) | (_, Some(why)) => ctx.explain(why),
            (None, None) if !self.is_truncated(view) && !replay.is_refilling => {
                self.explain_expired_base(ctx, view)?
            }
            _ => format!(
                "the broker has lost entries, or they are corrupt; a running owner writes them \
                 again. {}",
                ctx.force_hint()
            ),
        };
        Some(format!("cannot take over: {cause}"))
    }

    /// The silent owner may only be restarting. After a takeover, it would set its messages aside.
    fn explain_expired_base(&self, ctx: &QueueContext, view: &QueueView) -> Option<String> {
        let settings = &ctx.journal.settings;
        let owner = &view.header()?.writer;
        let is_blocked = !self.is_complete()
            && *owner != settings.name
            && view.is_abandoned(settings.lease, since_boot());
        if is_blocked { Some(ctx.explain_deleted_entries(owner)) } else { None }
    }

    fn may_claim(&self, ctx: &QueueContext, cursor: &Cursor) -> bool {
        let is_forced = ctx.queue.commands.skips_unreadable.load(Ordering::Acquire);
        self.replay_state(ctx, cursor).may_claim(ctx.queue.is_own(), is_forced)
    }

    fn replay_state(&self, ctx: &QueueContext, cursor: &Cursor) -> ReplayState {
        let view = &cursor.view;
        let copies = if view.unreadable.is_none() && self.is_complete() {
            CopiesState::Complete
        } else if self.has_copies() {
            CopiesState::Partial
        } else {
            CopiesState::Missing
        };
        ReplayState {
            copies,
            ownership: ownership(ctx, cursor),
            silence: silence(view, ctx.journal.settings.lease),
            is_last_writer: view.header().is_some_and(|it| ctx.is_writer(it)),
        }
    }

    /// Why this proxy must not request a handback: the owner's store may be the only complete copy,
    /// and a handback would remove it. Or this disk is too full.
    async fn explain_no_handback(
        &self,
        link: &Link,
        view: &QueueView,
    ) -> anyhow::Result<Option<String>> {
        let Some(header) = view.header() else { return Ok(None) };
        let owner = &header.writer;
        if !link.ctx.has_room_for_handback() {
            return Ok(Some(format!(
                "{owner} keeps the journal until this disk has room for its messages; enlarge the \
                 volume or delete other data"
            )));
        }
        let (min, _) = link.connection.bounds().await?;
        if self.is_complete() && header.base.offset >= min {
            return Ok(None);
        }
        Ok(Some(format!(
            "the broker has deleted entries, so {owner} keeps the journal until it has compacted \
             it; its status says if that is paused"
        )))
    }

    /// Merges the queue's renames and moves into the overrides. Call it at the queue's end.
    async fn adopt_locations(&self, ctx: &QueueContext, view: &QueueView) -> anyhow::Result<()> {
        let Some(replay) = &self.replay else { return Ok(()) };
        let locations = replay.overrides.locations();
        if locations != Overrides::default() {
            let overrides = &ctx.journal.parts.overrides;
            overrides.merge(&[locations]).await.context("cannot write steering.json")?;
        }
        if view.unreadable.is_none() && !replay.has_unreadable_gap() {
            ctx.queue.mark_read();
        }
        Ok(())
    }

    /// Leaves a queue that has been retired under its former name: no new message can get into it.
    fn leave_ended_queue(&mut self, link: &Link, view: &mut QueueView) {
        link.rule_out();
        self.drop_replay(&link.ctx);
        view.last = None;
    }
}

impl OwnerWatch {
    /// Whether the broker has accepted writes for long enough that the owner's silence counts. A
    /// busy broker may keep the owner from announcing lost entries, so the wait starts with the
    /// first stored probe. A broker that may lose entries is probed until the takeover timeout
    /// ends. A rejected probe restarts that timeout.
    async fn could_owner_have_written(
        &mut self,
        link: &Link,
        view: &QueueView,
        standby: &mut Standby,
    ) -> anyhow::Result<bool> {
        let lease = link.ctx.journal.settings.lease;
        let process = link.ctx.journal.process.id;
        let is_by_other = |it: &EntryHeader| it.kind == EntryKind::Data && it.process != process;
        if self.is_alive || !view.header().is_some_and(is_by_other) {
            return Ok(true);
        }
        let now = since_boot();
        let has_waited = self.probed_at.is_some_and(|at| now >= at + lease);
        let is_waiting = !has_waited || !view.is_abandoned(lease, now);
        let may_lose_entries = link.facts().may_lose_entries();
        let needs_probe = match self.probed_at {
            // The owner has missed a heartbeat.
            None => view.silent_for(now) >= lease * 2 / 5,
            Some(_) => may_lose_entries && is_waiting && now >= self.next_probe,
        };
        if needs_probe {
            self.next_probe = since_boot() + lease / 5;
            let appended = link.connection.append(Bytes::from_static(PROBE), false).await;
            standby.has_failed_append = appended.is_err();
            // A failure ends the connection, which restarts the takeover timeout.
            appended?;
            self.probed_at.get_or_insert_with(since_boot);
        }
        Ok(has_waited)
    }

    /// A sign of skew is verified with frequent reads, because they bound it more reliably.
    fn is_idle(&self) -> bool {
        !self.has_new_changes && self.skewed_entries == 0
    }

    /// An earlier entry would have ended the wait.
    fn on_wait_end(&mut self, now_ms: EpochMs) {
        if let Some((earliest_ms, _)) = &mut self.previous {
            *earliest_ms = (now_ms - POLL_INTERVAL.as_millis() as i64).max(*earliest_ms);
        }
    }

    /// A new entry was written between the previous read and this one, which bounds the skew.
    fn observe(&mut self, ctx: &QueueContext, view: &QueueView, started_ms: EpochMs) {
        let changes = view.header().map_or(0, |it| it.changes);
        self.has_new_changes = std::mem::replace(&mut self.changes, changes) != changes;
        let Some(header) = view.header() else { return };
        let previous = self.previous.replace((started_ms, header.sequence));
        if let Some((earliest_ms, _)) = previous.filter(|(_, seen)| *seen != header.sequence) {
            let possible_ms = header.wall_ms.max(earliest_ms).min(ctx.journal.wall_ms());
            let skew_ms = header.wall_ms.saturating_sub(possible_ms);
            let is_skewed = skew_ms.saturating_abs() > MAX_SKEW_MS;
            self.skewed_entries = if is_skewed { self.skewed_entries + 1 } else { 0 };
            self.is_alive = true;
            let is_steady = self.skewed_entries >= SKEW_SAMPLES;
            ctx.queue.diagnostics.lock().skew_ms = is_steady.then_some(skew_ms);
        }
    }
}
