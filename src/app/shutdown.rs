//! The graceful shutdown sequence: client sessions first, then dispatch, the journal and the store.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::services::SharedServices;
use super::{App, AppContext};
use crate::admin::readiness::Latch;
use crate::shutdown::{Stage, Stop};
use crate::transfer::{EvacuatorHandle, SavedFiles, send_cancels_to_peer};

/// The minimum time for sending cancel records to a peer, even after the grace period.
const MIN_LEAVE_TIME: Duration = Duration::from_secs(1);

/// Shutdown steps that run after the last client session has closed.
#[derive(Default)]
pub(super) struct FinalSteps {
    /// Stops the delivery of due messages.
    pub(super) dispatch: Option<Stop>,
    /// Hands off the messages that were accepted after an evacuation.
    pub(super) evacuation: Option<EvacuatorHandle>,
    pub(super) saved_files: Option<Arc<SavedFiles>>,
}

impl App {
    /// Shuts down gracefully: stops serving routes, stops reading frames, then closes everything.
    /// Accepted requests get their response, and the store is synced.
    pub async fn stop(mut self) {
        let context = Arc::clone(&self.context);
        let AppContext { settings, store, readiness, services, journal, .. } = &*context;
        let grace = settings.grace;
        if let Some(journal) = journal {
            journal.finish_handovers().await;
        }
        if !settings.lame_duck.is_zero() && store.poisoned().is_none() {
            services.peers.await_name_caches().await;
        }
        self.stop.enter(Stage::LameDuck);
        tokio::time::sleep(settings.lame_duck).await;
        self.stop.enter(Stage::Draining);
        let deadline = Instant::now() + grace;
        if timeout_at(deadline, self.drain()).await.is_err() {
            tracing::warn!(?grace, "grace period expired; aborting open requests");
        }
        self.stop.enter(Stage::Cut);
        self.drain().await;
        let open_commits = self.requests.commits.suspend().await;
        self.requests.names().save_latest_half().await;
        services.timers.settings.attempts.close().await;
        // First, so that a standby responds in place of this proxy as soon as possible.
        if let Some(journal) = journal {
            journal.stop().await;
        }
        let has_sent_cancels = open_commits == 0 && self.send_cancels_if_empty(deadline).await;
        self.announce_stop().await;
        let pending = readiness.has(Latch::Recovered).then(|| store.pending());
        tracing::info!(pending, "stopped; pending messages remain on disk");
        store.close().await;
        self.tasks.shutdown().await;
        let has_saved_files = !self.move_saved_files().await;
        let is_intact = readiness.has(Latch::Recovered) && store.poisoned().is_none();
        let may_leave = is_intact && store.is_known_empty() && has_sent_cancels && !has_saved_files;
        if may_leave && services.peers.is_enabled() {
            services.peers.leave().await;
        }
    }

    /// Tells the proxies that are not peers which topics still have messages here.
    async fn announce_stop(&self) {
        let AppContext { store, readiness, services, .. } = &*self.context;
        if readiness.has(Latch::Recovered) {
            // Queued completions still count as pending.
            drop(timeout(MIN_LEAVE_TIME, store.sync()).await);
            services.timers.claims.release_unused().await;
        }
    }

    /// Call it after all tasks have ended, because they can save files. Returns whether none is left.
    async fn move_saved_files(&self) -> bool {
        let is_in_group =
            self.context.journal.is_some() && self.context.services.peers.is_enabled();
        let files = self.final_steps.saved_files.as_ref().filter(|_| is_in_group);
        let Some(files) = files else { return true };
        let moved = Arc::clone(files).move_to_peers().await;
        if let Err(err) = &moved {
            tracing::error!(
                "no peer has taken the files in expired/, journal/set-aside/ or \
                 undecided-commits/: keep this data directory: {err:#}"
            );
        }
        moved.is_ok()
    }

    /// If the store is empty, sends its cancel records to a peer. Returns whether it is empty and
    /// that succeeded.
    async fn send_cancels_if_empty(&self, deadline: Instant) -> bool {
        let AppContext { store, readiness, services, .. } = &*self.context;
        let SharedServices { peers, timers, .. } = services;
        if !readiness.has(Latch::Recovered) || !peers.is_enabled() {
            return false;
        }
        let pass = async {
            // Queued completions still count as pending.
            store.sync().await?;
            let is_empty = store.is_known_empty();
            if is_empty {
                send_cancels_to_peer(timers, peers).await?;
            }
            anyhow::Ok(is_empty)
        };
        let result = timeout_at(deadline.max(Instant::now() + MIN_LEAVE_TIME), pass)
            .await
            .map_err(anyhow::Error::new)
            .flatten();
        result.unwrap_or_else(|err| {
            tracing::warn!(
                "cannot pass the cancel records to a peer, so the peers keep expecting this \
                 proxy; start and stop it again while a peer is running. If you run peers --remove \
                 instead, importing an older export can restore its cancelled messages: {err:#}"
            );
            false
        })
    }

    /// Waits until all sessions and all of [`App::drain_tasks`] have finished.
    async fn drain(&mut self) {
        self.sessions.ended().await;
        let is_recovered = self.context.readiness.has(Latch::Recovered);
        if let Some(evacuation) = self.final_steps.evacuation.take().filter(|_| is_recovered) {
            evacuation.finish(self.context.settings.grace / 2).await;
        }
        if let Some(dispatch) = &self.final_steps.dispatch {
            dispatch.enter(Stage::Draining);
        }
        while let Some(result) = self.drain_tasks.join_next().await {
            if let Err(failure) = result.map_err(anyhow::Error::new).flatten() {
                tracing::error!("a task failed during shutdown: {failure:#}");
            }
        }
    }
}
