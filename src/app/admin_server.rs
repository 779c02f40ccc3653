//! Starts the admin HTTP server and the background tasks of its services.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::{App, Common};
use crate::admin;
use crate::admin::audit_log::Audit;
use crate::admin::auth::{Access, Gate};
use crate::admin::handlers::Services;
use crate::admin::status::StatusService;
use crate::admin::topic_sampler::TopicSampler;
use crate::config::adoption::Mode;
use crate::dispatch::startup_gate::{StartupGate, StartupGuard};
use crate::transfer::{Evacuator, Importer};

impl App {
    fn spawn_services(
        &mut self,
        common: &Common,
        evacuator: Evacuator,
        guard: &StartupGuard,
    ) -> Services {
        let (settings, shared) = (&common.settings, &common.services);
        let (timers, peers) = (Arc::clone(&shared.timers), Arc::clone(&shared.peers));
        let status = Arc::new(StatusService {
            timers: Arc::clone(&timers),
            overrides: Arc::clone(&shared.overrides),
            cluster: common.cluster.clone(),
            nameservers: common.nameservers.clone(),
            rates: watch::Sender::default(),
            closed: self.sessions.closed(),
            readiness: self.readiness.clone(),
            metrics: common.metrics.clone(),
            observed: common.observed.clone(),
            stopping: common.stopping.clone(),
            settings: settings.clone(),
        });
        self.tasks.spawn(TopicSampler(Arc::clone(&status)).run().map(Ok));
        let (files, observes) =
            (Arc::clone(&shared.handoff_files), settings.adoption.mode == Mode::Observe);
        let importer =
            Arc::new(Importer::new(Arc::clone(&timers), files, common.cluster.clone(), observes));
        self.tasks.spawn(Arc::clone(&importer).recover().map(Ok));
        let (evacuation, task) = evacuator.start(guard.clone());
        self.tasks.spawn(task.map(Ok));
        self.at_last.evacuation = Some(evacuation.clone());
        if peers.is_enabled() {
            self.tasks.spawn(
                Arc::clone(&peers)
                    .synchronize(Arc::clone(&shared.overrides), guard.clone())
                    .map(Ok),
            );
            self.at_last.peers = Some(Arc::clone(&peers));
        }
        let audit = Audit::in_dir(&settings.config.data_dir, Arc::clone(&common.clock));
        Services { timers, importer, evacuation, status, peers, audit }
    }

    /// The returned gate opens when deliveries may start.
    pub(super) fn spawn_admin(
        &mut self,
        listener: TcpListener,
        common: &Common,
        evacuator: Evacuator,
    ) -> StartupGate {
        let tokens = common.access.tokens.clone();
        let (settings, clock, guard) = (&common.settings, &common.clock, StartupGuard::default());
        let services = self.spawn_services(common, evacuator, &guard);
        let (due, wall) = (self.store.clone(), Arc::clone(clock));
        let mut pages = admin::Pages::from(admin::State {
            metrics: common.metrics.clone(),
            readiness: self.readiness.clone(),
            config: Arc::new(settings.config.clone()),
            wheel_stuck_for: Arc::new(move || {
                let late = due.next_due().map_or(0, |due| wall.wall_ms().saturating_sub(due));
                Duration::from_millis(late.max(0).cast_unsigned())
            }),
            stopping: common.stopping.clone(),
        });
        pages.flags = settings.flags();
        pages.doorman = common.access.tls.admin.clone();
        let gate =
            Gate { access: Access::new(self.admin, tokens.clone()), audit: services.audit.clone() };
        pages.api = Some((Arc::new(services), gate));
        let stopping = common.stopping.clone();
        self.tasks.spawn(async move {
            admin::serve(listener, pages, stopping).await;
            Ok(())
        });
        if let Some(tokens) = tokens {
            self.tasks.spawn(async move {
                tokens.follow().await;
                Ok(())
            });
        }
        guard.gate()
    }
}
