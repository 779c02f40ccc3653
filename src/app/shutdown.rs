//! The graceful shutdown sequence: client sessions first, then dispatch, the journal and the store.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::App;
use crate::admin::readiness::Latch;
use crate::dispatch::attempt_bound::AttemptBound;
use crate::journal::Journal;
use crate::peers::Peers;
use crate::shutdown::{Stage, Stop};
use crate::timers::TimerService;
use crate::transfer::{EvacuatorHandle, SavedFiles, send_cancels_to_peer};

/// The minimum time for sending cancel records to a peer, even after the grace period.
const MIN_LEAVE_TIME: Duration = Duration::from_secs(1);

/// Shutdown steps that run after the last client session has closed.
#[derive(Default)]
pub(super) struct FinalSteps {
    /// Stops the delivery of due messages.
    pub(super) dispatch: Option<Stop>,
    pub(super) attempts: Option<Arc<AttemptBound>>,
    /// Hands off the messages that were accepted after an evacuation.
    pub(super) evacuation: Option<EvacuatorHandle>,
    pub(super) peers: Option<(Arc<Peers>, Arc<TimerService>)>,
    pub(super) journal: Option<Arc<Journal>>,
    pub(super) saved_files: Option<Arc<SavedFiles>>,
}

impl App {
    /// Shuts down gracefully: stops serving routes, stops reading frames, then closes everything.
    /// Accepted requests get their response, and the store is synced.
    pub async fn stop(mut self) {
        if let Some(journal) = &self.final_steps.journal {
            journal.finish_handovers().await;
        }
        self.stop.enter(Stage::LameDuck);
        tokio::time::sleep(self.lame_duck).await;
        self.stop.enter(Stage::Draining);
        let deadline = Instant::now() + self.grace;
        if timeout_at(deadline, self.drain()).await.is_err() {
            tracing::warn!(grace = ?self.grace, "grace period expired; aborting open requests");
        }
        self.stop.enter(Stage::Cut);
        self.drain().await;
        let open_commits = self.requests.suspend_commits().await;
        self.requests.names().save_latest_half().await;
        if let Some(attempts) = &self.final_steps.attempts {
            attempts.close().await;
        }
        // First, so that a standby responds in place of this proxy as soon as possible.
        if let Some(journal) = &self.final_steps.journal {
            journal.stop().await;
        }
        let has_sent_cancels = open_commits == 0 && self.send_cancels_if_empty(deadline).await;
        let pending = self.readiness.has(Latch::Recovered).then(|| self.store.pending());
        tracing::info!(pending, "stopped; pending messages remain on disk");
        self.store.close().await;
        self.tasks.shutdown().await;
        let has_saved_files = !self.move_saved_files().await;
        let is_intact = self.readiness.has(Latch::Recovered) && self.store.poisoned().is_none();
        let may_leave =
            is_intact && self.store.is_known_empty() && has_sent_cancels && !has_saved_files;
        if let Some((peers, _)) = self.final_steps.peers.filter(|_| may_leave) {
            peers.leave().await;
        }
    }

    /// Call it after all tasks have ended, because they can save files. Returns whether none is left.
    async fn move_saved_files(&self) -> bool {
        let FinalSteps { journal: Some(_), peers: Some(_), saved_files: Some(files), .. } =
            &self.final_steps
        else {
            return true;
        };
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
        let is_recovered = self.readiness.has(Latch::Recovered);
        let peers = self.final_steps.peers.as_ref().filter(|_| is_recovered);
        let Some((peers, timers)) = peers else { return false };
        let pass = async {
            // Queued completions still count as pending.
            self.store.sync().await?;
            let is_empty = self.store.is_known_empty();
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
        if let Some(evacuation) =
            self.final_steps.evacuation.take().filter(|_| self.readiness.has(Latch::Recovered))
        {
            evacuation.finish(self.grace / 2).await;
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
