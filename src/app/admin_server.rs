//! Starts the admin HTTP server and the background tasks of its services.

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::services::SharedServices;
use super::shared_topics::{SharedTopicMonitor, group_test};
use super::{App, FIRST_REFRESH_TIMEOUT};
use crate::admin;
use crate::admin::audit_log::AuditLogger;
use crate::admin::auth::{AccessPolicy, AuthState};
use crate::admin::gate::AdminGate;
use crate::admin::handlers::{AdminServices, MAX_CONSUMER_LOOKUPS};
use crate::admin::status::{StatusService, WorkSource};
use crate::admin::topic_sampler::TopicSampler;
use crate::api::changes::Transferred;
use crate::api::peers::Introduction;
use crate::api::status::Condition;
use crate::disk::state_file::LoadError;
use crate::dispatch::renames::{RenameDetector, RenameParts};
use crate::dispatch::startup_gate::{StartupGate, StartupGuard};
use crate::domain::unfinished::{Unfinished, Work};
use crate::namesrv::endpoints::{Endpoints, join_host_port};
use crate::peers::claims::SavedClaims;
use crate::rows::RowImporter;
use crate::setup::{ClockMonitor, SetupMonitor};
use crate::task::JoinSetExt;
use crate::transfer::{Evacuator, ExpiredMessages, Importer, Reassigner, Restorer, SavedFiles};
use crate::upstream::discovery_groups::ProxyId;

impl App {
    fn spawn_services(
        &mut self,
        evacuator: Evacuator,
        guard: &StartupGuard,
    ) -> Result<AdminServices, LoadError> {
        let context = Arc::clone(&self.context);
        let (settings, shared) = (&context.settings, &context.services);
        let (timers, peers) = (Arc::clone(&shared.timers), Arc::clone(&shared.peers));
        let renames = self.rename_detector()?;
        let missing_brokers = renames.missing_brokers();
        self.tasks.spawn_long_lived(renames.run().map(Ok));
        let names = Arc::clone(self.requests.names());
        let importer = self.start_importer();
        let commits = Arc::clone(&self.requests.commits);
        let status = Arc::new(StatusService {
            timers: Arc::clone(&timers),
            overrides: Arc::clone(&shared.overrides),
            controls: Arc::clone(&shared.controls),
            expiry: Arc::clone(&shared.expiry),
            commits_set_aside: Box::new(move || commits.set_aside_count()),
            tls: context.credentials.tls.clone(),
            cluster: context.brokers.cluster.clone(),
            nameservers: context.brokers.nameservers.clone(),
            missing_brokers,
            broker_registry: Arc::clone(&context.brokers),
            rates: watch::Sender::default(),
            activity: Default::default(),
            closed_brokers: self.sessions.closed_brokers(),
            last_failed_send: self.sessions.last_failed_send(),
            client_problems: Arc::clone(&self.sessions.problems),
            request_gate: Arc::clone(&self.sessions.request_gate),
            setup_conditions: shared.setup_conditions.subscribe(),
            clocks: Arc::clone(&context.clocks),
            health_history: Default::default(),
            peers: Arc::clone(&peers),
            readiness: context.readiness.clone(),
            metrics: context.metrics.clone(),
            observed: context.observed.clone(),
            stopping: context.stopping.clone(),
            settings: settings.clone(),
            journal: context.journal.clone(),
            work_sources: self.work_sources(&importer, guard.gate()),
        });
        self.tasks.spawn_long_lived(TopicSampler(Arc::clone(&status)).run().map(Ok));
        let (evacuation, task) = evacuator.start(guard.clone());
        self.tasks.spawn_long_lived(task.map(Ok));
        self.final_steps.evacuation = Some(evacuation.clone());
        if peers.is_enabled() {
            self.spawn_peer_synchronization(guard.clone());
        }
        let generated = Arc::clone(&context.credentials.generated_token);
        let access = AccessPolicy::new(self.admin, context.credentials.tokens.clone(), generated);
        let audit = AuditLogger::in_dir(&settings.data_dir, Arc::clone(&context.clock));
        let saved_files = self.start_saved_files();
        let expired = self.expired_messages(&importer);
        let cancels = Arc::clone(self.requests.cancels());
        let request_gate = Arc::clone(&self.sessions.request_gate);
        let gate = AdminGate::new(request_gate, context.descriptors.clone());
        Ok(AdminServices {
            timers,
            cancels,
            names,
            rows: self.row_importer(&importer),
            restorer: self.restorer(&importer),
            importer,
            evacuation,
            saved_files,
            expired,
            status,
            peers,
            consumer_lookups: Semaphore::new(MAX_CONSUMER_LOOKUPS),
            auth: Arc::new(AuthState { access, audit, gate }),
        })
    }

    fn start_importer(&mut self) -> Arc<Importer> {
        let context = &self.context;
        let importer = Arc::new(Importer::new(
            Arc::clone(self.requests.names()),
            Arc::clone(&context.services.handoff_files),
            Arc::clone(&context.brokers),
            Arc::clone(&context.services.overrides),
            Arc::clone(&context.services.peers),
            context.journal.clone(),
            &context.settings,
        ));
        self.tasks.spawn_long_lived(Arc::clone(&importer).recover().map(Ok));
        importer
    }

    fn row_importer(&self, importer: &Arc<Importer>) -> RowImporter {
        let history_ms = self.context.services.timers.history_ms();
        RowImporter::new(Arc::clone(importer), Arc::clone(&self.sessions), history_ms)
    }

    fn restorer(&self, importer: &Arc<Importer>) -> Restorer {
        let context = &self.context;
        let timers = Arc::clone(&context.services.timers);
        Restorer::new(Arc::clone(importer), timers, context.journal.clone())
    }

    fn expired_messages(&self, importer: &Arc<Importer>) -> Arc<ExpiredMessages> {
        let services = &self.context.services;
        Arc::new(ExpiredMessages::new(
            Arc::clone(&services.expiry),
            Arc::clone(importer),
            Arc::clone(&services.timers),
            Arc::clone(&services.peers),
        ))
    }

    fn work_sources(&self, importer: &Arc<Importer>, gate: StartupGate) -> Vec<WorkSource> {
        let importer = Arc::clone(importer);
        let commits = Arc::clone(&self.requests.commits);
        let overrides = Arc::clone(&self.context.services.overrides);
        let timers = Arc::clone(&self.context.services.timers);
        let deliveries = move || {
            if !gate.is_closed() {
                if timers.settings.attempts.is_starting() {
                    return Some(Unfinished::new(Work::Deliveries));
                }
                return None;
            }
            let doubt = timers.in_doubt.load().as_ref().map(|it| it.cause.clone());
            let save_error = overrides.save_error().map(|it| it.to_string());
            Some(Unfinished::new(Work::Deliveries).blocked_by(save_error.or(doubt)))
        };
        vec![
            Box::new(move || importer.unfinished()),
            Box::new(move || commits.unfinished()),
            Box::new(deliveries),
        ]
    }

    fn rename_detector(&self) -> Result<RenameDetector, LoadError> {
        let context = &self.context;
        let parts = RenameParts {
            cluster: context.brokers.cluster.clone(),
            nameservers: context.brokers.nameservers.clone(),
            pool: context.brokers.pool.clone(),
            overrides: Arc::clone(&context.services.overrides),
            new_topics: context.brokers.new_topics.clone(),
            data_dir: context.settings.data_dir.clone(),
        };
        RenameDetector::new(context.store.disk(), parts)
    }

    fn spawn_peer_synchronization(&mut self, guard: StartupGuard) {
        let context = &self.context;
        let peers = Arc::clone(&context.services.peers);
        let introduction = Introduction {
            store: peers.store.clone(),
            process: peers.process.clone(),
            admin: self.admin.to_string(),
            host: context.settings.advertise.clone(),
        };
        let overrides = Arc::clone(&context.services.overrides);
        let cluster = context.brokers.cluster.clone();
        self.tasks.spawn_long_lived(async move {
            // Peers are recognized by their brokers.
            drop(timeout(FIRST_REFRESH_TIMEOUT, cluster.refresh()).await);
            peers.synchronize(overrides, introduction, guard).map(Ok).await
        });
    }

    fn start_saved_files(&mut self) -> Arc<SavedFiles> {
        let context = &self.context;
        let peers = &context.services.peers;
        let data_dir = &context.settings.data_dir;
        let expired = Arc::clone(&context.services.timers.saved);
        let files =
            Arc::new(SavedFiles::open(data_dir, context.store.clone(), expired, Arc::clone(peers)));
        self.final_steps.saved_files = Some(Arc::clone(&files));
        files
    }

    /// Call it before any request is served. Returns what the monitor reports.
    pub(super) fn spawn_shared_topic_monitor(
        &mut self,
    ) -> Result<watch::Receiver<Option<Condition>>, LoadError> {
        let context = &self.context;
        let SharedServices { timers, peers, overrides, .. } = &context.services;
        let journal = &context.settings.journal;
        let id = ProxyId {
            store: context.store.store_id(),
            address: join_host_port(&context.settings.advertise, self.namesrv.port()),
            name: if journal.is_enabled { journal.name.clone() } else { String::new() },
            process: peers.process.parse().ok(),
        };
        let is_in_group = group_test(&id, Arc::clone(peers), Arc::clone(overrides));
        let disk = context.store.disk().clone();
        let saved = SavedClaims::load(disk, &context.settings.data_dir, &timers.claims)?;
        let jobs = timers.claims.enable(is_in_group, peers.is_enabled());
        let (condition, shared_topic) = watch::channel(None);
        let (brokers, timers) = (Arc::clone(&context.brokers), Arc::clone(timers));
        let standby_for = journal.standby_for.clone();
        let monitor = SharedTopicMonitor { id, standby_for, brokers, timers, saved, condition };
        self.tasks.spawn_long_lived(monitor.run(jobs).map(Ok));
        Ok(shared_topic)
    }

    pub(super) fn spawn_setup_monitor(
        &mut self,
        endpoints: Endpoints,
        shared_topic: watch::Receiver<Option<Condition>>,
    ) {
        let context = &self.context;
        let (clocks, brokers) = (Arc::clone(&context.clocks), Arc::clone(&context.brokers));
        self.tasks.spawn_long_lived(ClockMonitor { clocks, brokers }.run().map(Ok));
        let monitor = SetupMonitor {
            shared_topic,
            settings: context.settings.clone(),
            listen_port: self.namesrv.port(),
            endpoints,
            brokers: Arc::clone(&context.brokers),
            clocks: Arc::clone(&context.clocks),
            tokens: context.credentials.tokens.clone(),
            own_token: context.credentials.peer_token_source(&context.settings),
            verifier: Arc::clone(&context.services.peers.verifier),
            conditions: context.services.setup_conditions.clone(),
        };
        self.tasks.spawn_long_lived(monitor.run().map(Ok));
    }

    fn spawn_reassigner(&mut self) {
        let context = &self.context;
        let Some(journal) = context.journal.clone() else { return };
        let reassigner = Reassigner {
            timers: Arc::clone(&context.services.timers),
            journal,
            nameservers: context.brokers.nameservers.clone(),
            new_topics: context.brokers.new_topics.clone(),
            owner: Transferred::owner(&self.admin.to_string(), Some(&context.services.peers.store)),
        };
        self.tasks.spawn_long_lived(reassigner.run().map(Ok));
    }

    /// The returned gate opens when deliveries may start.
    pub(super) fn spawn_admin(
        &mut self,
        listener: TcpListener,
        evacuator: Evacuator,
    ) -> Result<(StartupGate, Arc<StatusService>), LoadError> {
        let context = Arc::clone(&self.context);
        let tokens = context.credentials.tokens.clone();
        let guard = StartupGuard::default();
        let services = self.spawn_services(evacuator, &guard)?;
        self.spawn_reassigner();
        let status = Arc::clone(&services.status);
        let options = admin::ServerOptions {
            api: Arc::new(services),
            handshake: context.handshake(&context.credentials.tls.admin),
            descriptors: context.descriptors.clone(),
        };
        self.tasks.spawn_long_lived(admin::serve(listener, options).map(Ok));
        if let Some(tokens) = tokens {
            self.tasks.spawn_long_lived(async move { tokens.watch().map(Ok).await });
        }
        Ok((guard.gate(), status))
    }
}
