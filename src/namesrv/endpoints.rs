//! Assigns proxy ports to brokers. A port is chosen once, persisted, and bound before it appears in
//! a route. A broker's real address is never advertised.
//!
//! The facade looks up ports here. The application receives each new pair of listeners through a
//! channel and runs sessions on it. One task owns the table, binds the ports and writes the file;
//! readers see snapshots.

mod file_format;
mod port_lease;
mod ports;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::task::AbortOnDropHandle;

use self::file_format::EndpointsFile;
pub use self::port_lease::{InUse, Lease};
pub(crate) use self::ports::{LISTEN_BACKLOG, bind};
use self::ports::{PortAllocator, PortPair};
use crate::api::status::{Condition, ConditionCode};
use crate::clock::Clock;
use crate::config::BrokerPorts;
use crate::config::broker_map::BrokerMap;
use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile};
use crate::remoting::route::{AddressMapper, BrokerId};
use crate::task::spawn_long_lived;
use crate::upstream::cluster::Cluster;

/// A port pair is freed after this long without a route or a connection.
const UNUSED_PORT_EXPIRY: Duration = Duration::from_secs(24 * 3600);
/// How often unused port pairs are checked for expiry.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Settings for [`Endpoints`].
#[derive(Clone)]
pub struct EndpointSettings {
    /// Address on which the listeners are bound.
    pub ip: IpAddr,
    /// The host advertised in routes.
    pub advertise: String,
    /// The ports to choose from.
    pub ports: BrokerPorts,
    /// Ports pinned with `--broker-map`.
    pub map: BrokerMap,
    /// The file that persists the port assignments.
    pub file: PathBuf,
    /// Measures how long a port pair has been unused.
    pub clock: Arc<dyn Clock>,
}

/// A newly bound port pair for one broker.
#[derive(Debug)]
pub struct NewEndpoint {
    /// The broker that the listeners relay to.
    pub broker: BrokerId,
    /// The port advertised in routes.
    pub port: u16,
    /// Both listeners, bound: P, and P-2 for the VIP channel.
    pub listeners: [EndpointListener; 2],
    /// Counts connections to the pair, and signals when its listeners must close.
    pub lease: Lease,
    /// The broker's current real address; `None` while it is not in the cluster.
    pub target: watch::Receiver<Option<String>>,
}

/// One of the two listeners of an endpoint.
#[derive(Debug)]
pub struct EndpointListener {
    /// Bound and listening.
    pub listener: TcpListener,
    /// The port it is bound to.
    pub port: u16,
    /// Whether this is the VIP channel port, P-2.
    pub vip: bool,
}

/// Why a broker has no endpoint.
#[derive(Debug, Clone, thiserror::Error)]
pub enum EndpointError {
    /// No pair of ports is left.
    #[error(
        "no free pair of ports in --broker-ports for broker {broker} (id {id}, {cluster}); widen \
         the range"
    )]
    NoPorts {
        /// Broker name.
        broker: String,
        /// Its cluster.
        cluster: String,
        /// Its id.
        id: i64,
    },
    /// A port pinned with `--broker-map` cannot be bound.
    #[error(
        "--broker-map gives broker {broker} (id {id}) port {port}, but {port} or {} is in use; \
         free both or choose another port",
        port - 2
    )]
    Pinned {
        /// Broker name.
        broker: String,
        /// Its id.
        id: i64,
        /// The port.
        port: u16,
    },
    /// The assignment could not be persisted, so a restart would invalidate clients' routes.
    #[error("cannot save the broker ports to {file}: {why}")]
    Kept {
        /// The file.
        file: String,
        /// The operating system's error message.
        why: String,
    },
    /// The process is shutting down.
    #[error("cannot open a broker port: the proxy is shutting down")]
    Stopping,
}

/// A shared handle to the endpoint table. Dropping the last clone stops its task.
#[derive(Debug, Clone)]
pub struct Endpoints {
    bound: Arc<ArcSwap<BTreeMap<BrokerId, BoundPort>>>,
    errors: watch::Receiver<BTreeMap<BrokerId, String>>,
    advertise: String,
    cluster: Cluster,
    requests: mpsc::Sender<OpenRequest>,
    _task: Arc<AbortOnDropHandle<()>>,
}

#[derive(Debug, Clone)]
struct BoundPort {
    port: u16,
    lease: Lease,
    /// The broker's current real address.
    target: watch::Sender<Option<String>>,
}

struct OpenRequest {
    brokers: Vec<BrokerId>,
    done: oneshot::Sender<Result<(), EndpointError>>,
}

// === impl Endpoints ===

impl Endpoints {
    /// Binds the saved ports, then assigns ports to new brokers as they join the cluster. Each
    /// bound pair is sent to `created`.
    ///
    /// With `external_offset`, each broker has a second pair at that distance from its first. Fails
    /// if the file cannot be read.
    pub fn start(
        disk: Disk,
        settings: EndpointSettings,
        external_offset: Option<i16>,
        cluster: Cluster,
        created: mpsc::Sender<NewEndpoint>,
    ) -> Result<Self, LoadError> {
        let file = StateFile::<EndpointsFile>::new(disk, settings.file, Policy::Cache);
        let saved = file.load()?;
        let bound = Arc::new(ArcSwap::default());
        let (requests, receiver) = mpsc::channel(64);
        let advertise = settings.advertise;
        let assigned = saved.unwrap_or_default().into_ports();
        let (last_errors, errors) = watch::channel(BTreeMap::new());
        let task = EndpointTask {
            ports: PortAllocator::new(settings.ip, settings.ports, settings.map, external_offset),
            saved: assigned.clone(),
            assigned,
            file,
            last_used: BTreeMap::new(),
            clock: settings.clock,
            last_errors,
            published: Arc::clone(&bound),
            cluster: cluster.watch(),
            created,
        };
        let task = AbortOnDropHandle::new(spawn_long_lived(task.run(receiver)));
        Ok(Self { bound, errors, advertise, cluster, requests, _task: Arc::new(task) })
    }

    /// Waits until the ports of all `brokers` are bound and persisted.
    pub async fn ensure(
        &self,
        brokers: impl IntoIterator<Item = &BrokerId>,
    ) -> Result<(), EndpointError> {
        let known = self.bound.load_full();
        let is_bound = |broker| known.get(broker).inspect(|it| it.lease.touch()).is_some();
        let brokers: Vec<_> = brokers.into_iter().filter(|it| !is_bound(*it)).cloned().collect();
        if brokers.is_empty() { Ok(()) } else { self.open(brokers).await }
    }

    async fn open(&self, brokers: Vec<BrokerId>) -> Result<(), EndpointError> {
        let (done, outcome) = oneshot::channel();
        let sent = self.requests.send(OpenRequest { brokers, done }).await;
        sent.map_err(|_| EndpointError::Stopping)?;
        outcome.await.unwrap_or(Err(EndpointError::Stopping))
    }

    /// Waits until port assignment has succeeded or failed for every broker known at startup.
    pub async fn settled(&self) {
        // An error means that the task has stopped, so there is nothing to wait for.
        drop(self.open(Vec::new()).await);
    }

    /// The ports that are currently bound, by broker.
    pub fn ports(&self) -> BTreeMap<BrokerId, u16> {
        let bound = self.bound.load();
        bound.iter().map(|(broker, bound)| (broker.clone(), bound.port)).collect()
    }

    /// Reports the brokers of the cluster that have no ports. A route with any of them is rejected.
    pub(crate) fn condition(&self) -> Option<Condition> {
        let (bound, cluster) = (self.bound.load(), self.cluster.watch());
        let mut errors = self.errors.borrow().clone();
        errors.retain(|it, _| cluster.borrow().contains_key(it) && !bound.contains_key(it));
        let first = errors.values().next()?;
        let brokers = cluster.borrow().len();
        let detail = format!("{} of {brokers} masters and slaves have none: {first}", errors.len());
        Some(ConditionCode::BrokerPorts.condition().with_detail(detail))
    }

    /// The broker's port, for a route. Keeps it in use.
    pub(crate) fn advertised_port(&self, broker: &BrokerId) -> Option<u16> {
        let bound = self.bound.load();
        let BoundPort { port, lease, .. } = bound.get(broker)?;
        lease.touch();
        Some(*port)
    }

    pub(super) fn broker_at(&self, address: &str) -> Option<BrokerId> {
        self.cluster.broker_at(address)
    }
}

impl AddressMapper for Endpoints {
    fn by_id(&self, broker: &BrokerId) -> Option<String> {
        Some(join_host_port(&self.advertise, self.advertised_port(broker)?))
    }

    fn by_address(&self, address: &str) -> Option<String> {
        self.by_id(&self.broker_at(address)?)
    }
}

pub(crate) fn join_host_port(host: &str, port: u16) -> String {
    match host.parse() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}

// === EndpointTask ===

/// The task that owns the table.
struct EndpointTask {
    ports: PortAllocator,
    /// The current assignments, including brokers that have no listeners.
    assigned: BTreeMap<BrokerId, u16>,
    /// The file's contents. Unchanged assignments are not rewritten, so a full disk does not
    /// prevent a restart.
    saved: BTreeMap<BrokerId, u16>,
    file: StateFile<EndpointsFile>,
    /// When each assigned pair was last used (monotonic clock). Resets on restart.
    last_used: BTreeMap<BrokerId, Duration>,
    clock: Arc<dyn Clock>,
    /// The last error logged for each broker without ports.
    last_errors: watch::Sender<BTreeMap<BrokerId, String>>,
    published: Arc<ArcSwap<BTreeMap<BrokerId, BoundPort>>>,
    cluster: watch::Receiver<BTreeMap<BrokerId, String>>,
    created: mpsc::Sender<NewEndpoint>,
}

impl EndpointTask {
    async fn run(mut self, mut requests: mpsc::Receiver<OpenRequest>) {
        let assigned: Vec<_> = self.assigned.keys().cloned().collect();
        self.open_or_log(assigned).await;
        self.sync_with_cluster().await;
        let mut sweep = interval(SWEEP_INTERVAL);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = sweep.tick() => self.sweep().await,
                Ok(()) = self.cluster.changed() => self.sync_with_cluster().await,
                Some(OpenRequest { brokers, done }) = requests.recv() => {
                    // Free expired pairs first, since the new brokers may need them.
                    self.sweep().await;
                    let outcome = self.open_all(&brokers).await;
                    // The caller may have stopped waiting.
                    drop(done.send(outcome));
                }
            }
        }
    }

    /// Points each listener at its broker's current address, and opens ports for new brokers.
    async fn sync_with_cluster(&mut self) {
        let cluster = self.cluster.borrow_and_update().clone();
        for (broker, BoundPort { target, .. }) in self.published.load().iter() {
            let address = cluster.get(broker);
            if target.borrow().as_ref() != address {
                target.send_replace(address.cloned());
            }
        }
        self.open_or_log(cluster.into_keys().collect()).await;
    }

    async fn open_or_log(&mut self, brokers: Vec<BrokerId>) {
        for broker in brokers {
            match self.open_all(std::slice::from_ref(&broker)).await {
                Ok(()) => self.last_errors.send_modify(|all| drop(all.remove(&broker))),
                Err(EndpointError::Stopping) => {}
                Err(err) => {
                    let why = err.to_string();
                    if self.last_errors.borrow().get(&broker) != Some(&why) {
                        tracing::error!(%why, "cannot open ports for a broker; rejecting its routes");
                        self.last_errors.send_modify(|all| drop(all.insert(broker, why)));
                    }
                }
            }
        }
    }

    /// Binds the ports and persists them before publishing them.
    async fn open_all(&mut self, brokers: &[BrokerId]) -> Result<(), EndpointError> {
        let mut pairs = Vec::new();
        let mut outcome = Ok(());
        for broker in brokers {
            if self.published.load().contains_key(broker) {
                continue;
            }
            match self.ports.open(broker, &self.assigned) {
                Ok(pair) => {
                    if let Some(old) = self.assigned.insert(broker.clone(), pair.port)
                        && old != pair.port
                    {
                        tracing::warn!(?broker, old, new = pair.port, "broker's port has changed");
                    }
                    pairs.push((broker.clone(), pair));
                }
                Err(err) => outcome = Err(err),
            }
        }
        if pairs.is_empty() {
            return outcome;
        }
        if let Err(err) = self.save().await {
            for (_, pair) in pairs {
                self.ports.mark_free(pair.port);
            }
            self.assigned = self.saved.clone();
            return Err(err);
        }
        for (broker, pair) in pairs {
            self.publish(broker, pair).await?;
        }
        outcome
    }

    /// Frees the pairs that have been unused for [`UNUSED_PORT_EXPIRY`].
    async fn sweep(&mut self) {
        let now = self.clock.monotonic();
        let (bound, cluster) = (self.published.load_full(), self.cluster.borrow().clone());
        let mut unused = Vec::new();
        for broker in self.assigned.keys() {
            let lease = bound.get(broker).map(|bound| &bound.lease);
            // Always query the lease, because that resets its flag for the next sweep.
            let in_use = lease.is_some_and(Lease::take_used) || cluster.contains_key(broker);
            let used = self.last_used.entry(broker.clone()).or_insert(now);
            if in_use {
                *used = now;
            } else if now.saturating_sub(*used) >= UNUSED_PORT_EXPIRY {
                unused.push(broker.clone());
            }
        }
        if unused.is_empty() {
            return;
        }
        for broker in &unused {
            self.free(broker);
        }
        if let Err(err) = self.save().await {
            // A restart would reopen them for another 24 h. The next change retries the write.
            tracing::error!(%err, "cannot remove freed broker ports from the file");
        }
    }

    fn free(&mut self, broker: &BrokerId) {
        let port = self.assigned.remove(broker);
        self.last_used.remove(broker);
        self.last_errors.send_modify(|all| drop(all.remove(broker)));
        tracing::info!(?broker, port, "freed a broker's ports after 24 h without use");
        let mut bound = BTreeMap::clone(&self.published.load());
        let Some(BoundPort { port, lease, target }) = bound.remove(broker) else { return };
        // Disconnects any client that is connecting right now.
        target.send_replace(None);
        self.published.store(Arc::new(bound));
        lease.free();
        self.ports.mark_free(port);
    }

    async fn save(&mut self) -> Result<(), EndpointError> {
        if self.saved == self.assigned {
            return Ok(());
        }
        let saved = self.file.save(EndpointsFile::new(&self.assigned)).await;
        saved.map_err(|err| EndpointError::Kept {
            file: self.file.path().display().to_string(),
            why: err.to_string(),
        })?;
        self.saved = self.assigned.clone();
        Ok(())
    }

    async fn publish(&mut self, broker: BrokerId, pair: PortPair) -> Result<(), EndpointError> {
        let address = self.cluster.borrow().get(&broker).cloned();
        let (target, watched) = watch::channel(address);
        let port = pair.port;
        let lease = Lease::default();
        for listeners in pair.listeners {
            let (broker, lease, target) = (broker.clone(), lease.clone(), watched.clone());
            let sent =
                self.created.send(NewEndpoint { broker, port, listeners, lease, target }).await;
            sent.map_err(|_| EndpointError::Stopping)?;
        }
        self.last_used.insert(broker.clone(), self.clock.monotonic());
        let mut bound = BTreeMap::clone(&self.published.load());
        bound.insert(broker, BoundPort { port, lease, target });
        self.published.store(Arc::new(bound));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
