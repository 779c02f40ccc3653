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
            overrides: Arc::clone(&self.services.overrides),
            peers: Arc::clone(&self.services.peers),
            cluster: self.cluster.clone(),
            nameservers: self.nameservers.clone(),
            clock: Arc::clone(&self.clock),
            metrics: self.metrics.clone(),
            stopping: self.stopping.clone(),
        };
        let data_dir = &self.settings.config.data_dir;
        let timers = Arc::clone(&self.services.timers);
        let (journal, task) = setup.start(data_dir, timers, self.broker_pool.clone(), parts)?;
        self.journal = Some(journal);
        tasks.spawn(task);
        Ok(())
    }
}
