//! Polls the name servers, updates the broker table and the cluster binding, and saves both.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::files::{BrokerTableFile, ClusterFiles};
use super::merge::{NameServerViews, has_replica};
use super::{Addresses, Cluster, ClusterSettings, HasMessages, cluster_request, parse_brokers};
use crate::remoting::route::BrokerId;
use crate::upstream::identity::cluster_binding::{ClusterBinding, ClusterIdentity};
use crate::upstream::identity::known_brokers::KnownBrokers;
use crate::upstream::nameservers::{NameServer, NameServers};
use crate::upstream::probe::write_status::WriteStatuses;

/// The state that the poller publishes.
#[derive(Debug, Default)]
pub(super) struct PublishedState {
    pub(super) table: watch::Sender<Addresses>,
    pub(super) binding: watch::Sender<ClusterBinding>,
    pub(super) reachable: watch::Sender<bool>,
    pub(super) blank: AtomicBool,
    pub(super) has_polled: AtomicBool,
    pub(super) known: Arc<KnownBrokers>,
    pub(super) writes: WriteStatuses,
}

impl PublishedState {
    pub(super) fn new(table: Addresses, binding: ClusterBinding) -> Arc<Self> {
        let (table, binding) = (watch::Sender::new(table), watch::Sender::new(binding));
        Arc::new(Self { table, binding, ..Self::default() })
    }
}

pub(super) struct ClusterPoller {
    published: Arc<PublishedState>,
    nameservers: NameServers,
    settings: ClusterSettings,
    views: NameServerViews,
    /// Each returns the name server's id, the time of the request, and the brokers.
    standby_requests: JoinSet<(usize, Instant, Option<Addresses>)>,
    /// The standbys with a request in flight.
    busy_standbys: HashSet<usize>,
    /// When each broker first went missing from the responses.
    missing: HashMap<BrokerId, Instant>,
    nameservers_down: bool,
    files: ClusterFiles,
    /// The binding as last logged.
    logged_binding: ClusterBinding,
    has_messages: HasMessages,
}

impl ClusterPoller {
    pub(super) fn start(
        published: Arc<PublishedState>,
        nameservers: NameServers,
        settings: ClusterSettings,
        files: ClusterFiles,
        has_messages: HasMessages,
    ) -> Cluster {
        let poller = Self {
            published: Arc::clone(&published),
            nameservers,
            settings,
            views: NameServerViews::default(),
            standby_requests: JoinSet::new(),
            busy_standbys: HashSet::new(),
            missing: HashMap::new(),
            nameservers_down: false,
            files,
            logged_binding: published.binding.borrow().clone(),
            has_messages,
        };
        Cluster::with_task(published, |refresh_rx| poller.run(refresh_rx))
    }

    async fn run(mut self, mut refresh_rx: mpsc::Receiver<oneshot::Sender<()>>) {
        let mut tick = interval(self.settings.every);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut waiting = Vec::new();
        let mut list = self.nameservers.watch();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                Ok(()) = list.changed() => {}
                Some(Ok((server, requested, brokers))) = self.standby_requests.join_next() => {
                    self.busy_standbys.remove(&server);
                    if let Some(brokers) = brokers
                        && self.nameservers.is_listed(server)
                    {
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
            self.published.has_polled.store(true, Ordering::Release);
            // Dropping the senders wakes the callers.
            waiting.clear();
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
        self.published.known.on_poll(result.as_ref().ok().map(|(_, brokers)| brokers));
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
                self.poll_standbys(server.id);
                self.save().await;
            }
            Err(why) if !std::mem::replace(&mut self.nameservers_down, true) => {
                let all = self.nameservers.describe();
                tracing::error!(%why, "no name server responds ({all}); using cached brokers");
            }
            Err(_) => {}
        }
    }

    /// Polls the other name servers in the background, so that a silent one causes no delay.
    fn poll_standbys(&mut self, current: usize) {
        for server in self.nameservers.servers() {
            if server.id != current && self.busy_standbys.insert(server.id) {
                let nameservers = self.nameservers.clone();
                self.standby_requests.spawn(async move {
                    let requested = Instant::now();
                    (server.id, requested, nameservers.brokers_at(&server.address).await)
                });
            }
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
        let fingerprints = self.published.known.retain(&table);
        self.files.save(BrokerTableFile::new(table, fingerprints), binding).await;
    }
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
