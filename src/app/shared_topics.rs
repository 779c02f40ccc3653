//! Looks after this proxy's claims on topics: chooses the brokers that keep them, makes them follow
//! the pending messages, and reports the requests that another proxy's claim has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::api::status::{Condition, ConditionCode};
use crate::clock::since_boot;
use crate::overrides::store::OverrideStore;
use crate::peers::Peers;
use crate::peers::claims::{
    BrokerWorker, Check, GroupTest, Job, POLL_INTERVAL, Release, SavedClaims, WorkerHandle,
};
use crate::timers::{TimerService, text};
use crate::upstream::broker_metadata::{BrokerRegistry, UsedClusters};
use crate::upstream::discovery_groups::{ProxyId, rejection_condition};

/// How often the brokers and the pending messages are looked for during a start.
const START_INTERVAL: Duration = Duration::from_millis(20);
/// With two, the proxies have a broker in common even if one of them cannot reach the first.
const BROKERS_PER_CLUSTER: usize = 2;
/// How many proxies, and how many topics of each, a report names.
const MAX_NAMED: usize = 5;

/// By the address of the broker.
type Workers = BTreeMap<String, WorkerHandle>;

pub(super) struct SharedTopicMonitor {
    pub(super) id: ProxyId,
    pub(super) standby_for: Vec<String>,
    pub(super) brokers: Arc<BrokerRegistry>,
    pub(super) timers: Arc<TimerService>,
    pub(super) saved: SavedClaims,
    pub(super) condition: watch::Sender<Option<Condition>>,
}

/// A name covers a proxy's new data directory, and the connections of its dead machine.
pub(super) fn group_test(
    own: &ProxyId,
    peers: Arc<Peers>,
    overrides: Arc<OverrideStore>,
) -> Box<GroupTest> {
    let own_name = own.name.clone();
    Box::new(move |proxy: &ProxyId| {
        (!proxy.name.is_empty() && proxy.name == own_name)
            || peers.is_store_in_group(&format!("{:x}", proxy.store))
            || (peers.is_enabled() && overrides.snapshot().is_member(&proxy.name))
    })
}

impl SharedTopicMonitor {
    /// Never returns.
    pub(super) async fn run(self, jobs: mpsc::Receiver<Job>) {
        tokio::join!(self.follow(jobs), self.saved.keep_saved(&self.timers.claims));
    }

    async fn follow(&self, mut jobs: mpsc::Receiver<Job>) {
        let cluster = &self.brokers.cluster;
        let mut table = cluster.watch();
        while !cluster.has_polled() && cluster.masters().is_empty() {
            sleep(START_INTERVAL).await;
        }
        let (mut workers, mut next_update) = (Workers::new(), Instant::now());
        loop {
            tokio::select! {
                biased;
                () = sleep_until(next_update) => {
                    self.follow_brokers(&mut workers);
                    self.timers.claims.forget_absent(&self.standby_for);
                    self.update(&workers, Release::Wanted);
                    self.condition.send_replace(self.current_condition(&workers));
                    let is_starting = !self.timers.claims.is_complete();
                    let interval = if is_starting { START_INTERVAL } else { POLL_INTERVAL };
                    next_update = Instant::now() + interval;
                }
                Ok(()) = table.changed() => self.follow_brokers(&mut workers),
                Some(job) = jobs.recv() => self.handle(job, &mut workers),
            }
        }
    }

    fn handle(&self, job: Job, workers: &mut Workers) {
        // The timer may fire after a job that was already waiting.
        if workers.is_empty() {
            self.follow_brokers(workers);
        }
        let check = match job {
            Job::Update => return self.update(workers, Release::Wanted),
            Job::Check(check) => check,
            Job::Release(check) => {
                self.update(workers, Release::All);
                check
            }
        };
        workers.values().for_each(|it| it.submit(check.clone()));
    }

    fn update(&self, workers: &Workers, release: Release) {
        let pending = self.timers.store.topics_with_messages();
        if self.timers.claims.update(pending.as_deref(), release) {
            workers.values().for_each(|it| it.submit(Check::default()));
        }
        self.saved.save_soon();
    }

    fn follow_brokers(&self, workers: &mut Workers) {
        let addresses = self.chosen_brokers();
        workers.retain(|address, _| addresses.contains(address));
        for address in addresses {
            workers.entry(address).or_insert_with_key(|address| {
                let worker = BrokerWorker {
                    claims: Arc::clone(&self.timers.claims),
                    pool: self.brokers.pool.clone(),
                    address: address.clone(),
                    id: self.id.clone(),
                    has_account: self.timers.settings.account.is_some(),
                };
                worker.start()
            });
        }
    }

    /// The addresses of the first reachable masters of each cluster that this proxy may use.
    fn chosen_brokers(&self) -> BTreeSet<String> {
        let cluster = &self.brokers.cluster;
        let (health, masters) = (self.brokers.health(None), cluster.masters());
        let used = UsedClusters::of(&health);
        let mut by_cluster = BTreeMap::<_, Vec<_>>::new();
        for (name, master) in &health {
            let is_used = used.has_clients(&master.cluster) || cluster.master(name).is_some();
            if is_used && master.reachability.problem(since_boot()).is_none() {
                by_cluster.entry(&master.cluster).or_default().extend(masters.get(name).cloned());
            }
        }
        by_cluster.into_values().flat_map(|it| it.into_iter().take(BROKERS_PER_CLUSTER)).collect()
    }

    fn current_condition(&self, workers: &Workers) -> Option<Condition> {
        let claims = &self.timers.claims;
        match shared_topic(claims.refusals()) {
            None if claims.has_recent_changes() => {
                rejection_condition(&self.rejecting_brokers(workers))
            }
            condition => condition,
        }
    }

    /// The names of the masters that reject the search, in the clusters that may be in use.
    fn rejecting_brokers(&self, workers: &Workers) -> Vec<String> {
        let mut masters = self.brokers.cluster.masters();
        masters.retain(|_, address| workers.get(address).is_some_and(WorkerHandle::is_rejected));
        if !masters.is_empty() {
            let health = self.brokers.health(None);
            let used = UsedClusters::of(&health);
            masters
                .retain(|name, _| health.get(name).is_some_and(|it| used.may_include(&it.cluster)));
        }
        masters.into_keys().collect()
    }
}

fn shared_topic(refusals: Vec<(String, Bytes)>) -> Option<Condition> {
    let mut by_proxy = BTreeMap::<_, BTreeSet<_>>::new();
    for (proxy, topic) in refusals {
        by_proxy.entry(proxy).or_default().insert(topic);
    }
    if by_proxy.is_empty() {
        return None;
    }
    let mut reports = Vec::new();
    for (proxy, topics) in by_proxy.iter().take(MAX_NAMED) {
        let mut names = Vec::from_iter(topics.iter().take(MAX_NAMED).map(|it| text(it)));
        if topics.len() > MAX_NAMED {
            names.push(format!("and {} more", topics.len() - MAX_NAMED));
        }
        reports.push(format!("{proxy} also uses {}", names.join(", ")));
    }
    Some(ConditionCode::SharedTopic.condition().with_detail(reports.join("; ")))
}
