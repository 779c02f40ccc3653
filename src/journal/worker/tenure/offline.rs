//! What a tenure does while it cannot read its queue.

use std::sync::atomic::Ordering;

use super::{Tenure, TenureStatus};
use crate::journal::broker::view::QueueView;
use crate::journal::queue::Queue;
use crate::journal::queue::state::{LoadProgress, Mode};
use crate::journal::worker::QueueContext;
use crate::overrides::Listing;
use crate::store::BrokerTotals;

impl Tenure {
    pub(crate) async fn work_offline(
        &mut self,
        ctx: &QueueContext,
        view: &mut QueueView,
    ) -> anyhow::Result<TenureStatus> {
        let is_forced = ctx.journal.parts.overrides.current().is_forced(&ctx.queue.broker);
        self.poll_load(ctx, view).await?;
        if self.load.is_some() {
            // The next process must notice if the broker returns without the last entries.
            self.save_if_possible(ctx, view).await;
        }
        self.handle_interrupted_load(ctx, view, is_forced).await?;
        if is_forced || ctx.journal.parts.cluster.master(&ctx.queue.broker).is_none() {
            // The queue may not return, and a restart would then leave the copies unloaded.
            self.load_all();
        }
        self.set_outdated_messages_aside(ctx, view, is_forced).await?;
        if is_forced && ctx.queue.mode() != Mode::Forced {
            self.state.needs_reset = true;
            self.save(ctx, view).await?;
        }
        ctx.queue.go_offline(is_forced);
        let Queue { journal, broker, commands, .. } = &*ctx.queue;
        let has_left = ctx.journal.parts.overrides.snapshot().has_left_roster(journal, broker);
        if commands.wants_retire.load(Ordering::Acquire) && (is_forced || has_left) {
            self.end(ctx, view, Mode::Retired).await?;
            self.stop_load().await;
            return Ok(TenureStatus::Ended);
        }
        Ok(TenureStatus::Kept)
    }

    /// Reports an interrupted load, which cannot resume offline: only the queue shows which copies
    /// are still pending. Sets the copies aside after a forced redirect or a drop.
    async fn handle_interrupted_load(
        &mut self,
        ctx: &QueueContext,
        view: &QueueView,
        is_forced: bool,
    ) -> anyhow::Result<()> {
        if self.load.is_some() || self.state.is_loaded || self.state.has_given_up_copies {
            return Ok(());
        }
        ctx.queue.set_load_progress(LoadProgress::Interrupted);
        if !is_forced && !ctx.is_dropped() {
            return Ok(());
        }
        if let Some(next) = self.next_standby.take() {
            self.dropped_copies = next.standby;
        }
        if !ctx.is_superseded_in_roster(view) {
            ctx.record_loss().await?;
        }
        self.dropped_copies.set_dropped_copies_aside(ctx).await?;
        self.state.has_given_up_copies = true;
        ctx.queue.set_load_progress(LoadProgress::Normal);
        self.save(ctx, view).await
    }

    /// Sets aside the messages that a later owner may have completed. Does so only if `is_forced`
    /// or the queue has left the roster. Otherwise they wait until the broker returns.
    pub(super) async fn set_outdated_messages_aside(
        &mut self,
        ctx: &QueueContext,
        view: &QueueView,
        is_forced: bool,
    ) -> anyhow::Result<()> {
        let overrides = ctx.journal.parts.overrides.snapshot();
        let Queue { journal, broker, .. } = &*ctx.queue;
        let has_successor = match overrides.listing(journal, broker) {
            Some(Listing::Owned(owner)) => is_forced && owner != ctx.journal.settings.name,
            Some(Listing::Ended | Listing::Dropped) => true,
            None => false,
        };
        if !has_successor {
            return Ok(());
        }
        let until_ms = overrides.listing_ms(journal, broker);
        let checked_until_ms = ctx.queue.stored.lock().checked_until_ms;
        let Some(until_ms) = until_ms.filter(|it| Some(*it) > checked_until_ms) else {
            return Ok(());
        };
        let last_entry_ms = view.header().unwrap_or(&self.state.last.header).wall_ms;
        // An operator can drop a queue at a standby while this proxy has it.
        let was_running = until_ms > ctx.journal.started_ms
            || ctx.queue.mode() == Mode::Forced
            || ctx.queue.state().history.has_been_owned;
        let is_dropped_in_use = was_running
            && overrides.dropped_owner(journal, broker) == Some(&ctx.journal.settings.name);
        if until_ms > last_entry_ms && !is_dropped_in_use {
            let owner = overrides.listed_owner(journal, broker).unwrap_or(journal).to_owned();
            self.set_aside_accepted_before(ctx, view, until_ms, &owner).await?;
            // Clear the stale count, which would add the queue to the roster again.
            ctx.queue.stored.lock().totals = BrokerTotals::default();
        }
        ctx.queue.stored.lock().checked_until_ms = Some(until_ms);
        Ok(())
    }
}
