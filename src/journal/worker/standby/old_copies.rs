//! The copies from before a replay started again. If the broker has lost the entries and their owner
//! its disk, no other copy exists, so they are kept until the queue is known to be complete.

use std::sync::Arc;

use super::Standby;
use super::replay::open_copies;
use crate::journal::broker::view::QueueView;
use crate::journal::copies::{Copies, MESSAGES};
use crate::journal::format::header::EntryHeader;
use crate::journal::format::record::Record;
use crate::journal::host::OnOpenError;
use crate::journal::worker::{QueueContext, SET_ASIDE_CAUSE};
use crate::store::Held;

pub(super) struct OldCopies {
    copies: Arc<Copies>,
    /// The header of the last entry that the copies include.
    header: EntryHeader,
    /// The broker has lost changes that were copied, and the queue ended at this offset.
    truncated_at: Option<u64>,
}

impl OldCopies {
    /// Whether the queue may lack these messages, because another directory claimed it after a
    /// loss.
    fn may_be_missing_from(&self, latest: &EntryHeader) -> bool {
        let has_new_owner = latest.owner != self.header.owner;
        latest.lineage != self.header.lineage
            || (has_new_owner && self.truncated_at.is_some())
            || latest.has_incomplete_claim_since(&self.header)
    }
}

impl Standby {
    /// Call it before the replay is dropped. Older copies take precedence, as the more complete ones.
    pub(super) async fn keep_old_copies(
        &mut self,
        ctx: &QueueContext,
        view: &QueueView,
        truncated_at: Option<u64>,
    ) {
        let Some((replay, header)) = self.replay.as_ref().zip(view.header()) else {
            return;
        };
        if let Some(old) = &mut self.old_copies {
            old.truncated_at = truncated_at.or(old.truncated_at);
        } else if truncated_at.is_some() || replay.copies.len() > 0 {
            let copies = Arc::clone(&replay.copies);
            // The next process reopens these copies, and so detects the same loss.
            *ctx.queue.old_copies.lock() = Arc::downgrade(&copies);
            copies.flush_or_warn().await;
            self.old_copies = Some(OldCopies { copies, header: header.clone(), truncated_at });
        }
    }

    pub(crate) fn take_old_copies_of(&mut self, other: &mut Self) {
        self.old_copies = other.old_copies.take().or(self.old_copies.take());
    }

    /// Whether the broker has lost changes, and no owner has written since.
    pub(super) fn is_truncated(&self, view: &QueueView) -> bool {
        let end = self.old_copies.as_ref().and_then(|old| old.truncated_at);
        end.is_some_and(|end| view.last.as_ref().is_none_or(|last| last.offset < end))
    }

    /// Call it at the end of the queue.
    pub(super) async fn resolve_old_copies(
        &mut self,
        ctx: &QueueContext,
        view: &QueueView,
    ) -> anyhow::Result<()> {
        let Some((old, header)) = self.old_copies.as_ref().zip(view.header()) else {
            return Ok(());
        };
        if self.is_truncated(view) {
            return Ok(());
        } else if old.may_be_missing_from(header) {
            return self.set_old_copies_aside(ctx).await;
        } else if self.is_complete() {
            self.old_copies = None;
        }
        Ok(())
    }

    /// They may be outdated, so an operator must decide about them.
    pub(super) async fn set_old_copies_aside(&mut self, ctx: &QueueContext) -> anyhow::Result<()> {
        let Some(copies) = self.old_copies.as_ref().map(|it| Arc::clone(&it.copies)) else {
            return Ok(());
        };
        ctx.queue.mark_copies_set_aside();
        ctx.record_loss().await?;
        set_copies_aside(ctx, &copies).await?;
        self.old_copies = None;
        Ok(())
    }

    /// Sets aside this proxy's copies of a queue that an operator has given up.
    pub(crate) async fn set_dropped_copies_aside(
        &mut self,
        ctx: &QueueContext,
    ) -> anyhow::Result<()> {
        if self.old_copies.is_none()
            && let Some(saved) = open_copies(ctx, OnOpenError::Keep).await?
        {
            let header = saved.position.last.header;
            let copies = saved.copies;
            *ctx.queue.old_copies.lock() = Arc::downgrade(&copies);
            self.old_copies = Some(OldCopies { copies, header, truncated_at: None });
        }
        if let Some(old) = &self.old_copies {
            set_copies_aside(ctx, &old.copies).await?;
            self.old_copies = None;
        }
        if let Some(replay) = &self.replay {
            set_copies_aside(ctx, &replay.copies).await?;
            self.drop_replay(ctx);
        }
        Ok(())
    }
}

async fn set_copies_aside(ctx: &QueueContext, copies: &Arc<Copies>) -> anyhow::Result<()> {
    let mut cursor = vec![MESSAGES];
    loop {
        let (page, next) = copies.next_page(cursor).await?;
        cursor = next;
        if page.is_empty() {
            break;
        }
        let messages = page.into_iter().filter_map(|record| {
            let Record::Hold(key, mut hold) = record else { return None };
            hold.lane.broker.clone_from(&ctx.queue.broker);
            Some(Held { id: key.id, hold: ctx.journal.keys.authenticated(hold) })
        });
        ctx.journal.set_aside(&ctx.queue, messages.collect(), SET_ASIDE_CAUSE).await?;
    }
    Ok(())
}
