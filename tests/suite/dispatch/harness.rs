//! Runs a dispatcher on an in-memory store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::app::fixture::Fixture;
use rocketmq_timer_proxy::clock::{Alarm, Clock, EpochMs, ManualClock, SystemClock};
use rocketmq_timer_proxy::config::failover::FailoverAfter;
use rocketmq_timer_proxy::dispatch::dispatcher::{
    Controls, DispatchError, Dispatcher, Failover, Parts,
};
use rocketmq_timer_proxy::dispatch::lane::LaneConfig;
use rocketmq_timer_proxy::metrics::{Metrics, count};
use rocketmq_timer_proxy::remoting::route::BrokerId;
use rocketmq_timer_proxy::shutdown::{Stop, stop};
use rocketmq_timer_proxy::store::{Due, Notice};
use rocketmq_timer_proxy::upstream::cluster::Cluster;
use rocketmq_timer_proxy::upstream::connect_options::ConnectOptions;
use rocketmq_timer_proxy::upstream::nameservers::{NameServerSettings, NameServers};
use rocketmq_timer_proxy::upstream::pool::{Pool, PoolSettings};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::fake_store::FakeStore;
use crate::support::data_dir;
use crate::support::peer::ScriptedPeer;

/// The year 2100, so that the recorded bound of attempts covers every clock of a test.
const AFTER_ALL_TESTS_MS: EpochMs = 4_102_444_800_000;

pub(super) struct Harness {
    pub(super) store: FakeStore,
    pub(super) due: mpsc::UnboundedSender<Notice>,
    pub(super) cluster: Cluster,
    pub(super) pool: Pool,
    pub(super) metrics: Metrics,
    pub(super) controls: Controls,
    pub(super) stop: Stop,
    pub(super) task: JoinHandle<Result<(), DispatchError>>,
}

/// Its monotonic time is tokio's, so in a paused test no step takes longer on a busy machine.
pub(super) struct RuntimeClock {
    start: Instant,
    system: SystemClock,
}

impl RuntimeClock {
    pub(super) fn new() -> Self {
        Self { start: Instant::now(), system: SystemClock::new() }
    }
}

impl Clock for RuntimeClock {
    fn wall_ms(&self) -> EpochMs {
        self.system.wall_ms()
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
        self.system.alarm()
    }
}

/// Lane settings with short backoffs, to keep tests fast, and with batching disabled.
pub(super) fn lane_config() -> LaneConfig {
    let ms = Duration::from_millis;
    let defaults = LaneConfig::new(Duration::from_secs(900));
    LaneConfig { pause: (ms(2), ms(50)), slow: (ms(5), ms(20)), batches_after: None, ..defaults }
}

impl Harness {
    pub(super) async fn start(brokers: &[(&str, String)]) -> Self {
        let name_server = ScriptedPeer::name_server("{}", "{}").await;
        Self::start_with(brokers, &name_server, Arc::new(SystemClock::new()), lane_config())
    }

    pub(super) fn start_with(
        brokers: &[(&str, String)],
        name_server: &ScriptedPeer,
        clock: Arc<dyn Clock>,
        config: LaneConfig,
    ) -> Self {
        let failover = Failover::new(FailoverAfter::default());
        Self::start_with_failover(brokers, name_server, clock, config, failover)
    }

    pub(super) fn start_with_failover(
        brokers: &[(&str, String)],
        name_server: &ScriptedPeer,
        clock: Arc<dyn Clock>,
        config: LaneConfig,
        failover: Failover,
    ) -> Self {
        let harness = Self::start_with_cluster(
            Cluster::fixed(BTreeMap::new()),
            name_server,
            clock,
            config,
            failover,
        );
        for (name, address) in brokers {
            harness.add_broker(name, address.clone());
        }
        harness
    }

    pub(super) fn start_with_cluster(
        cluster: Cluster,
        name_server: &ScriptedPeer,
        clock: Arc<dyn Clock>,
        config: LaneConfig,
        failover: Failover,
    ) -> Self {
        let (store, metrics) = (FakeStore::default(), Metrics::new());
        let (due, incoming) = mpsc::unbounded_channel();
        let (stop, stopping) = stop();
        let pool = Pool::new(PoolSettings::brokers(), metrics.clone(), ConnectOptions::default());
        tokio::spawn(pool.clone().follow(cluster.watch()));
        let nameservers = NameServers::new(
            &[name_server.address()],
            NameServerSettings::default(),
            metrics.clone(),
            ConnectOptions::default(),
        );
        let fixture = Fixture::open(
            data_dir::temporary(),
            Arc::new(ManualClock::new(AFTER_ALL_TESTS_MS)),
            stopping.clone(),
            nameservers.clone(),
            cluster.clone(),
            pool.clone(),
        );
        let services = fixture.unwrap().dispatch_services(Arc::clone(&clock)).unwrap();
        let parts = Parts {
            source: store.clone(),
            due: incoming,
            cluster: cluster.clone(),
            pool: pool.clone(),
            nameservers,
            clock,
            metrics: metrics.clone(),
            stopping,
            pace: config,
            failover,
        };
        let (dispatcher, controls) = Dispatcher::new(parts, services);
        Self {
            store,
            due,
            cluster,
            pool,
            metrics,
            controls,
            stop,
            task: tokio::spawn(dispatcher.run()),
        }
    }

    pub(super) fn add_broker(&self, name: &str, address: String) {
        self.cluster.learn(&BTreeMap::from([master(name, address)]));
    }

    pub(super) fn make_due(&self, due: Vec<Due>) {
        self.due.send(Notice::Due(due)).unwrap();
    }

    pub(super) fn retries(&self, why: &'static str) -> u64 {
        count(&self.metrics.dispatch_retries, why)
    }

    /// Asserts that the metrics show `delivered` messages and no backlog.
    pub(super) async fn assert_idle(&self, delivered: u64) {
        // The dispatcher updates this gauge last.
        let is_done = || self.metrics.dispatch_in_flight.get() == 0;
        crate::support::with_timeout("no delivery in flight", super::until(is_done)).await;
        assert_eq!(self.metrics.dispatch_delivered.get(), delivered);
        assert_eq!(self.metrics.dispatch_overdue.get(), 0);
        assert_eq!(self.metrics.dispatch_parked.get(), 0);
    }
}

fn master(name: &str, address: String) -> (BrokerId, String) {
    let id = BrokerId { cluster: "c".to_owned(), name: name.to_owned(), id: 0 };
    (id, address)
}
