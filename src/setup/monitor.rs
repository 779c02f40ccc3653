//! Repeats the checks in a running proxy, and publishes what they find as conditions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::advertise::AdvertiseCheck;
use super::brokers::{check_broker_flags, check_clock, masters_in_use};
use super::findings::{Finding, REQUEST_TIMEOUT};
use super::peers::PeerCheck;
use crate::acl::Grant;
use crate::admin::tokens::Tokens;
use crate::api::status::Condition;
use crate::clock::since_boot;
use crate::config::Settings;
use crate::namesrv::endpoints::Endpoints;
use crate::peers::{PeerVerifier, TokenSource};
use crate::remoting::code::request::GET_BROKER_RUNTIME_INFO;
use crate::remoting::command::Command;
use crate::upstream::broker_clock::Clocks;
use crate::upstream::broker_metadata::{BrokerRegistry, MasterHealth, UsedClusters};

const INTERVAL: Duration = Duration::from_secs(5);
/// A broker needs several milliseconds to collect its runtime information.
const CLOCK_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct SetupMonitor {
    pub(crate) settings: Settings,
    /// The port that clients use as their name server.
    pub(crate) listen_port: u16,
    pub(crate) endpoints: Endpoints,
    pub(crate) brokers: Arc<BrokerRegistry>,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) tokens: Option<Arc<Tokens>>,
    pub(crate) own_token: TokenSource,
    pub(crate) verifier: Arc<PeerVerifier>,
    pub(crate) shared_topic: watch::Receiver<Option<Condition>>,
    pub(crate) conditions: watch::Sender<Vec<Condition>>,
}

impl SetupMonitor {
    /// Never returns.
    pub(crate) async fn run(self) {
        // Includes the brokers that are down now, so that their flags are not reported as unused.
        let mut seen_brokers = BTreeSet::new();
        let mut clocks = Vec::new();
        let mut check = AdvertiseCheck::default();
        let mut next_clock_check = Instant::now() + INTERVAL;
        loop {
            if Instant::now() >= next_clock_check {
                clocks = self.check_clocks().await;
                next_clock_check = Instant::now() + CLOCK_INTERVAL;
            }
            seen_brokers.extend(self.brokers.cluster.watch().borrow().keys().cloned());
            let mut findings = check_broker_flags(&self.settings, &seen_brokers);
            let (advertise, peers) =
                tokio::join!(self.check_advertise(&mut check), self.check_peers());
            findings.extend(advertise);
            findings.extend(peers);
            let conditions = findings.iter().chain(&clocks).filter_map(Finding::condition);
            let mut conditions = Vec::from_iter(conditions);
            conditions.extend(self.endpoints.condition());
            conditions.extend(self.shared_topic.borrow().clone());
            self.publish(conditions);
            sleep(INTERVAL).await;
        }
    }

    fn publish(&self, conditions: Vec<Condition>) {
        let earlier = self.conditions.send_replace(conditions.clone());
        for condition in conditions.iter().filter(|it| !earlier.contains(it)) {
            tracing::warn!("{}", condition.sentence());
        }
    }

    /// Covers the masters without clients. The port of one that is down is closed.
    async fn check_advertise(&self, check: &mut AdvertiseCheck) -> Option<Finding> {
        let health = self.brokers.health(None);
        let used = UsedClusters::of(&health);
        let is_unproven = |master: &MasterHealth| {
            !master.has_clients
                && master.reachability.problem(since_boot()).is_none()
                && used.may_include(&master.cluster)
        };
        let mut ports = Vec::from_iter(self.endpoints.ports());
        ports.retain(|(it, _)| it.id == 0 && health.get(&it.name).is_some_and(is_unproven));
        check.has_clients = used.are_known();
        if check.has_clients && ports.is_empty() {
            return None;
        }
        Some(check.run(&self.settings, self.listen_port, &ports).await)
    }

    async fn check_peers(&self) -> Vec<Finding> {
        let check = PeerCheck {
            settings: &self.settings,
            tokens: self.tokens.as_deref(),
            own_token: (self.own_token)(),
            verifier: &self.verifier,
            // `Peers` finds a load balancer itself.
            samples: 0,
        };
        check.run().await
    }

    /// Asks only the masters whose current configuration the proxy has been able to read.
    async fn check_clocks(&self) -> Vec<Finding> {
        if self.settings.trusts_clock {
            return Vec::new();
        }
        let mut masters = masters_in_use(&self.brokers);
        masters.retain(|name, _| {
            self.brokers.current_config(name).is_some_and(|config| config.name.is_some())
        });
        // These have a condition of their own.
        for broker in self.clocks.brokers_behind() {
            masters.remove(&broker.name);
        }
        let checks = masters.iter().map(|(name, address)| self.check_clock(name, address));
        join_all(checks).await.into_iter().flatten().collect()
    }

    async fn check_clock(&self, name: &str, address: &str) -> Option<Finding> {
        let client = self.brokers.pool.client(address).await.ok()?;
        let request = Command::request(GET_BROKER_RUNTIME_INFO, &[], Bytes::new());
        let request = client.sign(request, Some(Grant::for_broker_config()));
        let response = client.call(request, REQUEST_TIMEOUT).await.ok()?;
        Some(check_clock(&format!("broker {name}"), &response.body, self.clocks.own.wall_ms()))
    }
}
