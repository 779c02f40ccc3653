//! Starts the journal, if it is enabled.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::AppContext;
use crate::journal::{JournalParts, JournalSetup};

impl AppContext {
    /// Adds the journal's task to `tasks`.
    pub(super) fn start_journal(
        &mut self,
        setup: Option<JournalSetup>,
        tasks: &mut JoinSet<anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let Some(setup) = setup else { return Ok(()) };
        let parts = JournalParts {
            timers: Arc::clone(&self.services.timers),
            overrides: Arc::clone(&self.services.overrides),
            peers: Arc::clone(&self.services.peers),
            cluster: self.cluster.clone(),
            nameservers: self.nameservers.clone(),
            pool: self.broker_pool.clone(),
            clock: Arc::clone(&self.clock),
            metrics: self.metrics.clone(),
            stopping: self.stopping.clone(),
        };
        let (journal, task) = setup.start(&self.settings.config.data_dir, parts)?;
        self.journal = Some(journal);
        tasks.spawn(task);
        Ok(())
    }
}
