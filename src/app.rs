//! The composition root: binds the ports, opens the store, and starts and stops all tasks.
//!
//! Ports are bound first and relay immediately; holds wait until the timerlog is recovered. The
//! components are connected only here.

mod admin_server;
mod credentials;
mod data_dir;
mod descriptor_monitor;
mod descriptor_plan;
mod discovery;
mod disk_monitor;
pub mod fixture;
mod peer_state;
mod ready_notification;
mod services;
mod shared_topics;
mod shutdown;
mod signals;
mod token_requirement;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::FutureExt;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::credentials::AppCredentials;
use self::descriptor_monitor::{DescriptorMonitor, raise_open_file_limit};
use self::discovery::{name_servers, open_brokers};
use self::services::SharedServices;
use self::shutdown::FinalSteps;
pub(crate) use self::signals::Signals;
use crate::admin::readiness::{Latch, Readiness};
use crate::admin::status::StatusService;
use crate::api::status::Condition;
use crate::clock::Clock;
use crate::config::{OnStoreFailure, Settings};
use crate::dispatch::dispatcher::{self, Dispatcher, Failover};
use crate::dispatch::lane::LaneConfig;
use crate::dispatch::startup_gate::StartupGate;
use crate::intercept::observe_mode::ObservationRecorder;
use crate::journal::{Journal, JournalSetup};
use crate::metrics::Metrics;
use crate::namesrv::endpoints::{self, EndpointSettings, Endpoints, LISTEN_BACKLOG, NewEndpoint};
use crate::namesrv::facade::{self, ClientRouting};
use crate::namesrv::routes::{LastRoutes, RouteSettings};
use crate::net::descriptor_budget::DescriptorBudget;
use crate::remoting::frame;
use crate::session;
use crate::session::local_requests::LocalRequests;
use crate::shutdown::{Stop, Stopping};
use crate::store::{Notice, OpenError, Opening, Recovery, Store};
use crate::task::JoinSetExt;
use crate::transfer::Evacuator;
use crate::upstream::broker_clock::Clocks;
use crate::upstream::broker_metadata::BrokerRegistry;
use crate::util::budget::Budget;

/// Maximum total bytes of fully buffered frames on all broker ports.
const FRAME_BUDGET_BYTES: usize = 64 << 20;
/// A separate budget for the name server port, so that a stall there cannot block sends.
const NAMESRV_FRAME_BUDGET_BYTES: usize = 32 << 20;
/// How long the first delivery waits for the name servers to identify their cluster.
const FIRST_REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between attempts to count the pending messages.
const COUNT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs the proxy until SIGTERM, SIGINT or the failure of an essential task. SIGHUP reloads its
/// files.
pub async fn run(settings: Settings, clock: Arc<dyn Clock>) -> anyhow::Result<()> {
    run_until(Signals::listen()?, settings, clock).await
}

/// Like [`run`], for a caller that already handles the signals.
pub(crate) async fn run_until(
    mut signals: Signals,
    settings: Settings,
    clock: Arc<dyn Clock>,
) -> anyhow::Result<()> {
    let mut app = App::start(settings, clock).await?;
    let outcome = tokio::select! {
        // Do not return early: clients that waited for recovery still need a response.
        failure = serve(&mut app) => Err(failure),
        signal = signals.stop_requested() => Ok(signal),
    };
    ready_notification::stopping();
    match &outcome {
        Ok(signal) => tracing::info!(signal, "stopping"),
        Err(failure) => tracing::error!("shutting down after a failure: {failure:#}"),
    }
    app.stop().await;
    outcome.map(drop)
}

/// Returns the failure that ends the proxy.
async fn serve(app: &mut App) -> anyhow::Error {
    if let Err(failure) = app.ready().await {
        return failure;
    }
    let announced = ready_notification::ready(app);
    tokio::select! {
        Err(failure) = announced => failure,
        failure = app.failed() => failure,
    }
}

/// A running proxy.
pub struct App {
    /// The bound address that clients use as their name server.
    pub namesrv: SocketAddr,
    /// The bound address of the admin HTTP server.
    pub admin: SocketAddr,
    /// All metric families.
    pub metrics: Metrics,
    context: Arc<AppContext>,
    recovered: Option<oneshot::Receiver<Result<Recovery, OpenError>>>,
    stop: Stop,
    final_steps: FinalSteps,
    sessions: Arc<session::SessionShared>,
    requests: Arc<LocalRequests>,
    /// Tasks that must finish before the store is closed: the name server facade and dispatch.
    drain_tasks: JoinSet<anyhow::Result<()>>,
    /// Background tasks, aborted at the end of the shutdown.
    tasks: JoinSet<anyhow::Result<()>>,
}

/// Each listener, with the sender of its routing.
type NameServerPorts = Vec<(TcpListener, watch::Sender<ClientRouting>)>;

/// Dependencies shared by the tasks.
struct AppContext {
    settings: Settings,
    /// The same as `clocks.own`.
    clock: Arc<dyn Clock>,
    clocks: Arc<Clocks>,
    metrics: Metrics,
    store: Store,
    readiness: Readiness,
    brokers: Arc<BrokerRegistry>,
    credentials: AppCredentials,
    budget: Budget,
    descriptors: DescriptorBudget,
    stopping: Stopping,
    observed: ObservationRecorder,
    services: SharedServices,
    journal: Option<Arc<Journal>>,
}

impl App {
    /// Binds the ports, locks the data directory and starts all tasks. Returns without waiting for
    /// recovery, unless a used directory has no record of its cluster or the journal is being
    /// turned on; see [`App::ready`].
    pub async fn start(settings: Settings, clock: Arc<dyn Clock>) -> anyhow::Result<Self> {
        let clocks = Clocks::new(clock, settings.trusts_clock);
        Self::start_with(settings, clocks).await
    }

    async fn start_with(settings: Settings, clocks: Arc<Clocks>) -> anyhow::Result<Self> {
        let clock = Arc::clone(&clocks.own);
        frame::set_max_frame_size(settings.max_frame);
        raise_open_file_limit();
        let credentials = AppCredentials::read(&settings)?;
        let (listen, namesrv) = bind_name_server_ports(&settings)?;
        let admin = bind(settings.admin, "admin")?;
        let metrics = Metrics::new();
        let journal = JournalSetup::new(&settings, credentials.acl.account.clone())?;
        let is_new = data_dir::has_no_timerlog(&settings);
        let (Opening { store, due, recovered }, attempts) =
            data_dir::open_store(&settings, &clock, &metrics, journal.as_ref())?;
        let (stop, stopping) = crate::shutdown::stop();
        let readiness = Readiness::new();
        let mut tasks = JoinSet::new();
        let servers =
            name_servers(&settings, listen, &credentials, &metrics, store.disk(), &mut tasks)
                .await?;
        let brokers =
            open_brokers(&settings, servers, &credentials, &metrics, &store, is_new, &readiness)
                .await?;
        let (services, evacuator) = SharedServices::open(
            &settings,
            &store,
            attempts,
            &brokers,
            &credentials,
            &clock,
            &metrics,
        )?;
        let mut context = AppContext {
            clock,
            clocks,
            metrics: metrics.clone(),
            store,
            readiness,
            brokers,
            credentials,
            budget: Budget::new(FRAME_BUDGET_BYTES.max(4 * settings.max_frame as usize)),
            descriptors: DescriptorBudget::default(),
            stopping,
            services,
            observed: ObservationRecorder::default(),
            settings,
            journal: None,
        };
        context.start_journal(journal, &mut tasks).await?;
        let context = Arc::new(context);
        let sessions = context.build_sessions(&mut tasks)?;
        let requests = Arc::clone(&sessions.parts.requests);
        let mut app = Self {
            namesrv: listen,
            admin: admin.local_addr()?,
            metrics,
            context,
            recovered: Some(recovered),
            stop,
            final_steps: FinalSteps::default(),
            sessions,
            requests,
            drain_tasks: JoinSet::new(),
            tasks,
        };
        app.spawn_tasks(namesrv, admin, due, evacuator).await?;
        Ok(app)
    }

    async fn spawn_tasks(
        &mut self,
        namesrv: NameServerPorts,
        admin: TcpListener,
        due: mpsc::UnboundedReceiver<Notice>,
        evacuator: Evacuator,
    ) -> anyhow::Result<()> {
        let descriptors =
            DescriptorMonitor::start(Arc::clone(&self.context), Arc::clone(&self.sessions));
        self.tasks.spawn_long_lived(descriptors.await.run());
        self.tasks.spawn_long_lived(Arc::clone(&self.requests.commits).keep_saved());
        let shared_topic = self.spawn_shared_topic_monitor()?;
        self.start_generated_token()?;
        let (gate, status) = self.spawn_admin(admin, evacuator)?;
        self.spawn_reloaders();
        self.spawn_network(namesrv, due, gate, status, shared_topic).await?;
        self.context.readiness.set(Latch::Ports);
        Ok(())
    }

    /// Waits until the store has recovered and can accept delayed messages.
    pub async fn ready(&mut self) -> anyhow::Result<()> {
        let Some(recovered) = self.recovered.take() else { return Ok(()) };
        let report = recovered.await.context("the store stopped during recovery")??;
        tracing::info!(
            pending = report.pending,
            segments = report.segments,
            corrupt = report.damaged,
            torn_bytes = report.torn_bytes,
            took = ?report.took,
            "timerlog recovered"
        );
        let AppContext { store, readiness, brokers, services, .. } = &*self.context;
        // Every change waits for the index of expired/. After an error, each of them reports it.
        drop(services.timers.saved.may_have_messages().await);
        readiness.set(Latch::Recovered);
        let counted = store.clone();
        self.tasks.spawn_long_lived(async move {
            while counted.init_due_histogram().await.is_err() {
                tokio::time::sleep(COUNT_RETRY_DELAY).await;
            }
            Ok(())
        });
        if brokers.cluster.bound().borrow().is_foreign() {
            // Check again: a data directory with no pending messages may change clusters.
            let cluster = brokers.cluster.clone();
            self.tasks.spawn_long_lived(async move { cluster.refresh().map(Ok).await });
        }
        let context = Arc::clone(&self.context);
        let is_low = context.check_disk(false).await;
        self.tasks.spawn_long_lived(async move {
            tokio::select! {
                () = context.store.failed() => {}
                () = context.watch_disk(is_low) => {}
            }
            context.readiness.clear(Latch::StoreHealthy);
            match context.settings.on_store_failure {
                OnStoreFailure::Serve => std::future::pending().await,
                OnStoreFailure::Exit => {
                    let why = context.store.poisoned().unwrap_or_default();
                    anyhow::bail!("the store failed, and --on-store-failure is exit: {why}")
                }
            }
        });
        Ok(())
    }

    /// Waits until an essential task fails and returns its error.
    pub async fn failed(&mut self) -> anyhow::Error {
        loop {
            let result = tokio::select! {
                Some(result) = self.drain_tasks.join_next() => result,
                Some(result) = self.tasks.join_next() => result,
            };
            match result {
                Ok(Ok(())) => {}
                Ok(Err(failure)) => return failure,
                Err(panic) => return anyhow::Error::new(panic),
            }
        }
    }

    async fn spawn_network(
        &mut self,
        namesrv: NameServerPorts,
        due: mpsc::UnboundedReceiver<Notice>,
        gate: StartupGate,
        status: Arc<StatusService>,
        shared_topic: watch::Receiver<Option<Condition>>,
    ) -> anyhow::Result<()> {
        let context = Arc::clone(&self.context);
        let (settings, cluster) = (&context.settings, &context.brokers.cluster);
        self.sync_latch(Latch::NameServer, cluster.answered(), |answered| *answered);
        self.sync_latch(Latch::OwnCluster, cluster.bound(), |bound| !bound.is_foreign());
        let (created, endpoints) = mpsc::channel(16);
        self.spawn_sessions(endpoints, settings.advertise.parse().ok());
        let endpoint_settings = EndpointSettings {
            ip: settings.listen.ip(),
            advertise: settings.advertise.clone(),
            ports: settings.broker_ports,
            map: settings.broker_map.clone(),
            file: settings.data_dir.join("endpoints.json"),
            clock: Arc::clone(&context.clock),
        };
        let disk = context.store.disk();
        let routes = LastRoutes::start(
            disk.clone(),
            RouteSettings::in_dir(&settings.data_dir),
            Arc::clone(&context.clock),
            context.metrics.clone(),
        )?;
        let offset = context.settings.external.as_ref().map(|it| it.local_offset(settings));
        let endpoints =
            Endpoints::start(disk.clone(), endpoint_settings, offset, cluster.clone(), created)?;
        let consumers = &self.sessions.parts.consumers;
        consumers.endpoints.get_or_init(|| endpoints.clone());
        self.tasks.spawn_long_lived(Arc::clone(consumers).resolve_hosts().map(Ok));
        endpoints.settled().await;
        self.spawn_dispatch(due, gate);
        self.spawn_setup_monitor(endpoints.clone(), shared_topic);
        let (mut ports, senders): (Vec<_>, _) =
            namesrv.into_iter().map(|(listener, it)| ((listener, it.subscribe()), it)).unzip();
        if status.peers.is_enabled() {
            self.tasks
                .spawn_long_lived(peer_state::run(status, endpoints.clone(), senders).map(Ok));
        }
        let parts = facade::Parts {
            nameservers: context.brokers.nameservers.clone(),
            cluster: cluster.clone(),
            endpoints,
            routes,
            budget: Budget::new(NAMESRV_FRAME_BUDGET_BYTES),
            metrics: context.metrics.clone(),
            clock: Arc::clone(&context.clock),
            stopping: context.stopping.clone(),
        };
        let handshake = context.handshake(&context.credentials.tls.clients);
        let descriptors = context.descriptors.clone();
        self.drain_tasks.spawn_long_lived(async move {
            peer_state::await_peer_poll(&mut ports).await;
            facade::run(ports, parts, handshake, descriptors).await;
            Ok(())
        });
        Ok(())
    }

    /// Keeps a readiness latch in sync with a watched value.
    fn sync_latch<T: Send + Sync + 'static>(
        &mut self,
        latch: Latch,
        mut value: watch::Receiver<T>,
        is_set: fn(&T) -> bool,
    ) {
        let readiness = self.context.readiness.clone();
        let update = move |value: &T| match is_set(value) {
            true => readiness.set(latch),
            false => readiness.clear(latch),
        };
        update(&value.borrow_and_update());
        self.tasks.spawn_long_lived(async move {
            while value.changed().await.is_ok() {
                update(&value.borrow_and_update());
            }
            Ok(())
        });
    }

    /// Starts a listener for each new broker endpoint.
    fn spawn_sessions(&mut self, mut created: mpsc::Receiver<NewEndpoint>, host: Option<IpAddr>) {
        let sessions = Arc::clone(&self.sessions);
        self.tasks.spawn_long_lived(async move {
            while let Some(endpoint) = created.recv().await {
                session::listener::open(endpoint, host, &sessions);
            }
            Ok(())
        });
    }

    fn spawn_dispatch(&mut self, due: mpsc::UnboundedReceiver<Notice>, gate: StartupGate) {
        let context = &self.context;
        let cluster = context.brokers.cluster.clone();
        let pool = context.brokers.pool.clone();
        self.tasks.spawn_long_lived(pool.clone().follow(cluster.watch()).map(Ok));
        let settings = &context.settings;
        let mut lane_config = LaneConfig::new(settings.park_after);
        if !settings.storm_batches {
            lane_config.batches_after = None;
        }
        let (stop, stopping) = crate::shutdown::stop();
        self.final_steps.dispatch = Some(stop);
        let parts = dispatcher::Parts {
            source: context.store.clone(),
            due,
            cluster: cluster.clone(),
            pool,
            nameservers: context.brokers.nameservers.clone(),
            clock: Arc::clone(&context.clock),
            metrics: context.metrics.clone(),
            stopping,
            pace: lane_config,
            failover: Failover::new(settings.failover_after.clone()),
        };
        let services = context.dispatch_services(&self.requests, gate, &mut self.tasks);
        let (dispatcher, controls) = Dispatcher::new(parts, services);
        context.services.overrides.set_enforcer(Box::new(controls.clone()));
        // Cannot fail: dispatch is started only once.
        drop(context.services.controls.set(controls));
        self.drain_tasks.spawn_long_lived(async move {
            // Refresh first: if the directory was copied, the saved brokers may belong to another
            // cluster. They are still used if no name server responds.
            drop(timeout(FIRST_REFRESH_TIMEOUT, cluster.refresh()).await);
            dispatcher.run().await.context("dispatch failed")
        });
    }
}

/// Also returns the address of `--listen`.
fn bind_name_server_ports(settings: &Settings) -> anyhow::Result<(SocketAddr, NameServerPorts)> {
    let listener = bind(settings.listen, "listen")?;
    let address = listener.local_addr()?;
    let mut ports = vec![(listener, watch::Sender::default())];
    if let Some(external) = &settings.external {
        let listener = bind(external.listen, "external-listen")?;
        let routing = ClientRouting::new(Some(external.address.clone()));
        ports.push((listener, watch::Sender::new(routing)));
    }
    Ok((address, ports))
}

fn bind(address: SocketAddr, flag: &str) -> anyhow::Result<TcpListener> {
    endpoints::bind(address)
        .and_then(|socket| socket.listen(LISTEN_BACKLOG))
        .with_context(|| format!("cannot listen on {address}; free the port or change --{flag}"))
}

#[cfg(test)]
mod tests;
