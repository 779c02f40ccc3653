//! Finds the proxies that use a topic of this proxy and are not its peers. A cancel or a named send
//! misses their messages, and still succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::api::status::{Condition, ConditionCode};
use crate::clock::since_boot;
use crate::dispatch::override_store::OverrideStore;
use crate::peers::Peers;
use crate::timers::{TimerService, text};
use crate::upstream::broker_metadata::{BrokerRegistry, UsedClusters};
use crate::upstream::client::Client;
use crate::upstream::discovery_groups::{
    DiscoveryGroup, GroupError, GroupMember, ProxyId, members, rejection_condition,
};

const INTERVAL: Duration = Duration::from_secs(10);
/// A broker logs each request that its ACL denies. An account can be corrected at any time.
const PAUSE_WITH_ACCOUNT: Duration = Duration::from_secs(15);
const PAUSE_WITHOUT_ACCOUNT: Duration = Duration::from_secs(5 * 60);
/// A proxy is missing from the groups while it or a broker restarts.
const MAX_ABSENCE: Duration = Duration::from_secs(60);
/// With two, the proxies have a broker in common even if one of them cannot reach the first.
const BROKERS_PER_CLUSTER: usize = 2;
const TOPICS_PER_POLL: usize = 1_000;
/// How many proxies, and how many topics of each, a report names.
const MAX_NAMED: usize = 5;

pub(super) struct SharedTopicMonitor {
    pub(super) id: ProxyId,
    pub(super) brokers: Arc<BrokerRegistry>,
    pub(super) peers: Arc<Peers>,
    pub(super) timers: Arc<TimerService>,
    pub(super) overrides: Arc<OverrideStore>,
    pub(super) condition: watch::Sender<Option<Condition>>,
}

/// What the monitor keeps for one broker.
#[derive(Default)]
struct BrokerState {
    member: Option<GroupMember>,
    /// Set from a rejection until a later attempt has another result.
    paused_until: Option<Instant>,
    /// The proxies at this broker that are not peers.
    non_peers: BTreeSet<ProxyId>,
}

struct TopicCheck {
    at: Instant,
    /// The proxies that use the topic too, and when each was last seen.
    shared_with: BTreeMap<ProxyId, Instant>,
}

impl TopicCheck {
    fn record(&mut self, users: BTreeSet<ProxyId>, now: Instant) {
        self.at = now;
        self.shared_with.retain(|_, seen| now < *seen + MAX_ABSENCE);
        self.shared_with.extend(users.into_iter().map(|proxy| (proxy, now)));
    }
}

impl SharedTopicMonitor {
    /// Never returns. A proxy that is being evacuated leaves all discovery groups.
    pub(super) async fn run(self) {
        let mut brokers = BTreeMap::<String, BrokerState>::new();
        let mut checks = BTreeMap::<Bytes, TopicCheck>::new();
        loop {
            sleep(INTERVAL).await;
            let Some(recent) = self.timers.recent_topics.list(since_boot()) else {
                brokers.clear();
                self.condition.send_replace(None);
                continue;
            };
            let addresses = self.chosen_brokers();
            brokers.retain(|address, _| addresses.contains(address));
            for address in addresses {
                let broker = brokers.entry(address.clone()).or_default();
                self.visit(&address, broker, &recent).await;
            }
            self.check_topics(&brokers, &recent, &mut checks).await;
            checks.retain(|topic, _| recent.contains(topic));
            for check in checks.values_mut() {
                check.shared_with.retain(|proxy, _| !self.is_in_group(proxy));
            }
            let mut condition = shared_topic(&checks);
            if condition.is_none() && !recent.is_empty() {
                condition = rejection_condition(&self.rejecting_brokers(&brokers));
            }
            self.condition.send_replace(condition);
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

    /// The names of the masters that reject the search, in the clusters that may be in use.
    fn rejecting_brokers(&self, brokers: &BTreeMap<String, BrokerState>) -> Vec<String> {
        let mut masters = self.brokers.cluster.masters();
        masters
            .retain(|_, address| brokers.get(address).is_some_and(|it| it.paused_until.is_some()));
        if !masters.is_empty() {
            let health = self.brokers.health(None);
            let used = UsedClusters::of(&health);
            masters
                .retain(|name, _| health.get(name).is_some_and(|it| used.may_include(&it.cluster)));
        }
        masters.into_keys().collect()
    }

    async fn visit(&self, address: &str, broker: &mut BrokerState, recent: &BTreeSet<Bytes>) {
        if broker.paused_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        let was_rejected = broker.paused_until.take().is_some();
        let Err(err) = self.update_groups(address, broker, recent).await else { return };
        *broker = BrokerState::default();
        if let GroupError::Rejected(_) = err {
            let has_account = self.timers.settings.account.is_some();
            let pause = if has_account { PAUSE_WITH_ACCOUNT } else { PAUSE_WITHOUT_ACCOUNT };
            broker.paused_until = Some(Instant::now() + pause);
            if !was_rejected {
                tracing::warn!(%err, address, "cannot look for other proxies; check --access-key");
            }
        }
    }

    /// Finds the other proxies, and joins the discovery groups that they need to see.
    async fn update_groups(
        &self,
        address: &str,
        broker: &mut BrokerState,
        recent: &BTreeSet<Bytes>,
    ) -> Result<(), GroupError> {
        let connect = |groups| GroupMember::connect(&self.brokers.pool, address, &self.id, groups);
        let mut groups = BTreeSet::from([DiscoveryGroup::All]);
        let mut member = match broker.member.take() {
            Some(member) if member.client.is_open() => member,
            _ => connect(groups.clone()).await?,
        };
        let all = members(&member.client, DiscoveryGroup::All).await?;
        broker.non_peers = all.iter().filter(|it| !self.is_in_group(it)).cloned().collect();
        let is_watching = !broker.non_peers.is_empty();
        if is_watching {
            groups.insert(DiscoveryGroup::TopicWatchers);
        }
        // A peer of this proxy may not count this proxy as its own peer.
        if is_watching || (all.len() > 1 && self.has_other_watcher(&member.client).await?) {
            let pending = self.timers.store.due_histogram(|it| it.topic_names());
            let pending = pending.unwrap_or_default();
            groups.extend(pending.iter().chain(recent).map(|it| DiscoveryGroup::of_topic(it)));
        }
        if member.should_be_replaced(&groups) {
            // The earlier connection closes afterwards, so that no group lacks this proxy.
            member = connect(groups).await?;
        } else {
            member.join(&self.id, groups).await?;
        }
        broker.member = Some(member);
        Ok(())
    }

    async fn has_other_watcher(&self, client: &Client) -> Result<bool, GroupError> {
        let watchers = members(client, DiscoveryGroup::TopicWatchers).await?;
        Ok(watchers.iter().any(|it| it.store != self.id.store))
    }

    /// A name covers a proxy's new data directory, and the connections of its dead machine.
    fn is_in_group(&self, proxy: &ProxyId) -> bool {
        let has_own_name = !proxy.name.is_empty() && proxy.name == self.id.name;
        has_own_name
            || self.peers.is_store_in_group(&format!("{:x}", proxy.store))
            || self.overrides.snapshot().is_member(&proxy.name)
    }

    /// Checks the topics that have waited longest.
    async fn check_topics(
        &self,
        brokers: &BTreeMap<String, BrokerState>,
        recent: &BTreeSet<Bytes>,
        checks: &mut BTreeMap<Bytes, TopicCheck>,
    ) {
        let mut non_peers = BTreeSet::new();
        let mut clients = Vec::new();
        for broker in brokers.values() {
            if let Some(member) = &broker.member
                && !broker.non_peers.is_subset(&non_peers)
            {
                non_peers.extend(broker.non_peers.iter().cloned());
                clients.push(&member.client);
            }
        }
        let mut topics = Vec::from_iter(recent);
        topics.sort_by_key(|topic| checks.get(*topic).map(|it| it.at));
        for topic in topics.into_iter().take(TOPICS_PER_POLL) {
            let mut shared_with = BTreeSet::new();
            for client in &clients {
                let Ok(users) = members(client, DiscoveryGroup::of_topic(topic)).await else {
                    return;
                };
                shared_with.extend(users.intersection(&non_peers).take(MAX_NAMED).cloned());
            }
            let now = Instant::now();
            let first = TopicCheck { at: now, shared_with: BTreeMap::new() };
            checks.entry(topic.clone()).or_insert(first).record(shared_with, now);
        }
    }
}

fn shared_topic(checks: &BTreeMap<Bytes, TopicCheck>) -> Option<Condition> {
    let mut by_proxy = BTreeMap::<_, Vec<_>>::new();
    for (topic, check) in checks {
        for proxy in check.shared_with.keys() {
            by_proxy.entry(proxy).or_default().push(topic);
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_that_is_missing_during_a_restart_is_still_reported() {
        let start = Instant::now();
        let other = ProxyId { store: 1, address: "b:9877".to_owned(), name: String::new() };
        let mut check = TopicCheck { at: start, shared_with: BTreeMap::new() };
        check.record(BTreeSet::from([other]), start);
        check.record(BTreeSet::new(), start + MAX_ABSENCE - INTERVAL);
        assert_eq!(check.shared_with.len(), 1);
        check.record(BTreeSet::new(), start + MAX_ABSENCE);
        assert!(check.shared_with.is_empty());
    }
}
