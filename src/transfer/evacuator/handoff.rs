//! An open handoff at its source.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};

use crate::api::changes::Transferred;
use crate::api::transfer::ImportOutcome;
use crate::store::{Store, TimerId, WithdrawnMessage};
use crate::transfer::handoff_files::Intent;
use crate::transfer::target::EvacuationTarget;

const COMPLETION_TIMEOUT: Duration = Duration::from_secs(5);
const COMPLETION_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A handoff whose intent is on disk.
pub(super) struct Handoff {
    pub(super) intent: Intent,
    pub(super) to: EvacuationTarget,
    pub(super) messages: Vec<WithdrawnMessage>,
    /// The outcomes of `messages`, if they are decided but could not be recorded yet.
    pub(super) decided: Option<Vec<ImportOutcome>>,
}

impl Handoff {
    /// Waits until the transferred messages are completed here, which may wait for a journal.
    pub(super) async fn wait_for_completions(&self, store: &Store) -> anyhow::Result<()> {
        let kept: HashSet<_> = self.messages.iter().map(|it| it.held().id).collect();
        let deadline = Instant::now() + COMPLETION_TIMEOUT;
        store.sync().await?;
        for id in self.intent.ids.iter().copied().map(TimerId).filter(|id| !kept.contains(id)) {
            while store.is_withdrawn(id) {
                ensure!(Instant::now() < deadline, "the journal has not recorded the transfer");
                sleep(COMPLETION_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    pub(super) fn is_migration(&self) -> bool {
        Transferred::is_cluster(&self.intent.target)
    }

    pub(super) fn owner(&self) -> String {
        Transferred::owner(&self.to.name, self.intent.target_store.as_deref())
    }
}
