//! The broker address table, polled from the name servers (code 106 every 5 s) and persisted across
//! restarts.
//!
//! Dispatch looks up masters in it, sessions resolve their endpoints through it, and the name
//! server facade adds brokers from route responses. One task polls and writes the file. The table
//! is published through a watch channel.

mod file_format;
mod merge;
mod standby_polling;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::file_format::{Kept, read_kept};
pub(crate) use self::merge::replica_ids;
use self::merge::{Views, has_replica, register};
use self::standby_polling::{Polled, Standbys};
use super::client::{Answer, Request};
use super::cluster_binding::{Bound, Place};
use super::nameservers::NameServers;
use crate::disk::json_file;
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
}

/// Reports whether the store holds any messages; `None` if not yet known.
pub(crate) type Held = Arc<dyn Fn() -> Option<bool> + Send + Sync>;

/// The brokers' real addresses. Clones share the table, and dropping the last one stops polling.
#[derive(Debug, Clone)]
pub struct Cluster {
    table: Arc<watch::Sender<Addresses>>,
    bound: watch::Receiver<Bound>,
    answered: watch::Receiver<bool>,
    blank: Arc<AtomicBool>,
    ask: mpsc::Sender<oneshot::Sender<()>>,
    _task: Arc<DropGuard>,
}

impl Cluster {
    /// Loads the saved table and starts polling. An unreadable file is logged, and replaced after
    /// the first response.
    pub fn start(nameservers: NameServers, settings: ClusterSettings) -> Self {
        Self::start_for(nameservers, settings, Arc::new(|| Some(true)))
    }

    /// Like [`Cluster::start`], but a store without messages is rebound to any cluster it finds.
    pub(crate) fn start_for(
        nameservers: NameServers,
        settings: ClusterSettings,
        held: Held,
    ) -> Self {
        let kept = settings.file.as_deref().map_or_else(Addresses::new, read_kept);
        let bound = settings.bound.as_deref().map_or_else(Bound::default, Bound::read);
        let cluster = Self::with_task(kept, bound.clone(), |known, asked| {
            let poller = Poller {
                known,
                nameservers,
                settings,
                views: Views::default(),
                standbys: Standbys::default(),
                missing: HashMap::new(),
                names_down: false,
                kept: None,
                told: bound.clone(),
                kept_bound: bound,
                held,
            };
            poller.run(asked)
        });
        tracing::debug!(brokers = cluster.table.borrow().len(), "loaded saved brokers");
        cluster
    }

    /// Creates a table without polling. Only [`Cluster::learn`] and [`Cluster::forget`] change it.
    pub fn fixed(table: Addresses) -> Self {
        Self::with_task(table, Bound::default(), |known, mut asked| async move {
            known.answered.send_replace(true);
            while let Some(done) = asked.recv().await {
                let _asker_is_gone = done.send(());
            }
        })
    }

    fn with_task<F>(
        table: Addresses,
        bound: Bound,
        task: impl FnOnce(Known, mpsc::Receiver<oneshot::Sender<()>>) -> F,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let table = Arc::new(watch::Sender::new(table));
        let (ask, asked) = mpsc::channel(16);
        let known = Known {
            table: Arc::clone(&table),
            bound: watch::Sender::new(bound),
            answered: watch::Sender::new(false),
            blank: Arc::default(),
        };
        let (bound, answered) = (known.bound.subscribe(), known.answered.subscribe());
        let blank = Arc::clone(&known.blank);
        let stop = CancellationToken::new();
        let task = task(known, asked);
        tokio::spawn(stop.clone().run_until_cancelled_owned(task));
        Self { table, bound, answered, blank, ask, _task: Arc::new(stop.drop_guard()) }
    }

    /// Watches whether the latest name server poll succeeded.
    pub fn answered(&self) -> watch::Receiver<bool> {
        self.answered.clone()
    }

    /// Whether the name server in use last listed no broker, or none of the known masters. After a
    /// restart it knows no topic until a master has registered again (30 s).
    pub(crate) fn is_blank(&self) -> bool {
        self.blank.load(Ordering::Relaxed)
    }

    /// Watches the clusters that held messages are bound to.
    pub fn bound(&self) -> watch::Receiver<Bound> {
        self.bound.clone()
    }

    /// Addresses of all masters, by broker name.
    pub(crate) fn masters(&self) -> BTreeMap<String, String> {
        let table = self.table.borrow();
        let masters = table.iter().filter(|(broker, _)| broker.id == 0);
        masters.map(|(broker, address)| (broker.name.clone(), address.clone())).collect()
    }

    /// Address of the master with this broker name, if held messages are bound to its cluster.
    pub fn master(&self, broker_name: &str) -> Option<String> {
        let (table, bound) = (self.table.borrow(), self.bound.borrow());
        let master = |broker: &BrokerId| {
            broker.id == 0 && broker.name == broker_name && bound.refusal(&broker.cluster).is_none()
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
                    Some(known) => conflict |= known != address,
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
        drop(self.ask.try_send(oneshot::channel().0));
    }

    /// Polls the name servers now. Returns once the table is updated or the poll has failed.
    pub async fn refresh(&self) {
        let (done, waiting) = oneshot::channel();
        if self.ask.send(done).await.is_ok() {
            // An error means that the task has stopped, so the table stays unchanged.
            drop(waiting.await);
        }
    }
}

// === ClusterPoller ===

/// The state that the poller publishes.
struct Known {
    table: Arc<watch::Sender<Addresses>>,
    bound: watch::Sender<Bound>,
    answered: watch::Sender<bool>,
    blank: Arc<AtomicBool>,
}

struct Poller {
    known: Known,
    nameservers: NameServers,
    settings: ClusterSettings,
    views: Views,
    standbys: Standbys,
    /// When each broker first went missing from the responses.
    missing: HashMap<BrokerId, Instant>,
    names_down: bool,
    /// The table that this process last wrote to the file.
    kept: Option<Addresses>,
    kept_bound: Bound,
    /// The binding as last logged.
    told: Bound,
    held: Held,
}

impl Poller {
    async fn run(mut self, mut asked: mpsc::Receiver<oneshot::Sender<()>>) {
        let mut tick = interval(self.settings.every);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut waiting = Vec::new();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                Some(Polled { server, requested, brokers }) = self.standbys.next() => {
                    if let Some(brokers) = brokers {
                        self.views.record(server, requested, brokers);
                        self.update_table();
                        self.keep_table().await;
                    }
                    continue;
                }
                Some(done) = asked.recv() => {
                    waiting.push(done);
                    // One poll serves all refresh requests queued before it starts.
                    while let Ok(done) = asked.try_recv() {
                        waiting.push(done);
                    }
                }
            }
            self.poll().await;
            for done in waiting.drain(..) {
                let _asker_is_gone = done.send(());
            }
        }
    }

    async fn poll(&mut self) {
        let requested = Instant::now();
        let answered = match self.nameservers.read(cluster_request()).await {
            Ok((server, response)) => parse_brokers(response).map(|brokers| (server, brokers)),
            Err(err) => Err(err.to_string()),
        };
        if let Ok((_, brokers)) = &answered {
            let has_master = |table: &Addresses| table.keys().any(|broker| broker.id == 0);
            let lost_masters = !has_master(brokers) && has_master(&self.known.table.borrow());
            self.known.blank.store(brokers.is_empty() || lost_masters, Ordering::Relaxed);
            self.judge(brokers);
        }
        self.known.answered.send_replace(answered.is_ok());
        match answered {
            Ok((server, brokers)) => {
                if std::mem::take(&mut self.names_down) {
                    tracing::info!(brokers = brokers.len(), "name servers are responding again");
                }
                self.views.set_current(server, requested, self.settings.gone_after);
                self.views.record(server, requested, brokers);
                self.update_table();
                self.standbys.poll(&self.nameservers, server);
                self.keep_table().await;
                self.keep_bound().await;
            }
            Err(why) if !std::mem::replace(&mut self.names_down, true) => {
                let all = self.nameservers.describe();
                tracing::error!(%why, "no name server responds ({all}); using cached brokers");
            }
            Err(_) => {}
        }
    }

    /// Checks which cluster these brokers belong to, before they are published.
    fn judge(&mut self, brokers: &Addresses) {
        let clusters = brokers.keys().map(|broker| broker.cluster.clone()).collect();
        let addresses = self.nameservers.addresses().chain(brokers.values().map(String::as_str));
        let found = Place { clusters, addresses: addresses.map(str::to_owned).collect() };
        let held = (self.held)();
        let adopt = self.settings.adopt || held == Some(false);
        self.known.bound.send_if_modified(|bound| {
            let next = bound.judge(found, adopt);
            let changed = *bound != next;
            *bound = next;
            changed
        });
        let bound = self.known.bound.borrow().clone();
        // Do not log a mismatch while the store may still turn out to be empty.
        if bound != self.told && (held.is_some() || !bound.is_foreign()) {
            self.told.log_change(&bound, held);
            self.told = bound;
        }
        // `--adopt-store` applies once. A later mismatch is an error again.
        self.settings.adopt &= brokers.is_empty();
    }

    /// Updates the table from the name servers' lists. A missing broker stays for a while, unless
    /// its address is now listed under another id or name: two ports that lead to one process would
    /// register each consumer there twice.
    fn update_table(&mut self) {
        let answer = self.views.merge(&self.known.table.borrow());
        let now = Instant::now();
        self.missing.retain(|broker, _| !answer.contains_key(broker));
        let (missing, gone_after) = (&mut self.missing, self.settings.gone_after);
        self.known.table.send_if_modified(|table| {
            let mut next = answer.clone();
            for (broker, address) in &*table {
                if answer.contains_key(broker) || answer.values().any(|listed| listed == address) {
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
        let table = self.known.table.borrow();
        self.missing.retain(|broker, _| table.contains_key(broker));
    }

    /// Persists the table if it has changed.
    async fn keep_table(&mut self) {
        let table = self.known.table.borrow().clone();
        if self.kept.as_ref() != Some(&table)
            && let Some(file) = &self.settings.file
            && write(file, Kept::of(&table)).await
        {
            self.kept = Some(table);
        }
    }

    /// Persists the cluster binding if it has changed.
    async fn keep_bound(&mut self) {
        let bound = self.known.bound.borrow().clone();
        if !self.kept_bound.is_kept_as(&bound)
            && let Some(file) = &self.settings.bound
            && write(file, bound.to_keep()).await
        {
            self.kept_bound = bound;
        }
    }
}

fn cluster_request() -> Request {
    Request::Command(Command::request(GET_BROKER_CLUSTER_INFO, &[], Bytes::new()))
}

fn parse_brokers(response: Answer) -> Result<Addresses, String> {
    let Command { header, body, .. } = response.into_command();
    if header.code != SUCCESS {
        let remark = header.remark.unwrap_or_default();
        return Err(format!("code {}: {}", header.code, String::from_utf8_lossy(&remark)));
    }
    broker_addresses(&body).map_err(|err| err.to_string())
}

/// Returns whether the write succeeded. A failed write is retried after the next poll.
async fn write<T: Serialize + Send + 'static>(file: &Path, kept: T) -> bool {
    let written = json_file::write(file, kept).await;
    if let Err(err) = &written {
        tracing::error!(file = %file.display(), %err, "cannot save the cluster metadata");
    }
    written.is_ok()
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
