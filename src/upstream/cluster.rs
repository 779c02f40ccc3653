//! The broker address table, polled from the name servers (code 106 every 5 s) and persisted across
//! restarts.
//!
//! Dispatch looks up masters in it, sessions resolve their endpoints through it, and the name
//! server facade adds brokers from route responses. One task polls and writes the file. The table
//! is published through a watch channel.

mod files;
mod merge;
mod poller;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::task::AbortOnDropHandle;

use self::files::ClusterFiles;
pub(crate) use self::merge::replica_ids;
use self::merge::{has_replica, register};
use self::poller::{ClusterPoller, PublishedState};
use super::broker_list::{Addresses, cluster_request, parse_brokers};
use super::connect_options::ConnectOptions;
use super::identity::cluster_binding::ClusterBinding;
use super::identity::known_brokers::KnownBrokers;
use super::identity::name_server_check::NameServerCheck;
use super::nameservers::NameServers;
use super::probe::write_status::WriteStatus;
use crate::disk::Disk;
use crate::disk::state_file::LoadError;
use crate::remoting::route::BrokerId;
use crate::task::spawn_long_lived;

/// Settings for polling and persisting the broker table.
#[derive(Debug, Clone)]
pub struct ClusterSettings {
    /// The polling interval.
    pub every: Duration,
    /// How long a broker must be missing from responses before it is removed. A restarted name
    /// server lists no brokers until they register again (30 s), which must not disconnect clients.
    pub gone_after: Duration,
    /// The file that persists the table.
    pub file: PathBuf,
    /// The file that persists the cluster binding.
    pub bound: PathBuf,
    /// Whether to rebind held messages to the name servers' clusters (`--adopt-store`).
    pub adopt: bool,
}

impl ClusterSettings {
    /// Returns the default settings, with the files in `data_dir`.
    pub fn in_dir(data_dir: &Path) -> Self {
        Self {
            every: Duration::from_secs(5),
            gone_after: Duration::from_secs(40),
            file: data_dir.join("brokers.json"),
            bound: data_dir.join("cluster.json"),
            adopt: false,
        }
    }
}

/// Reports whether the store holds any messages; `None` if not yet known.
pub type HasMessages = Arc<dyn Fn() -> Option<bool> + Send + Sync>;

/// The brokers' real addresses. Clones share the table, and dropping the last one stops polling.
#[derive(Debug, Clone)]
pub struct Cluster {
    state: Arc<PublishedState>,
    /// A clone of these reports the changes since the start.
    reachable: watch::Receiver<bool>,
    binding: watch::Receiver<ClusterBinding>,
    refresh_tx: mpsc::Sender<oneshot::Sender<()>>,
    _task: Arc<AbortOnDropHandle<()>>,
}

impl Cluster {
    /// Loads the saved table and starts polling. Fails if a file cannot be read. A store without
    /// messages is rebound to any cluster it finds. Awaits `is_store_empty` only if no file names a
    /// cluster. From now on, `nameservers` identifies its servers.
    pub async fn start(
        disk: &Disk,
        nameservers: NameServers,
        settings: ClusterSettings,
        broker_options: ConnectOptions,
        has_messages: HasMessages,
        is_store_empty: impl Future<Output = bool>,
    ) -> Result<Self, LoadError> {
        let files = ClusterFiles::new(disk, settings.file.clone(), settings.bound.clone());
        let (table, fingerprints) = files.load_table()?;
        let binding = files.load_or_create_binding(&table, is_store_empty).await?;
        tracing::debug!(brokers = table.len(), "loaded saved brokers");
        let state = PublishedState::new(table, binding);
        let (known, binding) = (Arc::clone(&state.known), state.binding.subscribe());
        if !settings.adopt {
            fingerprints.iter().for_each(|(address, saved)| known.record(address, saved));
        }
        nameservers.set_check(NameServerCheck::new(known, binding, broker_options));
        Ok(ClusterPoller::start(state, nameservers, settings, files, has_messages))
    }

    /// Creates a table without polling. Only [`Cluster::learn`] and [`Cluster::forget`] change it.
    pub fn fixed(table: Addresses) -> Self {
        let state = PublishedState::new(table, ClusterBinding::default());
        Self::with_task(Arc::clone(&state), |_| async move {
            state.reachable.send_replace(true);
        })
    }

    fn with_task<F: Future<Output = ()> + Send + 'static>(
        state: Arc<PublishedState>,
        task: impl FnOnce(mpsc::Receiver<oneshot::Sender<()>>) -> F,
    ) -> Self {
        let (refresh_tx, refresh_rx) = mpsc::channel(16);
        let (reachable, binding) = (state.reachable.subscribe(), state.binding.subscribe());
        let task = AbortOnDropHandle::new(spawn_long_lived(task(refresh_rx)));
        Self { state, reachable, binding, refresh_tx, _task: Arc::new(task) }
    }

    pub(crate) fn known_brokers(&self) -> &Arc<KnownBrokers> {
        &self.state.known
    }

    pub(crate) fn write_status(&self, broker: &str) -> Arc<WriteStatus> {
        self.state.writes.of(broker)
    }

    /// Watches whether the latest name server poll succeeded.
    pub fn answered(&self) -> watch::Receiver<bool> {
        self.reachable.clone()
    }

    /// Whether the first poll has updated the table, or has failed.
    pub(crate) fn has_polled(&self) -> bool {
        self.state.has_polled.load(Ordering::Acquire)
    }

    /// Whether the name server in use last listed no broker, or none of the known masters. After a
    /// restart it knows no topic until a master has registered again (30 s).
    pub(crate) fn is_blank(&self) -> bool {
        self.state.blank.load(Ordering::Relaxed)
    }

    /// Watches the clusters that held messages are bound to.
    pub fn bound(&self) -> watch::Receiver<ClusterBinding> {
        self.binding.clone()
    }

    /// Addresses of all masters, by broker name.
    pub(crate) fn masters(&self) -> BTreeMap<String, String> {
        self.masters_by_name(|_, address| address.clone())
    }

    /// The cluster of each master, by broker name.
    pub(crate) fn master_clusters(&self) -> BTreeMap<String, String> {
        self.masters_by_name(|broker, _| broker.cluster.clone())
    }

    /// Whether the name servers list more than one cluster, or have done so.
    pub(crate) fn has_several_clusters(&self) -> bool {
        let (table, binding) = (self.state.table.borrow(), self.state.binding.borrow());
        let mut clusters = table.keys().map(|broker| &broker.cluster).chain(binding.clusters());
        clusters.next().is_some_and(|first| clusters.any(|it| it != first))
    }

    /// After a change of clusters, the table has the masters of both for a while. Of two with one
    /// name, the bound cluster's counts.
    fn masters_by_name(
        &self,
        value: impl Fn(&BrokerId, &String) -> String,
    ) -> BTreeMap<String, String> {
        let (table, binding) = (self.state.table.borrow(), self.state.binding.borrow());
        let mut masters = BTreeMap::new();
        for (broker, address) in table.iter().filter(|(broker, _)| broker.id == 0) {
            if !masters.contains_key(&broker.name) || binding.refusal(&broker.cluster).is_none() {
                masters.insert(broker.name.clone(), value(broker, address));
            }
        }
        masters
    }

    /// Address of the master with this broker name, if held messages are bound to its cluster.
    pub fn master(&self, broker_name: &str) -> Option<String> {
        let (table, binding) = (self.state.table.borrow(), self.state.binding.borrow());
        let master = |broker: &BrokerId| {
            broker.id == 0
                && broker.name == broker_name
                && binding.refusal(&broker.cluster).is_none()
        };
        let (_, address) = table.iter().find(|(broker, _)| master(broker))?;
        Some(address.clone())
    }

    /// Returns once [`Cluster::master`] is no longer `address`.
    pub(crate) async fn master_changed(&self, broker_name: &str, address: Option<&str>) {
        let mut table = self.watch();
        while self.master(broker_name).as_deref() == address && table.changed().await.is_ok() {}
    }

    /// The broker with this real address.
    pub fn broker_at(&self, address: &str) -> Option<BrokerId> {
        let table = self.state.table.borrow();
        let (broker, _) = table.iter().find(|(_, at)| at.as_str() == address)?;
        Some(broker.clone())
    }

    /// Watches the whole table.
    pub fn watch(&self) -> watch::Receiver<Addresses> {
        self.state.table.subscribe()
    }

    /// Adds brokers from a route response without waiting for the next poll. A replica that is
    /// listed under a new id loses its old one.
    pub fn learn(&self, brokers: &Addresses) {
        self.state.table.send_if_modified(|table| {
            let changed = brokers.iter().any(|(broker, at)| table.get(broker) != Some(at));
            if changed {
                register(table, brokers);
            }
            changed
        });
    }

    /// Adds the brokers that do not contradict the table, and returns whether any does. Only
    /// [`Cluster::refresh`] can settle that: a route may be older than the table.
    pub(crate) fn add_unless_conflicting(&self, brokers: &Addresses) -> bool {
        let mut conflict = false;
        self.state.table.send_if_modified(|table| {
            let mut new = Vec::new();
            for (broker, address) in brokers {
                match table.get(broker) {
                    Some(address_in_table) => conflict |= address_in_table != address,
                    None if has_replica(table, broker, address) => conflict = true,
                    None => new.push((broker.clone(), address.clone())),
                }
            }
            let changed = !new.is_empty();
            table.extend(new);
            changed
        });
        conflict
    }

    /// Removes a broker from the table.
    pub fn forget(&self, broker: &BrokerId) {
        self.state.table.send_if_modified(|table| table.remove(broker).is_some());
    }

    /// Starts a [`Cluster::refresh`] without waiting for it.
    pub(crate) fn request_refresh(&self) {
        // A full queue means that one is about to start.
        drop(self.refresh_tx.try_send(oneshot::channel().0));
    }

    /// Polls the name servers now. Returns once the table is updated or the poll has failed.
    pub async fn refresh(&self) {
        let (done, waiting) = oneshot::channel();
        if self.refresh_tx.send(done).await.is_ok() {
            // The poller drops the sender after the poll, or when it stops.
            drop(waiting.await);
        }
    }
}
