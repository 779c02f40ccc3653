//! Redirects the messages of a broker that has returned with its store under a new name.
//!
//! The redirect is an ordinary override. It is set once, so an operator can change or remove it.
//! The rename is recorded beside it, and tells the journal where the old queues are.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::failover::Route;
use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile};
use crate::overrides::store::OverrideStore;
use crate::overrides::{Override, Overrides};
use crate::remoting::code::response::SUCCESS;
use crate::upstream::cluster::Cluster;
use crate::upstream::identity::broker_stores::{
    BrokerStores, Candidate, LogStart, Master, Masters, ProbeResult, probe_store,
};
use crate::upstream::nameservers::NameServers;
use crate::upstream::pool::Pool;
use crate::upstream::probe::new_topics::NewTopics;

const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// The probe interval for brokers that have not responded, or whose commit log is empty.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// What is known about the brokers without a master, by name.
pub(crate) type MissingBrokers = BTreeMap<String, MissingBroker>;

pub(crate) struct MissingBroker {
    pub(crate) cluster: String,
    /// The broker that has probably replaced it.
    pub(crate) likely_successor: Option<String>,
}

pub(crate) struct RenameParts {
    pub(crate) cluster: Cluster,
    pub(crate) nameservers: NameServers,
    pub(crate) pool: Pool,
    pub(crate) overrides: Arc<OverrideStore>,
    pub(crate) new_topics: NewTopics,
    pub(crate) data_dir: PathBuf,
}

pub(crate) struct RenameDetector {
    parts: RenameParts,
    file: StateFile<BrokerStores>,
    stores: BrokerStores,
    /// The masters at the start of the current poll, and when the next one starts.
    masters: Masters,
    next_poll: Instant,
    /// The responses in the current poll, and in the one before it.
    running: BTreeMap<String, ProbeResult>,
    previous: BTreeMap<String, ProbeResult>,
    missing: watch::Sender<MissingBrokers>,
}

impl RenameDetector {
    pub(crate) fn new(disk: &Disk, parts: RenameParts) -> Result<Self, LoadError> {
        let path = parts.data_dir.join("broker-stores.json");
        let file = StateFile::new(disk.clone(), path, Policy::Cache);
        let masters = masters_of(&parts.cluster);
        let stores = file.load()?.unwrap_or_else(|| BrokerStores::from_masters(&masters));
        parts.new_topics.set_renamed(stores.former_names());
        Ok(Self {
            stores,
            parts,
            file,
            masters,
            next_poll: Instant::now(),
            running: BTreeMap::new(),
            previous: BTreeMap::new(),
            missing: watch::Sender::default(),
        })
    }

    pub(crate) fn missing_brokers(&self) -> watch::Receiver<MissingBrokers> {
        self.missing.subscribe()
    }

    pub(crate) async fn run(mut self) {
        let mut table = self.parts.cluster.watch();
        let mut answered = self.parts.cluster.answered();
        loop {
            // Wait for a name server. The saved table cannot show which brokers are gone.
            if answered.wait_for(|answered| *answered).await.is_err() {
                return;
            }
            if !self.parts.cluster.bound().borrow().is_foreign()
                && let Err(err) = self.check().await
            {
                tracing::error!(%err, "cannot save the state of renamed brokers; retrying");
            }
            tokio::select! {
                Ok(()) = table.changed() => {}
                () = sleep(RETRY_INTERVAL) => {}
            }
        }
    }

    async fn check(&mut self) -> std::io::Result<()> {
        self.probe().await;
        // Work on a copy, so that a change of the overrides is repeated until it succeeds.
        let mut stores = self.stores.clone();
        for (name, master) in &self.masters {
            let Some(result) = self.running.get(name) else { continue };
            if let Some(successor) = stores.record(name, master, result.log) {
                self.remove_redirect(name, &successor).await?;
            }
        }
        let running: Vec<_> = self.running.keys().collect();
        stores.note_running_together(&running);
        self.resolve(&mut stores, &running).await?;
        stores.limit_size(&self.masters);
        self.parts.new_topics.set_renamed(stores.former_names());
        self.stores = stores;
        self.file.save(self.stores.clone()).await
    }

    async fn probe(&mut self) {
        let masters = masters_of(&self.parts.cluster);
        if masters != self.masters || Instant::now() >= self.next_poll {
            self.masters = masters;
            self.next_poll = Instant::now() + PROBE_INTERVAL;
            self.previous = std::mem::take(&mut self.running);
        }
        let is_due = |name| self.running.get(name).is_none_or(|it| it.log == LogStart::Empty);
        let due = self.masters.iter().filter(|(name, _)| is_due(*name));
        let probes = due.map(|(name, master)| async {
            let client = self.parts.pool.client(&master.address).await.ok()?;
            Some((name.clone(), probe_store(&client, name, self.previous.get(name)).await?))
        });
        let results = join_all(probes).await;
        self.running.extend(results.into_iter().flatten());
    }

    /// Redirects each broker that has exactly one proven successor, and publishes the likely ones.
    async fn resolve(&self, stores: &mut BrokerStores, running: &[&String]) -> std::io::Result<()> {
        let mut likely = BTreeMap::new();
        let candidates = stores.candidates(&self.masters, running);
        for candidates in candidates.chunk_by(|a, b| a.old == b.old) {
            let routes = self.routes_of(&stores.names_of(&candidates[0].old)).await;
            let has_topic = |it: &Candidate| routes.iter().any(|route| route.has_broker(&it.new));
            let is_proven = |it: &&Candidate| {
                it.has_same_log.unwrap_or_else(|| it.has_same_address && has_topic(it))
            };
            if let [Candidate { old, new, .. }] =
                candidates.iter().filter(is_proven).collect::<Vec<_>>()[..]
            {
                // The table may have changed during the requests.
                if masters_of(&self.parts.cluster) == self.masters {
                    stores.rename(old, new);
                    // Do this first, because deliveries start as soon as the redirect exists.
                    self.parts.new_topics.set_renamed(stores.former_names());
                    self.add_redirect(old, new).await?;
                }
                continue;
            }
            let rank = |it: &&Candidate| {
                (it.has_same_log == Some(true), has_topic(it), it.has_same_address)
            };
            let best = candidates.iter().max_by_key(rank);
            likely.extend(best.map(|it| (it.old.clone(), it.new.clone())));
        }
        let missing = stores.missing(&self.masters).map(|(name, master)| {
            let cluster = master.cluster.clone();
            (name.clone(), MissingBroker { cluster, likely_successor: likely.remove(name) })
        });
        self.missing.send_replace(missing.collect());
        Ok(())
    }

    /// Every broker creates a topic with its own name, which stays in its store after a rename.
    async fn routes_of(&self, broker_names: &[String]) -> Vec<Route> {
        let fetch = async |name: &String| {
            let response = self.parts.nameservers.route(name.as_bytes()).await.ok()?;
            Route::read(&response.body).ok().filter(|_| response.header.code == SUCCESS)
        };
        join_all(broker_names.iter().map(fetch)).await.into_iter().flatten().collect()
    }

    async fn add_redirect(&self, old: &str, new: &str) -> std::io::Result<()> {
        let now_ms = self.parts.overrides.now_ms();
        let from = old.to_owned();
        let to = new.to_owned();
        let change = move |all: &mut Overrides| all.follow_rename(&from, &to, now_ms);
        self.parts.overrides.change(change).await?;
        let redirected_to = self.parts.overrides.current().redirects.remove(old);
        tracing::warn!(old, new, redirected_to, "a broker has returned under a new name");
        Ok(())
    }

    /// A former name is in use again, so its new messages must not go to `successor`.
    async fn remove_redirect(&self, name: &str, successor: &str) -> std::io::Result<()> {
        let overrides = &self.parts.overrides;
        let now_ms = overrides.now_ms();
        let from = name.to_owned();
        let to = successor.to_owned();
        let change = move |all: &mut Overrides| {
            all.set(&from, Override::Renamed(None), now_ms);
            if all.redirects.get(&from) == Some(&to) {
                all.set(&from, Override::Redirect(None), now_ms);
            }
        };
        overrides.change(change).await?;
        let redirected_to = overrides.current().redirects.remove(name);
        tracing::warn!(broker = name, redirected_to, "a former broker name is in use again");
        Ok(())
    }
}

fn masters_of(cluster: &Cluster) -> Masters {
    let table = cluster.watch().borrow().clone();
    let masters = table.into_iter().filter(|(broker, _)| broker.id == 0);
    masters
        .map(|(broker, address)| (broker.name, Master { cluster: broker.cluster, address }))
        .collect()
}
