//! Claims a queue whose owner has released it or is gone.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rand::RngExt;

use super::Standby;
use crate::clock::since_boot;
use crate::journal::broker::view::LastEntry;
use crate::journal::copies::Copies;
use crate::journal::format::coverage::Coverage;
use crate::journal::format::header::{EntryHeader, EntryKind};
use crate::journal::worker::{Cursor, Link, MissedChanges, QueueContext};
use crate::overrides::Overrides;

/// A standby's valid claim, from which a tenure starts.
pub(in crate::journal::worker) struct Takeover {
    pub claim: LastEntry,
    /// The former owner's last entry.
    pub previous: Option<LastEntry>,
    /// Entries are missing for another reason than their expiry.
    pub has_gap: bool,
    pub is_complete: bool,
}

impl Standby {
    /// `None` if another entry came first.
    pub(super) async fn claim(
        &mut self,
        link: &Link,
        cursor: &mut Cursor,
        missed: &mut MissedChanges,
    ) -> anyhow::Result<Option<Takeover>> {
        let ctx = &*link.ctx;
        self.set_old_copies_aside(ctx).await?;
        missed.apply(link).await?;
        let copied_until = cursor.view.last.clone();
        let previous = cursor.view.header().cloned();
        let lease = ctx.journal.settings.lease;
        let may_have_lease = |it: &EntryHeader| {
            it.kind == EntryKind::Data && cursor.unfinished_claim != Some(it.owner)
        };
        let is_free = !previous.as_ref().is_some_and(may_have_lease)
            || cursor.view.is_abandoned(lease, since_boot());
        assert!(is_free, "leases do not overlap");
        let has_gap = cursor.view.unreadable.is_some()
            || self.replay.iter().any(|it| it.gap.is_some() || it.is_refilling);
        let is_forced = ctx.queue.commands.skips_unreadable.load(Ordering::Acquire);
        assert!(is_forced || !has_gap, "missing entries block a takeover");
        let is_complete = !has_gap && self.is_complete();
        let owner = ctx.rng.lock().random();
        let coverage = Coverage::starting_at(ctx.queue.outbox.lock().stored_end());
        let mut header = match &previous {
            Some(previous) => previous.claimed_by(owner, coverage),
            None => {
                let lineage = ctx.rng.lock().random();
                EntryHeader { lineage, owner, coverage, ..Default::default() }
            }
        };
        header.is_refilling = false;
        let starts_anew = previous.as_ref().is_none_or(|it| it.kind == EntryKind::Retire);
        // Only the proxy that the journal is named for has messages from before the journal.
        let by_named_proxy = previous.as_ref().filter(|it| it.writer == ctx.queue.journal);
        header.was_complete_at_claim |=
            by_named_proxy.is_some_and(|it| it.coverage.is_backfilled());
        header.was_complete_at_claim &= is_complete && !starts_anew;
        header.awaits_backfill =
            previous.as_ref().is_some_and(|it| it.lacks_messages_of(&ctx.queue.journal));
        if starts_anew {
            // This directory may have run without a journal.
            header.awaits_backfill |= ctx.queue.is_own();
            // Record the loss first, because the new base hides it from the next claim.
            let was_reset = previous.is_none() && ctx.is_listed_on_this_broker();
            if has_gap || was_reset || !(is_complete || ctx.has_ended()) {
                ctx.record_loss().await?;
            }
            let key = ctx.owners_key(&cursor.view);
            ctx.start_generation(&cursor.view, &mut header, &key);
        }
        if !is_complete {
            // A former owner may have the only copy of a message, and must not just remove it.
            header.former_owners.clear();
        }
        let appended = link.append_claim(cursor, header).await;
        self.has_failed_append = appended.is_err();
        let Some(claim) = appended? else { return Ok(None) };
        if !is_complete && !starts_anew {
            ctx.record_loss().await?;
        }
        self.keep_last_holds(ctx, previous.as_ref());
        Ok(Some(Takeover { claim, previous: copied_until, has_gap, is_complete }))
    }

    /// Returns what a tenure loads, and a standby that can continue from those copies.
    pub(crate) fn take_copies(&mut self) -> Option<(Arc<Copies>, Overrides, Self)> {
        let replay = self.replay.take()?;
        let (copies, overrides) = (Arc::clone(&replay.copies), replay.overrides.clone());
        Some((copies, overrides, Self { replay: Some(replay), ..Self::default() }))
    }

    /// Keeps only the lists from the process that wrote the last entry. They are current, because a
    /// process writes them only when it stops.
    fn keep_last_holds(&mut self, ctx: &QueueContext, previous: Option<&EntryHeader>) {
        let lists = self.replay.as_mut().map(|it| std::mem::take(&mut it.last_holds));
        let mut lists = Vec::from_iter(lists.unwrap_or_default().into_values());
        lists.retain(|list| previous.is_some_and(|header| header.process == list.process));
        *ctx.queue.last_holds.lock() = lists;
    }
}
