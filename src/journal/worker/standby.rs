//! Follows a queue that this directory does not own, and claims it when its owner is gone.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use rand::Rng;
use tokio::time::sleep;

use super::unread_brokers::Wait;
use super::{POLL_INTERVAL, Worker};
use crate::api::journal::Role;
use crate::clock::{EpochMs, since_boot};
use crate::dispatch::overrides::Overrides;
use crate::journal::copies::Copies;
use crate::journal::coverage::Coverage;
use crate::journal::entry::{Entry, PROBE, Unreadable};
use crate::journal::header::{EntryHeader, EntryKind};
use crate::journal::host::Connection;
use crate::journal::outbox::Mode;
use crate::journal::owner_state::OwnerState;
use crate::journal::record::{Record, decode_all};
use crate::journal::view::QueueView;
use crate::shutdown::Stage;

const MAX_SKEW_MS: i64 = 100;
/// Skew is reported once this many consecutive entries show it.
const SKEW_SAMPLES: u32 = 5;
/// How often a claim that waits for another broker is checked, which may read its whole topic.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(2);

/// The copies, and how far they can be trusted.
pub(super) struct Replay {
    pub(super) copies: Arc<Copies>,
    pub(super) overrides: Overrides,
    generation: Option<u64>,
    /// The offset of the base when the replay started.
    base_offset: Option<u64>,
    /// The broker had deleted the entries before this offset. Holds may be missing.
    expired_before: Option<u64>,
    /// Entries before this offset are missing, for this reason. Tombstones may be missing too.
    gap: Option<(u64, Option<Unreadable>)>,
}

impl Replay {
    pub(super) fn is_complete(&self) -> bool {
        self.expired_before.is_none() && self.gap.is_none()
    }

    pub(super) fn has_unreadable_gap(&self) -> bool {
        matches!(self.gap, Some((_, Some(_))))
    }

    /// Whether starting again at this entry's base gives a better result.
    fn is_superseded_by(&self, header: &EntryHeader) -> bool {
        let missing_before = self.expired_before.max(self.gap.map(|(offset, _)| offset));
        self.generation != Some(header.generation)
            || (missing_before.is_some_and(|offset| header.base.offset >= offset)
                && self.base_offset != Some(header.base.offset))
    }
}

/// The owner's activity, as seen between two reads at the end of the queue.
#[derive(Default)]
struct OwnerWatch {
    /// The wall time before the previous read, and the last sequence number after it.
    previous: Option<(EpochMs, u64)>,
    is_alive: bool,
    skewed_entries: u32,
    next_request: Duration,
    /// When the broker first stored a probe on this connection.
    probed_at: Option<Duration>,
    /// Why this proxy does not request a handback.
    refusal: Option<String>,
}

impl Worker {
    /// Returns when this proxy has claimed the queue, is done, or must use another broker.
    pub(super) async fn stand_by(&mut self, connection: &Connection) -> anyhow::Result<()> {
        assert!(self.load.is_none(), "a standby loads nothing");
        assert!(self.queue.outbox.lock().expiry().is_none(), "a standby has no lease");
        if self.replay.is_none() || !self.verify_view(connection).await? {
            self.start_replay(connection).await?;
        }
        self.set_role(Role::Standby);
        let mut watch = OwnerWatch::default();
        while !self.is_done() && self.follow_location() {
            let (started, started_ms) = (since_boot(), self.context.wall_ms());
            let Some(is_last) = self.copy_page(connection).await? else {
                self.start_replay(connection).await?;
                continue;
            };
            if !is_last {
                continue;
            }
            self.backoff.reset();
            self.adopt_locations().await?;
            self.resolve_old_copies().await?;
            self.watch_owner(&mut watch, started_ms);
            let is_unused = self.view.unreadable.is_none()
                && self.view.header().is_none_or(|it| it.kind == EntryKind::Retire);
            self.report_unused(is_unused, started);
            if is_unused && self.queue.wants_retire.load(Ordering::Acquire) {
                return self.forget_queue(Mode::Retired).await;
            }
            if is_unused && self.location.is_some() {
                self.leave_ended_queue();
                return Ok(());
            }
            let obstacle = self.obstacle();
            // Decided once, so that no claim skips the check of the other brokers.
            let may_claim = obstacle.is_none()
                && self.could_owner_have_written(connection, &mut watch).await?
                && self.may_claim();
            let wait = if may_claim { self.check_other_brokers(&watch).await } else { None };
            if let Some(Wait::Blocked(problem)) = wait {
                self.set_obstacle(problem);
                sleep(BLOCKED_INTERVAL).await;
                continue;
            }
            match &obstacle {
                Some(cause) => self.set_obstacle(cause.clone()),
                None => self.set_problem(self.name_conflict(&watch).or(watch.refusal.clone())),
            }
            let is_running = self.context.parts.stopping.stage() == Stage::Running;
            if obstacle.is_none() && is_running && wait.is_none() {
                if may_claim {
                    if watch.is_alive && self.is_released_by_standby() {
                        // It may have responded in place of this proxy until now.
                        self.queue.outbox.lock().check_unjournaled();
                    }
                    match self.claim(connection).await? {
                        true => return Ok(()),
                        false => continue,
                    }
                } else if self.is_owned_by_standby()
                    && started >= watch.next_request
                    // The standby keeps delivering while the check waits.
                    && !self.is_checking_retries()
                {
                    watch.next_request = started + self.context.settings.lease;
                    watch.refusal = self.explain_no_handback(connection).await?;
                    if watch.refusal.is_none() {
                        self.request_handback(connection).await?;
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// An owner that has not written during this connection may be unable to, because the broker is
    /// busy. It may be about to announce that entries were lost, so its silence counts only from
    /// the time at which the broker has stored something.
    async fn could_owner_have_written(
        &self,
        connection: &Connection,
        watch: &mut OwnerWatch,
    ) -> anyhow::Result<bool> {
        let lease = self.context.settings.lease;
        let is_other_owner =
            |it: &EntryHeader| it.kind == EntryKind::Data && it.process != self.context.process.id;
        if watch.is_alive || !self.view.header().is_some_and(is_other_owner) {
            return Ok(true);
        }
        if watch.probed_at.is_none() && self.view.silent_for(since_boot()) >= lease * 2 / 5 {
            connection.append(Bytes::from_static(PROBE), false).await?;
            watch.probed_at = Some(since_boot());
        }
        Ok(watch.probed_at.is_some_and(|at| since_boot() >= at + lease))
    }

    /// An owner that has written during this connection has shown that this copy is current.
    async fn check_other_brokers(&self, watch: &OwnerWatch) -> Option<Wait> {
        if watch.is_alive {
            return None;
        }
        // First, because the other checks depend on what those brokers record.
        let wait = self.await_unread_brokers().await;
        match self.check_reused_name().await {
            Some(problem) => Some(Wait::Blocked(problem)),
            // Another queue may have recorded a move since the caller looked for an obstacle.
            None => wait.or_else(|| self.obstacle().map(Wait::Blocked)),
        }
    }

    /// Discards the copies, and positions the view at the start of the last complete pass.
    async fn start_replay(&mut self, connection: &Connection) -> anyhow::Result<()> {
        let tail = self.read_tail(connection).await?;
        if let Some(replay) = &mut self.replay
            && replay.copies.len() > 0
            && tail.last.is_none()
        {
            // These may be the only copies, but they may also be outdated.
            (replay.gap, replay.generation) = (Some((tail.max, tail.unreadable)), None);
            self.view = QueueView::at(tail.max, self.view.last.take(), since_boot());
            return Ok(());
        }
        let is_new_name = self.inspect_other_name(connection, &tail).await;
        self.keep_old_copies(&tail, connection.facts().replication);
        self.drop_replay();
        let table = self.context.host.files.create_table(self.rng.random()).await;
        let table = table.context("cannot create a database in journal/copies")?;
        let copies = Arc::new(Copies::new(table));
        let header = tail.last.as_ref().map(|last| &last.header);
        let start = header.map_or(tail.max, |header| header.base.offset.max(tail.min));
        self.view = QueueView::at(start, None, since_boot());
        self.view.unreadable = tail.unreadable.filter(|_| header.is_none());
        self.view.first_sequence = header.map(|header| header.base.sequence);
        self.queue.copies.store(Some(Arc::clone(&copies)));
        self.replay = Some(Replay {
            copies,
            overrides: Overrides::default(),
            generation: header.map(|header| header.generation),
            base_offset: header.map(|header| header.base.offset),
            expired_before: Some(tail.min)
                .filter(|min| *min > 0 && !tail.is_complete() && !is_new_name),
            gap: None,
        });
        Ok(())
    }

    pub(super) fn drop_replay(&mut self) {
        self.replay = None;
        self.report(|it| it.caught_up_at = None);
        self.queue.copies.store(None);
    }

    /// Returns whether the page was the last, or `None` if the replay must start again.
    async fn copy_page(&mut self, connection: &Connection) -> anyhow::Result<Option<bool>> {
        self.check_space(connection).await?;
        let Some(page) = self.read(connection).await? else { return Ok(None) };
        page.entries.iter().for_each(|entry| self.note_entry(entry));
        let Some(replay) = &mut self.replay else { return Ok(None) };
        let unreadable = replay.gap.and_then(|(_, why)| why).or(self.view.unreadable);
        if matches!(unreadable, Some(Unreadable::Key(id)) if self.context.keys.get(id).is_some()) {
            self.drop_replay();
            return Ok(None);
        }
        let mut records = Vec::new();
        for entry in page.entries {
            if matches!(&entry, Entry::Valid(it) if replay.is_superseded_by(&it.header)) {
                return Ok(None);
            }
            let (skipped, is_first) = (self.view.unreadable, self.view.last.is_none());
            let starts_refill = matches!(&entry, Entry::Valid(it) if it.header.is_refilling)
                && self.view.header().is_some_and(|it| !it.is_refilling);
            let Some(observed) = self.view.observe(entry, since_boot()) else { continue };
            let is_expiry = is_first && skipped.is_none() && replay.expired_before.is_some();
            let decoded = decode_all(observed.records);
            if starts_refill || (observed.follows_gap && !is_expiry) {
                replay.gap = Some((self.view.next - 1, skipped));
            } else if decoded.is_none() {
                replay.gap = Some((self.view.next, None));
            }
            records.extend(decoded.into_iter().flatten());
        }
        for (record, _) in &records {
            if let Record::Overrides(overrides) = record {
                replay.overrides.merge(overrides);
            }
        }
        let copies = Arc::clone(&replay.copies);
        if !records.is_empty()
            && let Err(err) = copies.run(move |copies| copies.apply(&records)).await
        {
            self.drop_replay();
            return Err(err.context("cannot write to journal/copies"));
        }
        self.reclaim_space();
        let owner = self.view.header().map(|it| (it.writer.clone(), it.replay_bytes()));
        self.report(|it| {
            (it.replay_bytes, it.owner) =
                (owner.as_ref().map_or(0, |it| it.1), owner.map(|it| it.0))
        });
        Ok(Some(page.is_last))
    }

    /// A new entry was written between the previous read and this one, which bounds the skew.
    fn watch_owner(&self, watch: &mut OwnerWatch, started_ms: EpochMs) {
        let Some(header) = self.view.header() else { return };
        let previous = watch.previous.replace((started_ms, header.sequence));
        if let Some((earliest_ms, _)) = previous.filter(|(_, seen)| *seen != header.sequence) {
            let possible_ms = header.wall_ms.max(earliest_ms).min(self.context.wall_ms());
            let skew_ms = header.wall_ms.saturating_sub(possible_ms);
            let is_skewed = skew_ms.saturating_abs() > MAX_SKEW_MS;
            watch.skewed_entries = if is_skewed { watch.skewed_entries + 1 } else { 0 };
            watch.is_alive = true;
            self.report(|it| {
                it.skew_ms = (watch.skewed_entries >= SKEW_SAMPLES).then_some(skew_ms)
            });
        }
    }

    fn name_conflict(&self, watch: &OwnerWatch) -> Option<String> {
        let name = &self.context.settings.name;
        let has_same_name = self.view.header().is_some_and(|it| it.writer == *name);
        let is_conflict = watch.is_alive && has_same_name && !self.may_claim();
        self.report(|it| it.has_name_conflict = is_conflict);
        is_conflict.then(|| {
            format!(
                "another running proxy is also named {name}, and owns this journal: give one of \
                 them another --name and an empty --data-dir"
            )
        })
    }

    /// Why this proxy must not take the queue over.
    fn obstacle(&self) -> Option<String> {
        let replay = self.replay.as_ref()?;
        if let Some(rejection) =
            self.context.store().rejection().filter(|_| replay.copies.len() > 0)
        {
            return Some(format!("cannot take over: {rejection}"));
        } else if self.queue.skips_unreadable.load(Ordering::Acquire) {
            return None;
        }
        let cause = match (replay.gap, self.view.unreadable) {
            (Some((_, Some(why))), _) | (_, Some(why)) => self.explain(why),
            (None, None) if !self.is_truncated() => match self.missed_move() {
                Some(missed) => self.explain_outdated(&missed),
                None => self.explain_possible_clone().filter(|_| replay.copies.len() > 0)?,
            },
            _ => format!(
                "the broker has lost entries, or they are corrupt; a running owner writes them \
                 again. {}",
                self.force_hint()
            ),
        };
        Some(format!("cannot take over: {cause}"))
    }

    fn may_claim(&self) -> bool {
        let is_own = self.queue.is_own();
        let is_abandoned = self.view.is_abandoned(self.context.settings.lease, since_boot());
        let is_complete = self.replay.as_ref().is_some_and(Replay::is_complete);
        if self.view.unreadable.is_some() || !is_complete {
            let has_copies = self.replay.as_ref().is_some_and(|it| it.copies.len() > 0);
            return is_abandoned && (is_own || has_copies);
        }
        match self.view.header() {
            None => is_own,
            Some(header) => match header.kind {
                EntryKind::Retire => is_own,
                EntryKind::Release if is_own => true,
                // The response to this process's last claim was lost.
                _ => is_abandoned || header.process == self.context.process.id,
            },
        }
    }

    fn is_owned_by_standby(&self) -> bool {
        let is_other = |it: &EntryHeader| it.writer != self.context.settings.name;
        self.queue.is_own() && self.view.header().is_some_and(is_other)
    }

    fn is_released_by_standby(&self) -> bool {
        self.is_owned_by_standby()
            && self.view.header().is_some_and(|it| it.kind == EntryKind::Release)
    }

    /// The owner's store may be the only complete copy, which a handback would remove.
    async fn explain_no_handback(&self, connection: &Connection) -> anyhow::Result<Option<String>> {
        let Some(header) = self.view.header() else { return Ok(None) };
        let (min, _) = connection.bounds().await?;
        let is_complete = self.replay.as_ref().is_some_and(Replay::is_complete);
        let owner = &header.writer;
        Ok((!is_complete || header.base.offset < min).then(|| {
            format!(
                "the broker has deleted entries, so {owner} keeps the journal until it has \
                 compacted it; its status says if that is paused"
            )
        }))
    }

    /// Returns false if another entry came first.
    async fn claim(&mut self, connection: &Connection) -> anyhow::Result<bool> {
        self.set_old_copies_aside().await?;
        let previous = self.view.header().cloned();
        let has_gap = self.view.unreadable.is_some()
            || self.replay.iter().any(|it| it.gap.is_some())
            || self.missed_move().is_some();
        let is_complete = !has_gap && self.replay.as_ref().is_some_and(Replay::is_complete);
        let (owner, key) = (self.rng.random(), self.owners_key());
        let coverage = Coverage::starting_at(self.queue.outbox.lock().stored_end());
        let mut header = match &previous {
            Some(previous) => previous.claimed_by(owner, coverage),
            None => {
                EntryHeader { lineage: self.rng.random(), owner, coverage, ..Default::default() }
            }
        };
        (header.part, header.is_last_part, header.is_refilling) = (0, true, false);
        header.has_unrecorded_names = self.context.has_unrecorded_names(&self.queue);
        if previous.as_ref().is_none_or(|previous| previous.kind == EntryKind::Retire) {
            self.start_generation(&mut header, &key);
        }
        if !is_complete {
            // A former owner may have the only copy of a message, and must not just remove it.
            header.former_owners.clear();
        }
        if self.append(connection, (header, &[]), &key, true).await?.is_none() {
            return Ok(false);
        }
        self.state = self.view.last.clone().map(|last| OwnerState {
            proxy: self.context.settings.name.clone(),
            journal: self.queue.journal.clone(),
            broker: self.queue.broker.clone(),
            processes: vec![self.context.process.clone()],
            last,
            is_loaded: false,
            // Expired entries need only a compaction pass, which keeps the rest protected.
            needs_reset: has_gap,
            may_be_outdated: false,
        });
        if let Err(err) = self.save().await {
            self.state = None;
            return Err(err);
        }
        (self.is_verified, self.is_process_saved) = (true, true);
        self.queue.outbox.lock().set_mode(Mode::Journaled);
        self.queue.skips_unreadable.store(false, Ordering::Release);
        self.report(|it| {
            (it.is_unused, it.has_name_conflict, it.skew_ms) = (false, false, None);
            it.is_incomplete |= !is_complete;
        });
        self.log_claim(previous.as_ref(), is_complete);
        self.start_load(previous.as_ref());
        Ok(true)
    }

    fn log_claim(&self, previous: Option<&EntryHeader>, is_complete: bool) {
        let (journal, broker) = (&self.queue.journal, &self.queue.broker);
        let messages = self.replay.as_ref().map_or(0, |replay| replay.copies.len());
        if let Some(previous) = previous.filter(|it| it.kind != EntryKind::Retire) {
            self.metrics.takeovers.inc();
            tracing::info!(journal, broker, from = previous.writer, messages, "journal taken over");
        }
        if !is_complete {
            tracing::error!(
                journal,
                broker,
                messages,
                "the journal is incomplete, so messages may be missing; if the former owner's data \
                 directory exists, start a proxy on it"
            );
        }
    }
}
