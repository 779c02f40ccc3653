//! Starts and ends the load of a claimed queue's copies.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Context;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::{NextStandby, Tenure};
use crate::clock::EpochMs;
use crate::journal::broker::view::QueueView;
use crate::journal::copies::Copies;
use crate::journal::copies::loader::{Loader, Precedence};
use crate::journal::copies::running_loads::{
    LoadRegistration, LoadStage, MetadataStage, RunningLoad,
};
use crate::journal::format::header::EntryHeader;
use crate::journal::queue::state::{LoadProgress, Mode};
use crate::journal::worker::{COPY_TIMEOUT, Cursor, Link, QueueContext};
use crate::overrides::Overrides;
use crate::task::spawn_long_lived;

/// What a claim adds to the store.
pub(super) struct LoadSource {
    pub(super) copies: Arc<Copies>,
    pub(super) overrides: Overrides,
    /// See [`Loader::base_ms`].
    pub(super) base_ms: Option<EpochMs>,
    pub(super) precedence: Option<Precedence>,
}

pub(super) struct Load {
    stage: Stage,
    shared: Arc<RunningLoad>,
    registration: LoadRegistration,
}

enum Stage {
    Running(AbortOnDropHandle<anyhow::Result<()>>),
    /// The load is over once the queue's coverage reaches this position.
    Stored(u64),
}

impl Load {
    pub(super) fn is_stored(&self) -> bool {
        matches!(self.stage, Stage::Stored(_))
    }
}

impl NextStandby {
    /// Applies at least the entries before `end`, which may not be readable at once.
    async fn copy_until(mut self, link: &Link, end: u64) -> anyhow::Result<()> {
        let mut cursor = Cursor { view: self.view, ..Cursor::default() };
        while cursor.view.next < end {
            self.standby.copy_queue(link, &mut cursor).await?;
        }
        Ok(())
    }
}

impl Tenure {
    /// Whether the queue has every change that this directory knows of.
    pub(super) fn may_hand_back(&self) -> bool {
        let is_applied = |it: &Load| it.shared.has_reached(MetadataStage::CancelsApplied);
        self.state.is_loaded
            || (!self.state.needs_reset && self.load.as_ref().is_some_and(is_applied))
    }

    pub(super) fn load_all(&self) {
        if let Some(load) = &self.load {
            load.shared.load_all();
        }
    }

    pub(super) fn is_load_busy(&self) -> bool {
        self.load.as_ref().is_some_and(|load| !load.shared.is_deferred())
    }

    /// On return, the load submits no further message.
    pub(crate) async fn stop_load(&mut self) {
        if let Some(Load { stage: Stage::Running(task), .. }) = self.load.take() {
            task.abort();
            drop(task.await);
        }
    }

    /// Call it after the release of a stopping proxy. The next process loads the copies again, and
    /// the entries of this tenure may have expired by then. So they are applied to the copies now.
    pub(super) async fn save_unfinished_load(&mut self, link: &Link, released: &QueueView) {
        let saved = match self.next_standby.take() {
            Some(next) => {
                link.ctx.queue.begin_saving_copies();
                self.stop_load().await;
                let copied = timeout(COPY_TIMEOUT, next.copy_until(link, released.next)).await;
                copied.map_err(anyhow::Error::new).flatten()
            }
            // The load may have ended with the release.
            None => self.poll_load(&link.ctx, released).await,
        };
        if let Err(err) = saved {
            tracing::warn!(
                journal = link.ctx.queue.journal,
                broker = link.ctx.queue.broker,
                cause = format!("{err:#}"),
                "cannot update the copies; start a proxy before the broker deletes the entries"
            );
        }
        link.ctx.queue.set_load_progress(LoadProgress::Normal);
    }

    /// Ends a deferral if the owner has work that needs every message in the store.
    pub(super) fn load_all_if_needed(&self, link: &Link, view: &QueueView, header: &EntryHeader) {
        if self.load.is_none() {
            return;
        }
        let is_needed = self.state.needs_reset
            || header.is_refilling
            || link.location.is_some()
            || link.ctx.queue.commands.wants_compaction.load(Ordering::Acquire)
            || link.is_base_outdated(view, header)
            || link.ctx.is_in_permanent_redirect();
        if is_needed {
            self.load_all();
        }
    }

    /// Records the end of the load. After an error, the queue is read again.
    pub(super) async fn poll_load(
        &mut self,
        ctx: &QueueContext,
        view: &QueueView,
    ) -> anyhow::Result<()> {
        let Some(Load { stage, shared, registration }) = self.load.take() else { return Ok(()) };
        let progress =
            if shared.is_deferred() { LoadProgress::Deferred } else { LoadProgress::Normal };
        ctx.queue.set_load_progress(progress);
        let stage = match stage {
            Stage::Running(task) if task.is_finished() => {
                // Drop the copies: they are now in the store, or the load failed and they may be
                // corrupt.
                self.next_standby = None;
                task.await?.context("cannot load the copies")?;
                Stage::Stored(ctx.queue.outbox.lock().stored_end())
            }
            stage => stage,
        };
        // An own queue waits for the coverage, which later shows which messages are journaled.
        let ignores_coverage = ctx.queue.mode() == Mode::Forced
            || !(ctx.queue.is_own() || ctx.queue.role().is_owner());
        if let Stage::Stored(end) = stage
            && (ignores_coverage || view.header().is_some_and(|it| it.coverage.end >= end))
        {
            assert_eq!(shared.stage(), LoadStage::Stored, "the owner's store has every copy");
            self.state.is_loaded = true;
            ctx.queue.release_copies();
            self.save(ctx, view).await?;
            // Update the role before the registration is dropped, so that lookups stay complete.
            ctx.queue.finish_load();
        } else {
            self.load = Some(Load { stage, shared, registration });
        }
        Ok(())
    }
}

/// `previous`: the last header of the former owner.
pub(super) fn start_load(link: &Link, source: LoadSource, previous: Option<&EntryHeader>) -> Load {
    link.ctx.queue.set_load_problem(None);
    let LoadSource { copies, overrides, base_ms, precedence } = source;
    link.ctx.queue.outbox.lock().set_load_limit(precedence.map(|it| it.first_due_ms));
    let (load, requests) = RunningLoad::new(link.ctx.queue.lane_broker.clone(), copies);
    let registration = link.ctx.queues.loads.register(Arc::clone(&load));
    let loader = Loader {
        context: Arc::clone(&link.ctx.journal),
        queue: Arc::clone(&link.ctx.queue),
        load: Arc::clone(&load),
        current_name: link.connected_broker().to_owned(),
        delivered_until_ms: previous.map_or(EpochMs::MIN, EntryHeader::delivered_until_ms),
        base_ms,
        precedence: Mutex::new(precedence),
    };
    let task = spawn_long_lived(async move {
        let result = loader.run(overrides, requests).await;
        loader.queue.wakeup.notify_one();
        result
    });
    let stage = Stage::Running(AbortOnDropHandle::new(task));
    Load { stage, shared: load, registration }
}
