//! Starts the journal, if it is enabled.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::AppContext;
use crate::journal::{JournalParts, JournalSetup};

impl AppContext {
    /// Adds the journal's task to `tasks`.
    pub(super) async fn start_journal(
        &mut self,
        setup: Option<JournalSetup>,
        tasks: &mut JoinSet<anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let Some(setup) = setup else { return JournalSetup::record_disabled(&self.settings) };
        self.check_first_start(&setup).await?;
        let parts = JournalParts {
            overrides: Arc::clone(&self.services.overrides),
            peers: Arc::clone(&self.services.peers),
            cluster: self.cluster.clone(),
            nameservers: self.nameservers.clone(),
            clock: Arc::clone(&self.clock),
            metrics: self.metrics.clone(),
            stopping: self.stopping.clone(),
        };
        let data_dir = &self.settings.config.data_dir;
        let store = self.services.timers.store.clone();
        let pool = self.broker_pool.clone();
        let (journal, task) =
            setup.start(data_dir, store, pool, Arc::clone(&self.brokers), parts)?;
        self.journal = Some(journal);
        tasks.spawn(task);
        Ok(())
    }

    /// Fails if the store has messages from a run without a journal, and the journal is already in
    /// use.
    async fn check_first_start(&self, setup: &JournalSetup) -> anyhow::Result<()> {
        if JournalSetup::was_enabled(&self.settings.config.data_dir) {
            return Ok(());
        }
        let store = &self.services.timers.store;
        store.wait_recovered().await;
        if store.recovered_end().is_some() && store.pending() == 0 {
            return Ok(());
        }
        let pool = self.broker_pool.clone();
        let clock = Arc::clone(&self.clock);
        setup.check_unused(&self.nameservers, self.cluster.clone(), pool, clock).await
    }
}
