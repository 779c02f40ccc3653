//! Builds the services of the admin API, the client sessions and dispatch, loading their saved state.

use std::sync::{Arc, OnceLock};

use anyhow::Context;
use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::AppContext;
use super::credentials::AppCredentials;
use super::data_dir::recovers_empty;
use crate::api::status::Condition;
use crate::clock::Clock;
use crate::config::Settings;
use crate::coordinator::CancelRounds;
use crate::dispatch::admin_handle::Controls;
use crate::dispatch::attempt_bound::AttemptBound;
use crate::dispatch::dispatcher;
use crate::dispatch::parked_lanes::ParkedLanes;
use crate::dispatch::send_checks::SendChecks;
use crate::dispatch::series::{AdvancerParts, SeriesAdvancer};
use crate::dispatch::startup_gate::StartupGate;
use crate::dispatch::write_queues::WriteQueues;
use crate::journal::{JournalParts, JournalSetup};
use crate::metrics::Metrics;
use crate::names::{NameService, series_checker};
use crate::net::handshake::Handshake;
use crate::overrides::store::OverrideStore;
use crate::peers::{PeerNetwork, Peers};
use crate::session::consumer::ConsumerShared;
use crate::session::local_requests::LocalRequests;
use crate::session::request_parts::LocalRequestParts;
use crate::session::{SessionParts, SessionShared};
use crate::store::Store;
use crate::task::JoinSetExt;
use crate::timers::{DelayLevelSource, ExpiryService, TimerService, TimerSettings};
use crate::transfer::{Evacuator, HandoffFiles};
use crate::upstream::broker_metadata::BrokerRegistry;
use crate::upstream::order::{self, OrderSettings, OrderTopics};

pub(super) struct SharedServices {
    pub(super) timers: Arc<TimerService>,
    pub(super) expiry: Arc<ExpiryService>,
    pub(super) overrides: Arc<OverrideStore>,
    /// Set once the dispatcher has started.
    pub(super) controls: Arc<OnceLock<Controls>>,
    pub(super) peers: Arc<Peers>,
    pub(super) handoff_files: Arc<HandoffFiles>,
    /// Written by the setup monitor, and read by the status service.
    pub(super) setup_conditions: watch::Sender<Vec<Condition>>,
}

impl SharedServices {
    pub(super) fn open(
        settings: &Settings,
        store: &Store,
        attempts: Arc<AttemptBound>,
        brokers: &Arc<BrokerRegistry>,
        credentials: &AppCredentials,
        clock: &Arc<dyn Clock>,
        metrics: &Metrics,
    ) -> anyhow::Result<(Self, Evacuator)> {
        let data_dir = &settings.data_dir;
        let bound = Arc::clone(&attempts);
        let overrides = OverrideStore::load(store.disk(), data_dir, Arc::clone(clock), move || {
            bound.latest_ms()
        });
        let overrides = Arc::new(overrides.context(
            "cannot load the overrides; restore the file, or delete it and its .version file to \
             drop all pauses, rate limits and redirects",
        )?);
        let timer_settings = TimerSettings {
            history: settings.history,
            backup_dir: data_dir.join("cancelled"),
            expired_dir: data_dir.join("expired"),
            expire_after: settings.expire_after.clone(),
            account: credentials.acl.account.clone(),
            // A pause may have expired while the clock was further ahead.
            paused_at_start: overrides.current().pruned(attempts.latest_ms()).stopped_ms,
            attempts,
            delay_levels: delay_level_source(settings, Arc::clone(brokers)),
            journal_lease: settings.journal.is_enabled.then_some(settings.journal.lease),
        };
        let timers = Arc::new(TimerService::new(store.clone(), Arc::clone(clock), timer_settings));
        let token = credentials.peer_token_source(settings);
        let network = PeerNetwork {
            tls: credentials.tls.peers.clone(),
            brokers: Arc::clone(brokers.cluster.known_brokers()),
        };
        let (names, admin) = (settings.peers.clone(), settings.admin);
        let peers =
            Peers::new(names, admin, store.disk(), data_dir, store.store_id(), network, token);
        let peers = Arc::new(peers.context(
            "cannot load the saved peer list; restore the file, or delete it and its .version \
             file while all peers are running",
        )?);
        let handoff_files = Arc::new(HandoffFiles::open(data_dir, Arc::clone(&timers))?);
        let evacuator = Evacuator::open(
            Arc::clone(&timers),
            Arc::clone(&handoff_files),
            Arc::clone(&peers),
            Arc::clone(&overrides),
            metrics,
        )?;
        let setup_conditions = watch::Sender::default();
        let expiry = Arc::new(ExpiryService::new(Arc::clone(&timers), metrics.expiry.clone()));
        let controls = Arc::default();
        let services =
            Self { timers, expiry, overrides, controls, peers, handoff_files, setup_conditions };
        Ok((services, evacuator))
    }
}

fn delay_level_source(settings: &Settings, brokers: Arc<BrokerRegistry>) -> DelayLevelSource {
    let own = settings.own_levels().map(<[i64]>::to_vec);
    Box::new(move |broker| own.clone().or_else(|| brokers.delay_levels_of(broker)))
}

impl AppContext {
    /// Also resumes the open commits.
    pub(super) fn build_sessions(
        &self,
        tasks: &mut JoinSet<anyhow::Result<()>>,
    ) -> anyhow::Result<Arc<SessionShared>> {
        let sessions = SessionShared::new(self.session_parts(tasks)?);
        sessions
            .parts
            .requests
            .commits
            .resume(|broker, client| sessions.admission(broker, client))
            .context(
                "cannot load the open commits; restore open-commits.json, or delete it and its \
             .version file to leave them to the brokers' check-back",
            )?;
        Ok(sessions)
    }

    pub(super) fn session_parts(
        &self,
        tasks: &mut JoinSet<anyhow::Result<()>>,
    ) -> anyhow::Result<SessionParts> {
        let store = &self.store;
        let data_dir = &self.settings.data_dir;
        let nameservers = self.brokers.nameservers.clone();
        let (ordered, order_refresh) =
            order::watch(store.disk().clone(), nameservers, OrderSettings::in_dir(data_dir))?;
        tasks.spawn_long_lived(order_refresh.map(Ok));
        let requests = Arc::new(self.local_requests(ordered.clone()));
        Ok(SessionParts {
            clocks: Arc::clone(&self.clocks),
            clock: Arc::clone(&self.clock),
            policy: self.settings.policy.clone(),
            ordered,
            bound: self.brokers.cluster.bound(),
            holder: Arc::new(store.clone()),
            budget: self.budget.clone(),
            metrics: self.metrics.clone(),
            stopping: self.stopping.clone(),
            brokers: Arc::clone(&self.brokers),
            consumers: Arc::new(ConsumerShared {
                settings: self.settings.clone(),
                endpoints: Default::default(),
                problems: Arc::clone(&requests.problems),
            }),
            requests,
            handshake: Handshake {
                requires_header: true,
                ..self.handshake(&self.credentials.tls.clients)
            },
            upstream_tls: self.credentials.tls.upstream.clone(),
            acl: self.credentials.acl.clone(),
            adoption: Arc::new(self.settings.adoption.clone()),
            uses_broker_levels: self.settings.own_levels().is_none(),
            observed: self.observed.clone(),
            journal: self.journal.clone(),
            descriptors: self.descriptors.clone(),
        })
    }

    fn local_requests(&self, order_topics: watch::Receiver<Arc<OrderTopics>>) -> LocalRequests {
        let Self { store, services: SharedServices { timers, peers, overrides, .. }, .. } = self;
        let names = NameService::new(
            Arc::clone(timers),
            Arc::clone(peers),
            Arc::clone(overrides),
            self.journal.clone(),
            self.metrics.names.clone(),
        );
        let (quotas, flag) = (Arc::clone(overrides), self.settings.max_pending.clone());
        let parts = LocalRequestParts {
            store: store.clone(),
            clocks: Arc::clone(&self.clocks),
            clock: Arc::clone(&self.clock),
            policy: self.settings.policy.clone(),
            retry_delays: self.settings.retry_delays.clone(),
            quota_of: Box::new(move |topic| quotas.quota(topic, &flag)),
            order_topics,
            bound: self.brokers.cluster.bound(),
            cluster: self.brokers.cluster.clone(),
            pool: self.brokers.pool.clone(),
            journal: self.journal.clone(),
            budget: self.budget.clone(),
            metrics: self.metrics.clone(),
            stopping: self.stopping.clone(),
            timers: Arc::clone(timers),
            names,
            cancels: CancelRounds::new(Arc::clone(timers), Arc::clone(peers)),
            peers: Arc::clone(peers),
            broker_names: overrides.clone(),
        };
        LocalRequests::new(parts, &self.settings.data_dir)
    }

    /// Adds their background work to `tasks`.
    pub(super) fn dispatch_services(
        &self,
        requests: &LocalRequests,
        startup: StartupGate,
        tasks: &mut JoinSet<anyhow::Result<()>>,
    ) -> dispatcher::Services {
        let SharedServices { timers, expiry, overrides, .. } = &self.services;
        let (names, problems) = (requests.names(), &requests.problems);
        let attempts = Arc::clone(&timers.settings.attempts);
        tasks.spawn_long_lived(Arc::clone(&attempts).run().map(Ok));
        let (parked_lanes, save) = ParkedLanes::load(
            self.store.disk().clone(),
            &self.settings.data_dir,
            self.clock.wall_ms(),
        );
        tasks.spawn_long_lived(save.map(Ok));
        tasks.spawn_long_lived(Arc::clone(expiry).run_gauge_updates().map(Ok));
        let (names_to_check, checker) = series_checker(Arc::clone(names), Arc::clone(problems));
        tasks.spawn_long_lived(checker.map(Ok));
        tasks.spawn_long_lived(self.store.clone().maintain_series_index().map(Ok));
        let series = SeriesAdvancer::new(AdvancerParts {
            store: self.store.clone(),
            acl: self.credentials.acl.clone(),
            names_to_check,
            write_queues: Arc::new(WriteQueues::new(self.brokers.nameservers.clone())),
            overrides: Arc::clone(overrides),
            recent_runs: Arc::clone(&names.recent_runs),
            problems: Arc::clone(problems),
        });
        dispatcher::Services {
            checks: SendChecks { expirer: expiry.clone(), series },
            clocks: Arc::clone(&self.clocks),
            parked_lanes,
            without_acl: self.brokers.without_acl(),
            new_topics: self.brokers.new_topics.clone(),
            overrides: overrides.current(),
            startup,
            permits: self.journal.as_ref().map(|journal| journal.permits()),
            attempts,
        }
    }

    /// Adds the journal's task to `tasks`.
    pub(super) async fn start_journal(
        &mut self,
        setup: Option<JournalSetup>,
        tasks: &mut JoinSet<anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let Some(setup) = setup else { return JournalSetup::record_disabled(&self.settings) };
        self.check_first_start(&setup).await?;
        let parts = JournalParts {
            expired: Some(Arc::clone(&self.services.timers.saved)),
            overrides: Arc::clone(&self.services.overrides),
            peers: Arc::clone(&self.services.peers),
            cluster: self.brokers.cluster.clone(),
            nameservers: self.brokers.nameservers.clone(),
            clock: Arc::clone(&self.clock),
            metrics: self.metrics.clone(),
            stopping: self.stopping.clone(),
        };
        let data_dir = &self.settings.data_dir;
        let store = self.store.clone();
        let pool = self.brokers.pool.clone();
        let (journal, task) =
            setup.start(data_dir, store, pool, Arc::clone(&self.brokers), parts)?;
        self.journal = Some(journal);
        tasks.spawn_long_lived(task);
        Ok(())
    }

    /// Fails if the store has messages from a run without a journal, and the journal is already in
    /// use.
    async fn check_first_start(&self, setup: &JournalSetup) -> anyhow::Result<()> {
        if JournalSetup::was_enabled(&self.settings.data_dir) {
            return Ok(());
        }
        if recovers_empty(&self.store).await {
            return Ok(());
        }
        let BrokerRegistry { nameservers, cluster, pool, .. } = &*self.brokers;
        let clock = Arc::clone(&self.clock);
        setup.check_unused(nameservers, cluster.clone(), pool.clone(), clock).await
    }
}
