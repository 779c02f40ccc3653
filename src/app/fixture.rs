//! A proxy's real services without its ports and background tasks, for tests of one component.

use std::path::PathBuf;
use std::sync::Arc;

use tokio::task::JoinSet;

use super::credentials::AppCredentials;
use super::services::SharedServices;
use super::{AppContext, FRAME_BUDGET_BYTES, data_dir};
use crate::admin::readiness::Readiness;
use crate::clock::Clock;
use crate::config::Settings;
use crate::dispatch::dispatcher;
use crate::dispatch::startup_gate::StartupGate;
use crate::session::SessionShared;
use crate::shutdown::Stopping;
use crate::upstream::broker_clock::Clocks;
use crate::upstream::broker_metadata::BrokerRegistry;
use crate::upstream::cluster::Cluster;
use crate::upstream::nameservers::NameServers;
use crate::upstream::pool::Pool;
use crate::util::budget::Budget;

/// The services of a proxy that has the default settings, but no journal, its own table of delay
/// levels, and a clock that it trusts.
pub struct Fixture(AppContext);

impl Fixture {
    /// Opens the store in `dir`. The services use the metrics of `pool`.
    pub fn open(
        dir: PathBuf,
        clock: Arc<dyn Clock>,
        stopping: Stopping,
        nameservers: NameServers,
        cluster: Cluster,
        pool: Pool,
    ) -> anyhow::Result<Self> {
        let defaults = Settings::new("unused.invalid:9876")?.without_journal();
        let namesrv = nameservers.addresses();
        let settings =
            Settings { namesrv, data_dir: dir, min_free: 0, has_own_levels: true, ..defaults };
        let metrics = pool.metrics().clone();
        let credentials = AppCredentials::read(&settings)?;
        let (opening, attempts) = data_dir::open_store(&settings, &clock, &metrics, None)?;
        // Otherwise deliveries would wait for the task that writes it.
        attempts.write_blocking(false)?;
        let (store, dir) = (opening.store, &settings.data_dir);
        let brokers = Arc::new(BrokerRegistry::new(nameservers, cluster, pool, store.disk(), dir)?);
        let (services, _) = SharedServices::open(
            &settings,
            &store,
            attempts,
            &brokers,
            &credentials,
            &clock,
            &metrics,
        )?;
        Ok(Self(AppContext {
            settings,
            clocks: Clocks::new(Arc::clone(&clock), true),
            clock,
            metrics,
            store,
            readiness: Readiness::new(),
            brokers,
            credentials,
            budget: Budget::new(FRAME_BUDGET_BYTES),
            descriptors: Default::default(),
            stopping,
            observed: Default::default(),
            services,
            journal: None,
        }))
    }

    /// They deliver by `clock`, and allow attempts up to the wall time of the fixture's clock.
    pub fn dispatch_services(&self, clock: Arc<dyn Clock>) -> anyhow::Result<dispatcher::Services> {
        let mut tasks = JoinSet::new();
        let requests = self.0.session_parts(&mut tasks)?.requests;
        let services = self.0.dispatch_services(&requests, StartupGate::default(), &mut tasks);
        Ok(dispatcher::Services { clocks: Clocks::new(clock, true), ..services })
    }

    /// No broker's configuration is read, so these sessions relay, but hold nothing.
    pub fn sessions(&self) -> anyhow::Result<Arc<SessionShared>> {
        self.0.build_sessions(&mut JoinSet::new())
    }

    #[cfg(test)]
    pub(crate) fn session_parts(&self) -> crate::session::SessionParts {
        self.0.session_parts(&mut JoinSet::new()).unwrap()
    }
}
