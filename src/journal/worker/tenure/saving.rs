//! Keeps a tenure's ownership file up to date.

use std::sync::Arc;

use anyhow::Context;
use tokio::task::JoinHandle;

use super::Tenure;
use crate::journal::broker::view::{LastEntry, QueueView};
use crate::journal::format::owner_state::Urgency;
use crate::journal::queue::state::Mode;
use crate::journal::worker::QueueContext;
use crate::task::spawn_boxed;

impl Tenure {
    pub(super) async fn finish_saving(&mut self) {
        if let Some(task) = self.saving.take() {
            drop(task.await);
        }
    }

    /// Records that none of the store's messages is in the queue.
    pub(super) async fn end(
        &mut self,
        ctx: &QueueContext,
        view: &mut QueueView,
        mode: Mode,
    ) -> anyhow::Result<()> {
        self.finish_saving().await;
        ctx.journal.store().sync().await?;
        let removed = ctx.journal.host.files.remove_state(&self.state).await;
        removed.context("cannot update journal/owned")?;
        ctx.forget_queue(view, mode);
        Ok(())
    }

    /// Saves the state with `position`. Syncs the store first, so earlier completions are durable.
    pub(super) fn save_task(
        &self,
        ctx: &QueueContext,
        position: Option<&LastEntry>,
        urgency: Urgency,
    ) -> impl Future<Output = anyhow::Result<()>> + use<> {
        let context = Arc::clone(&ctx.journal);
        let mut state = self.state.clone();
        if let Some(last) = position {
            state.last = last.clone();
        }
        async move {
            context.store().sync().await?;
            let saved = context.host.files.save_state(state, urgency).await;
            saved.context("cannot write to journal/owned")
        }
    }

    pub(super) async fn save(
        &mut self,
        ctx: &QueueContext,
        view: &QueueView,
    ) -> anyhow::Result<()> {
        self.finish_saving().await;
        self.save_task(ctx, view.last.as_ref(), Urgency::Required).await?;
        self.saved_end = view.header().map_or(0, |header| header.coverage.end);
        Ok(())
    }

    pub(super) async fn save_if_possible(&mut self, ctx: &QueueContext, view: &QueueView) {
        self.finish_saving().await;
        drop(self.save_task(ctx, view.last.as_ref(), Urgency::Optional).await);
    }

    /// Returns false if the previous save is still running. After a failure, a restart merely reads
    /// more entries.
    pub(super) fn save_in_background(&mut self, ctx: &QueueContext, view: &QueueView) -> bool {
        let is_idle = self.saving.as_ref().is_none_or(JoinHandle::is_finished);
        if is_idle {
            let task = self.save_task(ctx, view.last.as_ref(), Urgency::Optional);
            self.saving = Some(spawn_boxed(async move { drop(task.await) }));
        }
        is_idle
    }

    /// Lets the directory recognize this process's entries.
    pub(super) async fn register_process(
        &mut self,
        ctx: &QueueContext,
        view: &QueueView,
    ) -> anyhow::Result<()> {
        self.state.add_process(&ctx.journal.process);
        if !self.is_process_saved {
            self.save(ctx, view).await?;
            self.is_process_saved = true;
        }
        Ok(())
    }
}
