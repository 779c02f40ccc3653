//! Handles a queue that has lost changes made during an unfinished load. The store has those
//! changes but not all messages, so it cannot refill the queue. An operator must decide.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::Tenure;
use crate::clock::since_boot;
use crate::journal::broker::facts::BrokerFacts;
use crate::journal::broker::view::{LastEntry, QueueView, takeover_timeout};
use crate::journal::format::header::{EntryHeader, EntryKind};
use crate::journal::worker::read::{INDEX_LAG, QueueTail};
use crate::journal::worker::{Cursor, Link, POLL_INTERVAL, QueueContext};

/// Whether a later owner took over fewer records than this directory has saved as journaled.
fn lacks_records(tenure: &Tenure, last: &EntryHeader) -> bool {
    let saved = &tenure.state.last.header;
    last.owner != saved.owner
        && last.coverage_of(saved.owner).is_none_or(|it| it.end < saved.coverage.end)
}

impl Tenure {
    /// Blocks takeovers while this proxy waits to refill the queue. A standby that never read the
    /// lost entries would otherwise restore what they completed. The entry grants no lease.
    pub(super) async fn announce_refill(
        &mut self,
        link: &Link,
        cursor: &mut Cursor,
    ) -> anyhow::Result<()> {
        let Some(last) = cursor.view.header() else { return Ok(()) };
        let mut header =
            EntryHeader { kind: EntryKind::Data, part: 0, is_last_part: true, ..last.clone() };
        self.register_process(&link.ctx, &cursor.view).await?;
        let key = link.ctx.journal.keys.current();
        let stored_end = link.ctx.queue.outbox.lock().stored_end();
        link.ctx.mark_refilling(&cursor.view, &mut header, &key, stored_end);
        link.append(cursor, (header, &[]), &key, false).await.map(drop)
    }

    /// Whether the last entry may confirm a reschedule that the ownership file does not cover. If
    /// the broker lost it unnoticed, the next load would restore the old due time.
    pub(super) fn has_unsaved_reschedule(&self, link: &Link, view: &QueueView) -> bool {
        let appended_end = view.header().map_or(0, |header| header.coverage.end);
        let rescheduled_end = link.ctx.queue.outbox.lock().rescheduled_end;
        rescheduled_end.min(appended_end) > self.saved_end
    }

    /// Call it after the last part of an entry, which has the changes up to `last_number`.
    pub(super) async fn save_before_confirming(
        &mut self,
        ctx: &QueueContext,
        view: &QueueView,
        last_number: u64,
    ) -> anyhow::Result<()> {
        // Only a complete store can restore a reschedule that the broker has lost.
        self.load_all();
        // A restart does not read the tombstones before the saved position.
        ctx.queue.outbox.lock().complete_changes(last_number);
        let saved = self.save(ctx, view).await;
        // An owner that cannot save must not append either, or no standby would take over.
        self.is_process_saved = saved.is_ok();
        saved
    }

    /// Returns whether changes are missing. Unless another proxy has written since, a refill
    /// announcement then keeps every proxy from claiming the queue without force.
    pub(super) async fn report_lost_changes(
        &mut self,
        link: &Link,
        cursor: &mut Cursor,
        tail: &mut QueueTail,
    ) -> anyhow::Result<bool> {
        let Some(last) = self.confirm_lost_changes(link, &cursor.view, tail).await? else {
            return Ok(false);
        };
        link.ctx.record_loss().await?;
        if let Some(next) = &mut self.next_standby {
            next.standby.mark_gap_before(tail.max);
        }
        if !last.header.is_refilling
            && tail.unreadable.is_none()
            && self.is_from_stopped_writer(&link.ctx, &last)
        {
            cursor.view = QueueView::at(tail.max, Some(last), since_boot());
            // Save this, so that a restart detects the loss too.
            self.state.needs_reset = true;
            self.save(&link.ctx, &cursor.view).await?;
            // The announcement registers this process, although it journals no message.
            self.limit_before_announcement.get_or_insert(self.state.log_limit());
            self.announce_refill(link, cursor).await?;
            *tail = link.read_tail().await?;
        }
        Ok(true)
    }

    /// If changes are missing, returns the entry that a refill announcement would follow. Waits
    /// while they may still become readable, or while this directory may be a copy of a running
    /// one.
    async fn confirm_lost_changes(
        &self,
        link: &Link,
        view: &QueueView,
        tail: &mut QueueTail,
    ) -> anyhow::Result<Option<LastEntry>> {
        let facts = link.facts();
        let started = since_boot();
        let mut has_waited = false;
        loop {
            let Some(last) = tail.last.clone() else { return Ok(None) };
            if !self.lacks_changes(view, &last.header, facts) {
                // Another proxy may have claimed the queue without the changes meanwhile.
                return Ok(Some(last).filter(|it| has_waited && lacks_records(self, &it.header)));
            }
            let last = self.lost_own_entry(view, &last.header).unwrap_or(last);
            let header = &last.header;
            let may_be_running =
                self.is_own_entry(header) && !self.is_from_stopped_writer(&link.ctx, &last);
            let wait = if header.is_refilling {
                Duration::ZERO
            } else if may_be_running {
                takeover_timeout(header.lease())
            } else if self.state.needs_reset {
                Duration::ZERO
            } else {
                INDEX_LAG.min(header.lease() / 5)
            };
            if since_boot() >= started + wait {
                return Ok(Some(last));
            }
            // The removal must not go on without the result.
            ensure!(!link.ctx.is_done(), "the proxy is stopping");
            sleep(POLL_INTERVAL).await;
            has_waited = true;
            *tail = link.read_tail().await?;
        }
    }

    /// This directory's last entry, if the broker has lost its claim too.
    fn lost_own_entry(&self, view: &QueueView, remaining: &EntryHeader) -> Option<LastEntry> {
        let mut own = view.last.clone().unwrap_or_else(|| self.state.last.clone());
        // A newer timestamp means that the former owner may have resumed. Timestamps are too coarse
        // to order a handback, so a release always counts as earlier.
        let is_earlier =
            remaining.wall_ms < own.header.wall_ms || remaining.kind == EntryKind::Release;
        let is_older = is_earlier && remaining.sequence < own.header.sequence;
        if remaining.owner == self.state.owner() || !is_older {
            return None;
        }
        // A later base may be among the lost entries.
        own.header.generation = remaining.generation;
        own.header.base = remaining.base;
        own.header.is_refilling = remaining.is_refilling;
        Some(own)
    }

    fn lacks_changes(&self, view: &QueueView, last: &EntryHeader, facts: BrokerFacts) -> bool {
        let state = &self.state;
        let known = view.header().unwrap_or(&state.last.header);
        let is_behind = facts.may_lose_entries()
            && known.coverage_of(last.owner).is_some()
            && last.changes < known.changes;
        let needs_refill = last.owner == state.owner() && (last.is_refilling || state.needs_reset);
        !state.is_loaded && (is_behind || needs_refill)
    }

    /// Whether a process on this directory wrote the entry, and cannot still be running on the
    /// directory that this one may be copied from.
    fn is_from_stopped_writer(&self, ctx: &QueueContext, last: &LastEntry) -> bool {
        let header = &last.header;
        let own = &ctx.journal.process;
        let age = Duration::from_millis(ctx.journal.wall_ms().abs_diff(header.wall_ms));
        self.state.writer_of(header).is_some_and(|writer| {
            writer.has_same_lock(own) || age >= takeover_timeout(header.lease())
        })
    }
}
