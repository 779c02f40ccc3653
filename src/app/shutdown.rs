//! How the proxy stops: first its clients, then whoever sends what is due, and the store last.

use std::sync::Arc;

use tokio::time::timeout;

use super::App;
use crate::admin::readiness::Latch;
use crate::peers::Peers;
use crate::shutdown::{Stage, Stop};
use crate::transfer::Evacuation;

/// What goes on until no client is left.
#[derive(Default)]
pub(super) struct AtLast {
    /// Of those who send what is due.
    pub(super) dispatch: Option<Stop>,
    /// Hands off what was accepted after an evacuation.
    pub(super) evacuation: Option<Evacuation>,
    pub(super) peers: Option<Arc<Peers>>,
}

impl App {
    /// Stops in stages: no new routes, then no new frames, then nothing. What was accepted is
    /// answered and synced.
    pub async fn stop(mut self) {
        self.stop.enter(Stage::LameDuck);
        tokio::time::sleep(self.lame_duck).await;
        self.stop.enter(Stage::Draining);
        if timeout(self.grace, self.drain()).await.is_err() {
            tracing::warn!(grace = ?self.grace, "cut what was not done at the end of the grace period");
        }
        self.stop.enter(Stage::Cut);
        self.drain().await;
        tracing::info!(pending = self.store.pending(), "stopped: what is pending waits on disk");
        self.store.close().await;
        self.tasks.shutdown().await;
        let is_intact = self.readiness.has(Latch::Recovered) && self.store.poisoned().is_none();
        if let Some(peers) = self.at_last.peers.filter(|_| is_intact && self.store.pending() == 0) {
            peers.leave().await;
        }
    }

    /// Returns when every session and all of [`App::drained`] have ended.
    async fn drain(&mut self) {
        self.sessions.ended().await;
        if let Some(evacuation) =
            self.at_last.evacuation.take().filter(|_| self.readiness.has(Latch::Recovered))
        {
            evacuation.finish(self.grace / 2).await;
        }
        if let Some(dispatch) = &self.at_last.dispatch {
            dispatch.enter(Stage::Draining);
        }
        while let Some(ended) = self.drained.join_next().await {
            if let Err(failure) = ended.map_err(anyhow::Error::new).flatten() {
                tracing::error!("while stopping: {failure:#}");
            }
        }
    }
}
