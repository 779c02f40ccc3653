//! Starts a tenure, from an ownership file or from a claim.

use std::sync::atomic::Ordering;

use super::load::{LoadSource, start_load};
use super::{NextStandby, Tenure};
use crate::clock::since_boot;
use crate::journal::broker::view::{LastEntry, QueueView};
use crate::journal::format::header::{EntryHeader, EntryKind};
use crate::journal::format::owner_state::OwnerState;
use crate::journal::worker::standby::{Standby, Takeover};
use crate::journal::worker::{Cursor, Link, QueueContext};

impl Tenure {
    /// Continues the tenure of an earlier process, whose log ended at `log_end`.
    pub(crate) async fn restore(
        ctx: &QueueContext,
        view: &QueueView,
        mut state: OwnerState,
        log_end: u64,
    ) -> Self {
        for process in &mut state.processes {
            process.log_end.get_or_insert(log_end);
        }
        let mut tenure = Self::new(state);
        // An error recurs, and is reported, before the first append.
        tenure.save_if_possible(ctx, view).await;
        tenure.resume_cancels(ctx).await;
        tenure
    }

    /// Starts to load the standby's copies. After an error, the standby keeps them.
    pub(crate) async fn take_over(
        link: &Link,
        cursor: &mut Cursor,
        standby: &mut Standby,
        takeover: Takeover,
    ) -> anyhow::Result<Self> {
        let Takeover { claim, previous, has_gap, is_complete } = takeover;
        // Expired entries need only a compaction pass, which keeps the rest protected.
        let mut tenure = Self::begin(&link.ctx, cursor, claim, has_gap).await?;
        let header = previous.as_ref().map(|last| &last.header);
        let copied = standby.take_copies();
        let messages = copied.as_ref().map_or(0, |(copies, ..)| copies.len());
        log_claim(&link.ctx, messages, header, is_complete);
        let Some((copies, overrides, standby)) = copied else { return Ok(tenure) };
        let base_ms = header.map(|header| header.base.wall_ms);
        let source = LoadSource { copies, overrides, base_ms, precedence: None };
        tenure.load = Some(start_load(link, source, header));
        if let Some(last) = previous.filter(|it| is_complete && it.header.kind != EntryKind::Retire)
        {
            let position = QueueView::at(last.offset + 1, Some(last), since_boot());
            tenure.next_standby = Some(NextStandby { standby, view: position });
        }
        Ok(tenure)
    }

    /// Saves the ownership file for the claim.
    pub(super) async fn begin(
        ctx: &QueueContext,
        cursor: &mut Cursor,
        last: LastEntry,
        needs_reset: bool,
    ) -> anyhow::Result<Self> {
        ctx.queues.claims.fetch_add(1, Ordering::AcqRel);
        // Requests need this state before the tenure appends its next entry.
        ctx.queue.record_progress(&last.header);
        let mut tenure = Self::new(OwnerState {
            proxy: ctx.journal.settings.name.clone(),
            journal: ctx.queue.journal.clone(),
            broker: ctx.queue.broker.clone(),
            processes: vec![ctx.journal.process.clone()],
            journaled_before: last.header.coverage.filled,
            last,
            is_loaded: false,
            has_given_up_copies: false,
            needs_reset,
        });
        tenure.save(ctx, &cursor.view).await?;
        tenure.is_process_saved = true;
        ctx.set_problem(None);
        cursor.is_verified = true;
        cursor.asked_owner = None;
        cursor.unfinished_claim = None;
        ctx.queue.begin_tenure();
        ctx.queue.commands.skips_unreadable.store(false, Ordering::Release);
        ctx.queue.diagnostics.lock().skew_ms = None;
        ctx.queues.wake_incomplete();
        Ok(tenure)
    }
}

fn log_claim(ctx: &QueueContext, messages: u64, previous: Option<&EntryHeader>, is_complete: bool) {
    let journal = &ctx.queue.journal;
    let broker = &ctx.queue.broker;
    if let Some(previous) = previous.filter(|it| it.kind != EntryKind::Retire) {
        ctx.metrics.takeovers.inc();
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
