//! Decides on which clusters this proxy has journal queues.
//!
//! The name servers may also list other teams' clusters. A cluster is *served* once a proxy of the
//! group has a message for it, or a journal on it. No other cluster gets a request of the journal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::roster::Roster;
use super::unused_journals::is_unlisted_member;
use crate::clock::since_boot;
use crate::journal::broker::connection::topic_of;
use crate::journal::broker::topic_routes::{brokers_with_topic, served_brokers};

/// For a journal whose proxy cannot report a new queue. Well below the takeover timeout, so a
/// standby knows the queue before its owner could be replaced.
const SILENT_SEARCH_INTERVAL: Duration = Duration::from_secs(2);
/// For the other journals. It covers a name server that lacked a broker in an earlier search.
const SEARCH_INTERVAL: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Roster {
    /// The masters of the served clusters. A cluster that is alone on its name servers is served.
    pub(crate) fn served_masters(&self) -> BTreeSet<String> {
        let cluster = &self.context.parts.cluster;
        let masters = cluster.master_clusters();
        if !cluster.has_several_clusters() {
            return masters.into_keys().collect();
        }
        let (queues, overrides) = (self.queues.all(), self.context.parts.overrides.snapshot());
        let listed = overrides.listed_queues().map(|it| it.broker);
        served_brokers(&masters, queues.iter().map(|it| it.broker.as_str()).chain(listed))
    }

    /// Whether this new directory does not know yet which clusters have its journal.
    pub(crate) fn awaits_search(&self) -> bool {
        !self.context.host.has_been_ready
            && !self.queues.has_searched.load(Ordering::Acquire)
            && self.context.parts.cluster.has_several_clusters()
    }

    /// Whether this proxy is known to have no queue. Its first delayed message creates one.
    pub(crate) fn awaits_first_message(&self) -> bool {
        let cluster = &self.context.parts.cluster;
        cluster.has_several_clusters()
            && !self.awaits_search()
            && !self.queues.any_in_journal(&self.context.settings.name, |_| true)
            && !cluster.masters().is_empty()
    }

    /// Opens the queues that exist, but that neither the directory nor the roster knows. Never
    /// returns.
    pub(crate) async fn search_clusters(self) {
        let cluster = &self.context.parts.cluster;
        let mut masters = BTreeMap::new();
        let mut searched_at = BTreeMap::new();
        loop {
            let latest = cluster.masters();
            if latest != masters {
                // A broker that has just registered may have any journal.
                searched_at.clear();
                masters = latest;
            }
            if cluster.has_several_clusters() && !masters.is_empty() {
                self.search_due_names(&mut searched_at).await;
            }
            let is_first = self.awaits_search() || masters.is_empty();
            sleep(if is_first { FIRST_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    /// `searched_at` has the start of each journal's last successful search.
    async fn search_due_names(&self, searched_at: &mut BTreeMap<String, Duration>) {
        let now = since_boot();
        let mut names = self.searched_names();
        searched_at.retain(|name, at| names.contains(name) && now < *at + self.interval_of(name));
        names.retain(|name| !searched_at.contains_key(name));
        let results = join_all(names.iter().map(|name| self.open_existing(name))).await;
        if !results.contains(&false) {
            searched_at.extend(names.into_iter().map(|name| (name, now)));
            self.queues.has_searched.store(true, Ordering::Release);
        }
    }

    /// A peer that responds reports its new queues in the roster.
    fn interval_of(&self, journal: &str) -> Duration {
        let is_reported = journal == self.context.settings.name
            || self.context.parts.peers.has_responsive_peer_named(journal);
        if is_reported { SEARCH_INTERVAL } else { SILENT_SEARCH_INTERVAL }
    }

    fn searched_names(&self) -> BTreeSet<String> {
        let (settings, parts) = (&self.context.settings, &self.context.parts);
        let mut names = BTreeSet::new();
        if self.served_masters().len() < parts.cluster.masters().len() {
            names.extend(settings.configured_names().chain([&settings.name]).cloned());
        }
        if settings.stands_by_for_all() {
            // Such a proxy can fail before the listing of its first queue has reached a peer.
            let overrides = parts.overrides.snapshot();
            let is_unlisted = |name: &&String| is_unlisted_member(&overrides, name);
            names.extend(overrides.proxies.keys().filter(is_unlisted).cloned());
        }
        names
    }

    /// Returns false if no name server responds.
    async fn open_existing(&self, journal: &str) -> bool {
        let parts = &self.context.parts;
        let Some(brokers) = brokers_with_topic(&parts.nameservers, &topic_of(journal)).await else {
            return false;
        };
        // Also without a master, because a change must not be confirmed until its queue is read.
        for broker in &brokers {
            self.queues.get(journal, broker);
        }
        true
    }
}
