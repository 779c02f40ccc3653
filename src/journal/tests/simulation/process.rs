//! A simulated proxy: the real journal on a runtime of its own, whose time the simulation advances.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::broker::Network;
use super::files::MemoryDisk;
use super::store::MemoryStore;
use super::workload::Application;
use super::world::{Defect, LEASE, TICK};
use crate::clock::{Clock, simulate_boot};
use crate::config::journal::JournalSettings;
use crate::disk::Disk;
use crate::journal::context::{JournalContext, JournalParts};
use crate::journal::format::keys::Keyring;
use crate::journal::host::{Host, JournalStore};
use crate::journal::queue::Queues;
use crate::journal::supervisor::Supervisor;
use crate::metrics::Metrics;
use crate::net::fence::Fence;
use crate::overrides::store::OverrideStore;
use crate::peers::Peers;
use crate::shutdown::{Stage, Stop, Stopping, stop};
use crate::upstream::cluster::Cluster;
use crate::upstream::connect_options::ConnectOptions;
use crate::upstream::nameservers::{NameServerSettings, NameServers};

/// The names that accept messages. Every process stands by for both.
pub(super) const JOURNALS: [&str; 2] = ["a", "b"];

pub(super) struct Process {
    pub(super) name: String,
    pub(super) app: Application,
    pub(super) frozen_until: Duration,
    /// What its clock shows, or would show if it were not frozen.
    pub(super) since_boot: Duration,
    /// The length of a tick on its clock.
    tick: Duration,
    boot: Instant,
    stop: Stop,
    supervisor: JoinHandle<anyhow::Result<()>>,
    shutdown: Option<JoinHandle<()>>,
    runtime: Runtime,
}

impl Process {
    /// `lock` identifies the directory's LOCK file.
    pub(super) fn start(name: &str, disk: MemoryDisk, lock: String) -> Self {
        let shared = Arc::clone(&disk.shared);
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.unwrap();
        let entered = runtime.enter();
        let boot = Instant::now();
        simulate_boot(Some(boot));
        let settings = JournalSettings {
            is_enabled: true,
            name: name.to_owned(),
            standby_for: shared.names.iter().map(|name| (*name).to_owned()).collect(),
            lease: LEASE,
            wait: LEASE / 2,
            rate: shared.rate,
            ..JournalSettings::default()
        };
        let queues = Arc::new(Queues::new(settings.name.clone(), settings.wait));
        let store = MemoryStore::open(disk.clone(), Arc::clone(&queues) as _);
        let (stop, stopping) = stop();
        let parts = parts(&disk, stopping);
        let states = disk.directory.lock().states.values().cloned().collect();
        let host = host(&store, parts.cluster.clone());
        let mut context =
            JournalContext::new(parts, settings, host, Keyring::default(), Some(lock));
        if shared.defect == Some(Defect::NoFreezeDeadline) {
            context.fence = Fence::new(Duration::from_hours(1));
        }
        let supervisor = Supervisor::new(context, queues, states);
        let app = Application::new(supervisor.journal(), store);
        let supervisor = tokio::spawn(supervisor.run());
        drop(entered);
        let percent = match shared.defect {
            Some(Defect::FastClock) if disk.machine == 2 => 300,
            _ => [95, 100, 105][shared.state.lock().rng.random_range(0..3)],
        };
        Self {
            name: name.to_owned(),
            app,
            frozen_until: Duration::ZERO,
            since_boot: Duration::ZERO,
            tick: TICK * percent / 100,
            boot,
            stop,
            supervisor,
            shutdown: None,
            runtime,
        }
    }

    /// Runs a function with the clock and the runtime of this process.
    pub(super) fn enter<T>(&self, run: impl FnOnce(&Application) -> T) -> T {
        let _span = tracing::info_span!("process", name = self.name).entered();
        let _runtime = self.runtime.enter();
        simulate_boot(Some(self.boot));
        run(&self.app)
    }

    /// Advances the clock by one tick, and runs the tasks unless the process is frozen.
    pub(super) fn step(&mut self, now: Duration) {
        let start = self.boot + self.since_boot;
        if now < self.frozen_until {
            let shared = &self.app.store.disk.shared;
            if shared.defect != Some(Defect::ClockStopsWhileFrozen) {
                self.since_boot += self.tick;
            }
            return;
        }
        self.since_boot += self.tick;
        let _span = tracing::info_span!("process", name = self.name).entered();
        simulate_boot(Some(self.boot));
        self.runtime.block_on(async {
            if Instant::now() < start {
                tokio::time::advance(start - Instant::now()).await;
            }
            if self.shutdown.is_none() {
                self.app.deliver_due();
            }
            sleep_until(start + self.tick).await;
        });
        let has_started = self.app.journal.readiness.has_started();
        self.app.store.disk.directory.lock().has_been_ready |= has_started;
    }

    /// Whether it takes requests. After a freeze, its clock must catch up first.
    pub(super) fn is_serving(&self, now: Duration) -> bool {
        now >= self.frozen_until + TICK && self.shutdown.is_none()
    }

    pub(super) fn begin_shutdown(&mut self) {
        self.stop.enter(Stage::Draining);
        let app = self.app.clone();
        self.shutdown = Some(self.runtime.spawn(async move {
            app.journal.stop().await;
            app.store.sync().await.unwrap();
        }));
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.shutdown.is_some()
    }

    pub(super) fn has_exited(&self) -> bool {
        self.shutdown.as_ref().is_some_and(JoinHandle::is_finished)
    }

    pub(super) fn has_panicked(&self) -> bool {
        self.supervisor.is_finished()
    }
}

fn host(store: &MemoryStore, cluster: Cluster) -> Host {
    let shared = Arc::clone(&store.disk.shared);
    let directory = store.disk.directory.lock();
    Host {
        store: Box::new(store.clone()),
        files: Box::new(store.disk.clone()),
        brokers: Box::new(Network {
            shared: Arc::clone(&shared),
            machine: store.disk.machine,
            cluster,
        }),
        has_peers: true,
        first_log_end: Some(directory.first_log_end),
        has_been_ready: directory.has_been_ready,
        deferral: shared.deferral,
        new_rng: Box::new(move || StdRng::seed_from_u64(shared.state.lock().rng.random())),
    }
}

/// There are no name servers. The requests between peers are simulated by `group`.
fn parts(disk: &MemoryDisk, stopping: Stopping) -> JournalParts {
    let clock: Arc<dyn Clock> = Arc::clone(&disk.shared.clock) as _;
    let saved = disk.directory.lock().overrides.clone();
    let overrides = OverrideStore::new(saved, Box::new(disk.clone()), Arc::clone(&clock));
    let no_token = Box::new(|| None);
    let peers = Peers::new(
        Vec::new(),
        ([127, 0, 0, 1], 0).into(),
        &Disk::default(),
        Path::new("/nonexistent"),
        0,
        crate::peers::PeerNetwork::default(),
        no_token,
    );
    let metrics = Metrics::new();
    JournalParts {
        overrides: Arc::new(overrides),
        peers: Arc::new(peers.unwrap()),
        expired: None,
        cluster: Cluster::fixed(disk.shared.state.lock().addresses()),
        nameservers: NameServers::new(
            &[],
            NameServerSettings::default(),
            metrics.clone(),
            ConnectOptions::default(),
        ),
        clock,
        metrics,
        stopping,
    }
}
