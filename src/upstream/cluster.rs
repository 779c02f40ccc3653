//! The broker address table, polled from the name servers (code 106 every 5 s) and persisted across
//! restarts.
//!
//! Dispatch looks up masters in it, sessions resolve their endpoints through it, and the name
//! server facade adds brokers from route responses. One task polls and writes the file. The table
//! is published through a watch channel.

mod file_format;
mod files;
mod merge;
mod standby_polling;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::files::ClusterFiles;
pub(crate) use self::merge::replica_ids;
use self::merge::{NameServerViews, has_replica, register};
use self::standby_polling::{StandbyPoller, StandbyResponse};
use super::client::{Request, UpstreamResponse};
use super::cluster_binding::{ClusterBinding, ClusterIdentity};
use super::nameservers::{NameServer, NameServers};
use crate::disk::Disk;
use crate::disk::state_file::LoadError;
use crate::remoting::code::request::GET_BROKER_CLUSTER_INFO;
use crate::remoting::code::response::SUCCESS;
use crate::remoting::command::Command;
use crate::remoting::route::{BrokerId, broker_addresses};

type Addresses = BTreeMap<BrokerId, String>;

/// Settings for polling and persisting the broker table.
#[derive(Debug, Clone)]
pub struct ClusterSettings {
    /// The polling interval.
    pub every: Duration,
    /// How long a broker must be missing from responses before it is removed. A restarted name
    /// server lists no brokers until they register again (30 s), which must not disconnect clients.
    pub gone_after: Duration,
    /// The file that persists the table, if any.
    pub file: Option<PathBuf>,
    /// The file that persists the cluster binding, if any.
    pub bound: Option<PathBuf>,
    /// Whether to rebind held messages to the name servers' clusters (`--adopt-store`).
    pub adopt: bool,
}

impl ClusterSettings {
    /// Returns the default settings, with the files in `data_dir`.
    pub fn in_dir(data_dir: &Path) -> Self {
        Self {
            every: Duration::from_secs(5),
            gone_after: Duration::from_secs(40),
            file: Some(data_dir.join("brokers.json")),
            bound: Some(data_dir.join("cluster.json")),
            adopt: false,
        }
    }

    fn files(&self, disk: &Disk) -> ClusterFiles {
        ClusterFiles::new(disk, self.file.clone(), self.bound.clone())
    }
}

/// Reports whether the store holds any messages; `None` if not yet known.
pub(crate) type HasMessages = Arc<dyn Fn() -> Option<bool> + Send + Sync>;

/// The brokers' real addresses. Clones share the table, and dropping the last one stops polling.
#[derive(Debug, Clone)]
pub struct Cluster {
    table: Arc<watch::Sender<Addresses>>,
    binding: watch::Receiver<ClusterBinding>,
    reachable: watch::Receiver<bool>,
    blank: Arc<AtomicBool>,
    refresh_tx: mpsc::Sender<oneshot::Sender<()>>,
    _task: Arc<DropGuard>,
}

impl Cluster {
    /// Loads the saved table and starts polling. An unreadable table is logged, and replaced after
    /// the first response. An unreadable binding needs [`ClusterSettings::adopt`].
    pub fn start(nameservers: NameServers, settings: ClusterSettings) -> Self {
        let files = settings.files(&Disk::default());
        let log = |err: &LoadError| tracing::error!(%err, "cannot load the cluster metadata");
        let table = files.load_table().inspect_err(log).unwrap_or_default();
        let binding = files.load_binding(&table).inspect_err(log);
        let binding = binding.unwrap_or_else(|_| ClusterBinding::lost());
        Self::start_from(table, binding, files, nameservers, settings, Arc::new(|| Some(true)))
    }

    /// Like [`Cluster::start`], but fails if a file cannot be read, and a store without messages is
    /// rebound to any cluster it finds. Awaits `is_store_empty` only if no file names a cluster.
    pub(crate) async fn start_with_store(
        disk: &Disk,
        nameservers: NameServers,
        settings: ClusterSettings,
        has_messages: HasMessages,
        is_store_empty: impl Future<Output = bool>,
    ) -> Result<Self, LoadError> {
        let files = settings.files(disk);
        let table = files.load_table()?;
        let binding = files.load_or_create_binding(&table, is_store_empty).await?;
        Ok(Self::start_from(table, binding, files, nameservers, settings, has_messages))
    }

    fn start_from(
        saved: Addresses,
        binding: ClusterBinding,
        files: ClusterFiles,
        nameservers: NameServers,
        settings: ClusterSettings,
        has_messages: HasMessages,
    ) -> Self {
        let cluster = Self::with_task(saved, binding.clone(), |published, refresh_rx| {
            let poller = ClusterPoller {
                published,
                nameservers,
                settings,
                views: NameServerViews::default(),
                standbys: StandbyPoller::default(),
                missing: HashMap::new(),
                nameservers_down: false,
                files,
                logged_binding: binding,
                has_messages,
            };
            poller.run(refresh_rx)
        });
        tracing::debug!(brokers = cluster.table.borrow().len(), "loaded saved brokers");
        cluster
    }

    /// Creates a table without polling. Only [`Cluster::learn`] and [`Cluster::forget`] change it.
    pub fn fixed(table: Addresses) -> Self {
        Self::with_task(table, ClusterBinding::default(), |published, mut refresh_rx| async move {
            published.reachable.send_replace(true);
            while let Some(done) = refresh_rx.recv().await {
                let _ignored = done.send(());
            }
        })
    }

    fn with_task<F>(
        table: Addresses,
        binding: ClusterBinding,
        task: impl FnOnce(PublishedState, mpsc::Receiver<oneshot::Sender<()>>) -> F,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let table = Arc::new(watch::Sender::new(table));
        let (refresh_tx, refresh_rx) = mpsc::channel(16);
        let published = PublishedState {
            table: Arc::clone(&table),
            binding: watch::Sender::new(binding),
            reachable: watch::Sender::new(false),
            blank: Arc::default(),
        };
        let (binding, reachable) = (published.binding.subscribe(), published.reachable.subscribe());
        let blank = Arc::clone(&published.blank);
        let stop = CancellationToken::new();
        let task = task(published, refresh_rx);
        tokio::spawn(stop.clone().run_until_cancelled_owned(task));
        Self { table, binding, reachable, blank, refresh_tx, _task: Arc::new(stop.drop_guard()) }
    }

    /// Watches whether the latest name server poll succeeded.
    pub fn answered(&self) -> watch::Receiver<bool> {
        self.reachable.clone()
    }

    /// Whether the name server in use last listed no broker, or none of the known masters. After a
    /// restart it knows no topic until a master has registered again (30 s).
    pub(crate) fn is_blank(&self) -> bool {
        self.blank.load(Ordering::Relaxed)
    }

    /// Watches the clusters that held messages are bound to.
    pub fn bound(&self) -> watch::Receiver<ClusterBinding> {
        self.binding.clone()
    }

    /// Addresses of all masters, by broker name.
    pub(crate) fn masters(&self) -> BTreeMap<String, String> {
        let table = self.table.borrow();
        let masters = table.iter().filter(|(broker, _)| broker.id == 0);
        masters.map(|(broker, address)| (broker.name.clone(), address.clone())).collect()
    }

    /// The cluster of each master, by broker name.
    pub(crate) fn master_clusters(&self) -> BTreeMap<String, String> {
        let table = self.table.borrow();
        let masters = table.keys().filter(|broker| broker.id == 0);
        masters.map(|broker| (broker.name.clone(), broker.cluster.clone())).collect()
    }

    /// Address of the master with this broker name, if held messages are bound to its cluster.
    pub fn master(&self, broker_name: &str) -> Option<String> {
        let (table, binding) = (self.table.borrow(), self.binding.borrow());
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
        let table = self.table.borrow();
        let (broker, _) = table.iter().find(|(_, at)| at.as_str() == address)?;
        Some(broker.clone())
    }

    /// Watches the whole table.
    pub fn watch(&self) -> watch::Receiver<Addresses> {
        self.table.subscribe()
    }

    /// Adds brokers from a route response without waiting for the next poll. A replica that is
    /// listed under a new id loses its old one.
    pub fn learn(&self, brokers: &Addresses) {
        self.table.send_if_modified(|table| {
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
        self.table.send_if_modified(|table| {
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
        self.table.send_if_modified(|table| table.remove(broker).is_some());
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
            // An error means that the task has stopped, so the table stays unchanged.
            drop(waiting.await);
        }
    }
}

// === ClusterPoller ===

/// The state that the poller publishes.
struct PublishedState {
    table: Arc<watch::Sender<Addresses>>,
    binding: watch::Sender<ClusterBinding>,
    reachable: watch::Sender<bool>,
    blank: Arc<AtomicBool>,
}

struct ClusterPoller {
    published: PublishedState,
    nameservers: NameServers,
    settings: ClusterSettings,
    views: NameServerViews,
    standbys: StandbyPoller,
    /// When each broker first went missing from the responses.
    missing: HashMap<BrokerId, Instant>,
    nameservers_down: bool,
    files: ClusterFiles,
    /// The binding as last logged.
    logged_binding: ClusterBinding,
    has_messages: HasMessages,
}

impl ClusterPoller {
    async fn run(mut self, mut refresh_rx: mpsc::Receiver<oneshot::Sender<()>>) {
        let mut tick = interval(self.settings.every);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut waiting = Vec::new();
        let mut list = self.nameservers.watch();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                Ok(()) = list.changed() => {}
                Some(StandbyResponse { server, requested, brokers }) = self.standbys.next() => {
                    if let Some(brokers) = brokers.filter(|_| self.nameservers.is_listed(server)) {
                        self.views.record(server, requested, brokers);
                        self.update_table();
                        self.save().await;
                    }
                    continue;
                }
                Some(done) = refresh_rx.recv() => {
                    waiting.push(done);
                    // One poll serves all refresh requests queued before it starts.
                    while let Ok(done) = refresh_rx.try_recv() {
                        waiting.push(done);
                    }
                }
            }
            self.poll().await;
            for done in waiting.drain(..) {
                let _ignored = done.send(());
            }
        }
    }

    async fn poll(&mut self) {
        let requested = Instant::now();
        let result = match self.nameservers.read(cluster_request()).await {
            Ok((server, response)) => parse_brokers(response).map(|brokers| (server, brokers)),
            Err(err) => Err(err.to_string()),
        };
        if let Ok((server, brokers)) = &result {
            let has_master = |table: &Addresses| table.keys().any(|broker| broker.id == 0);
            let lost_masters = !has_master(brokers) && has_master(&self.published.table.borrow());
            self.published.blank.store(brokers.is_empty() || lost_masters, Ordering::Relaxed);
            self.update_binding(server, brokers);
        }
        self.published.reachable.send_replace(result.is_ok());
        match result {
            Ok((server, brokers)) => {
                if std::mem::take(&mut self.nameservers_down) {
                    tracing::info!(brokers = brokers.len(), "name servers are responding again");
                }
                self.views.retain(|id| self.nameservers.is_listed(id));
                self.views.set_current(server.id, requested, self.settings.gone_after);
                self.views.record(server.id, requested, brokers);
                self.update_table();
                self.standbys.poll(&self.nameservers, server.id);
                self.save().await;
            }
            Err(why) if !std::mem::replace(&mut self.nameservers_down, true) => {
                let all = self.nameservers.describe();
                tracing::error!(%why, "no name server responds ({all}); using cached brokers");
            }
            Err(_) => {}
        }
    }

    /// The names and addresses of the cluster that `server` has reported.
    ///
    /// An address server may list the name servers of another cluster, even beside the bound one's.
    /// So being in its list proves nothing: a name server must have reported the same brokers.
    fn identify(&self, server: &NameServer, brokers: &Addresses) -> ClusterIdentity {
        let clusters = brokers.keys().map(|broker| broker.cluster.clone()).collect();
        let addresses = brokers.values().chain([&server.address]).cloned().collect();
        let mut found = ClusterIdentity { clusters, addresses };
        let binding = self.published.binding.borrow();
        let is_bound = binding.matches(&found);
        for other in self.nameservers.servers() {
            let is_confirmed =
                binding.has_address(&other.address) || self.views.reports_any(other.id, brokers);
            if !self.nameservers.is_discovered() || (is_bound && is_confirmed) {
                found.addresses.insert(other.address.clone());
            }
        }
        found
    }

    /// Checks which cluster these brokers belong to, before they are published.
    fn update_binding(&mut self, server: &NameServer, brokers: &Addresses) {
        let found = self.identify(server, brokers);
        let has_messages = (self.has_messages)();
        let adopt = self.settings.adopt || has_messages == Some(false);
        self.published.binding.send_if_modified(|binding| {
            let next = binding.updated(found, adopt);
            let changed = *binding != next;
            *binding = next;
            changed
        });
        let binding = self.published.binding.borrow().clone();
        // Do not log a mismatch while the store may still turn out to be empty.
        if binding != self.logged_binding && (has_messages.is_some() || !binding.is_foreign()) {
            self.logged_binding.log_change(&binding, has_messages);
            self.logged_binding = binding;
        }
        // `--adopt-store` applies once. A later mismatch is an error again.
        self.settings.adopt &= brokers.is_empty();
    }

    /// Updates the table from the name servers' lists. A missing broker stays for a while, unless
    /// its address is now listed under another id or name: two ports that lead to one process would
    /// register each consumer there twice.
    fn update_table(&mut self) {
        let merged = self.views.merge(&self.published.table.borrow());
        let now = Instant::now();
        self.missing.retain(|broker, _| !merged.contains_key(broker));
        let (missing, gone_after) = (&mut self.missing, self.settings.gone_after);
        self.published.table.send_if_modified(|table| {
            let mut next = merged.clone();
            for (broker, address) in &*table {
                if merged.contains_key(broker) || merged.values().any(|listed| listed == address) {
                    continue;
                }
                let since = *missing.entry(broker.clone()).or_insert(now);
                if now - since < gone_after {
                    next.insert(broker.clone(), address.clone());
                }
            }
            let changed = *table != next;
            if changed {
                log_changes(table, &next);
                *table = next;
            }
            changed
        });
        let table = self.published.table.borrow();
        self.missing.retain(|broker, _| table.contains_key(broker));
    }

    async fn save(&mut self) {
        let table = self.published.table.borrow().clone();
        let binding = self.published.binding.borrow().clone();
        self.files.save(table, binding).await;
    }
}

pub(super) fn cluster_request() -> Request {
    Request::Command(Command::request(GET_BROKER_CLUSTER_INFO, &[], Bytes::new()))
}

pub(super) fn parse_brokers(response: UpstreamResponse) -> Result<Addresses, String> {
    let Command { header, body, .. } = response.into_command();
    if header.code != SUCCESS {
        let remark = header.remark.unwrap_or_default();
        return Err(format!("code {}: {}", header.code, String::from_utf8_lossy(&remark)));
    }
    broker_addresses(&body).map_err(|err| err.to_string())
}

fn log_changes(before: &Addresses, after: &Addresses) {
    for (broker, address) in after {
        match before.get(broker) {
            Some(old) if old == address => {}
            old => tracing::info!(?broker, ?old, new = address, "broker address updated"),
        }
    }
    for (broker, address) in before {
        if !after.contains_key(broker) && !has_replica(after, broker, address) {
            tracing::warn!(?broker, "broker left the cluster");
        }
    }
}
