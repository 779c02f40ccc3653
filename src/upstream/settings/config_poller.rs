//! Reads one master's configuration in the background: at startup, on every new connection, and
//! periodically. It is known before the first message needs it, even if the broker is slow by then.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::broker_config::{
    AccountStatus, BrokerAclMode, BrokerConfig, DelayLevels, unsigned_request,
};
use super::config_cache::ConfigState;
use crate::acl::Acl;
use crate::clock::since_boot;
use crate::remoting::code::request::{GET_BROKER_CONFIG, GET_BROKER_RUNTIME_INFO};
use crate::remoting::route::BrokerId;
use crate::task::JoinSetExt;
use crate::upstream::broker_metadata::{BrokerMetadata, BrokerRegistry};
use crate::upstream::client::Client;
use crate::upstream::probe::acl::acl_in_effect;
use crate::util::backoff::Backoff;

const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// While the broker rejects the proxy's account, so that a correction takes effect soon.
const REJECTED_POLL_INTERVAL: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Less than the silence after which a broker is reported as unreachable.
const PING_DELAY: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(300), Duration::from_secs(5));
/// The shortest interval between attempts while client requests are waiting.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Settings shared by the pollers of all brokers.
#[derive(Clone)]
pub(crate) struct PollSettings {
    pub(crate) acl: Acl,
    /// `--delay-levels`, if given, to warn about brokers with different levels.
    pub(crate) own_levels: Option<Arc<[i64]>>,
}

impl BrokerRegistry {
    /// Keeps the configuration of every master up to date. Returns only if a poller panics.
    pub(crate) async fn poll(self: Arc<Self>, settings: PollSettings) -> anyhow::Result<()> {
        let (mut topology, mut without_acl) = (self.cluster.watch(), self.without_acl.subscribe());
        let (mut polled, mut pollers) = (BTreeSet::new(), JoinSet::new());
        pollers.spawn_long_lived(self.levels_in_effect.keep_saved());
        loop {
            let brokers: Vec<_> = topology.borrow_and_update().keys().cloned().collect();
            for master in brokers.into_iter().filter(|it| it.id == 0 && polled.insert(it.clone())) {
                let poller = ConfigPoller {
                    broker: self.get(&master),
                    registry: Arc::clone(&self),
                    last_complete: Mutex::new(self.levels_in_effect.saved_config(&master)),
                    master,
                    settings: settings.clone(),
                };
                pollers.spawn_long_lived(poller.run());
            }
            tokio::select! {
                _ = topology.changed() => {}
                _ = without_acl.changed() => self.save_without_acl().await,
                Some(ended) = pollers.join_next() => ended?,
            }
        }
    }
}

struct ConfigPoller {
    master: BrokerId,
    broker: Arc<BrokerMetadata>,
    registry: Arc<BrokerRegistry>,
    settings: PollSettings,
    /// The last configuration that was published in full.
    last_complete: Mutex<BrokerConfig>,
}

impl ConfigPoller {
    async fn run(self) {
        let mut topology = self.broker.cluster.watch();
        loop {
            let address = topology.borrow_and_update().get(&self.master).cloned();
            self.broker.reachability.lock().on_address_change();
            self.broker.config.set_has_master(address.is_some());
            let poll = async {
                match &address {
                    Some(address) => self.poll_address(address).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = poll => {}
                _ = topology.wait_for(|now| now.get(&self.master) != address.as_ref()) => {}
            }
            self.broker.config.invalidate();
        }
    }

    async fn poll_address(&self, address: &str) {
        let mut backoff = RETRY_BACKOFF;
        loop {
            let started = Instant::now();
            let connected = self.broker.pool.client(address).await;
            self.broker.reachability.lock().on_connect(connected.as_ref().err());
            if let Ok(client) = connected {
                self.broker.config.invalidate();
                tokio::select! {
                    () = client.ended() => {}
                    () = self.poll_connection(&client, address) => {}
                }
                if self.broker.config.current().is_some() {
                    backoff.reset();
                }
                self.broker.config.invalidate();
            }
            self.pause(started, backoff.next()).await;
        }
    }

    async fn poll_connection(&self, client: &Client, address: &str) {
        loop {
            let mut backoff = RETRY_BACKOFF;
            // A retry does not cancel earlier attempts: their responses may just be slow.
            let mut attempts = FuturesUnordered::new();
            let mut is_retry = false;
            let account = loop {
                let attempt = self.read_config(client, address, is_retry).inspect(|account| {
                    self.broker.reachability.lock().on_config_read(account.is_some());
                });
                attempts.push(attempt);
                is_retry = true;
                let mut results = attempts.by_ref().filter_map(std::future::ready);
                tokio::select! {
                    Some(account) = results.next() => break account,
                    () = self.pause(Instant::now() + MIN_INTERVAL * 2, backoff.next()) => {}
                }
            };
            drop(attempts);
            // The other attempts will get no response.
            self.broker.reachability.lock().on_response();
            let is_rejected =
                account == AccountStatus::Rejected || self.last().missing_permission.is_some();
            let interval = if is_rejected { REJECTED_POLL_INTERVAL } else { POLL_INTERVAL };
            let earliest = Instant::now() + MIN_INTERVAL;
            drop(timeout(interval, self.broker.config.reread_needed.notified()).await);
            sleep_until(earliest).await;
        }
    }

    /// Waits for `duration`, or less if a client request needs the configuration.
    async fn pause(&self, since: Instant, duration: Duration) {
        drop(timeout(duration, self.broker.config.refresh_needed.notified()).await);
        sleep_until(since + MIN_INTERVAL).await;
    }

    /// Tells a broker whose admin threads are busy from an unreachable one.
    async fn ping_later(&self, client: &Client) -> std::convert::Infallible {
        sleep(PING_DELAY).await;
        if client.ping(PING_DELAY).await {
            self.broker.reachability.lock().on_response();
        }
        std::future::pending().await
    }

    /// Makes one attempt and publishes partial results. Returns `None` if it is incomplete.
    async fn read_config(
        &self,
        client: &Client,
        address: &str,
        is_retry: bool,
    ) -> Option<AccountStatus> {
        let requested = Instant::now();
        let publish = |config| self.publish(config, address, requested);
        let fetch = |request| async move {
            self.broker.reachability.lock().on_request(since_boot());
            let response = tokio::select! {
                biased;
                response = client.call(request, RESPONSE_TIMEOUT) => response.ok()?,
                never = self.ping_later(client) => match never {},
            };
            self.broker.reachability.lock().on_response();
            BrokerConfig::from_response(&response)
        };
        let is_current = || self.broker.config.current().is_some();
        // Any unsigned request shows whether the broker demands signatures. It does not reveal a
        // whitelist, so sessions do not rely on it.
        let fallback = async {
            if is_retry
                && !self.settings.acl.authenticates_senders()
                && !is_current()
                && let Some(config) = fetch(unsigned_request(GET_BROKER_RUNTIME_INFO)).await
                && !is_current()
            {
                let BrokerConfig { acl, kind, .. } = config;
                let levels = DelayLevels::NotReadYet;
                publish(BrokerConfig { acl, kind, levels, store: None, ..self.last() });
            }
        };
        let mut config = tokio::select! {
            Some(config) = fetch(unsigned_request(GET_BROKER_CONFIG)) => config,
            Some(config) = async { fallback.await; None } => config,
            else => return None,
        };
        // A broker reports ACL that was enabled at run time, but applies it only after a restart.
        if config.acl != BrokerAclMode::Disabled
            && config.data_version.is_some()
            && acl_in_effect(client).await?.acl == BrokerAclMode::Disabled
        {
            config.acl = BrokerAclMode::Disabled;
            config.has_acl_v2 = false;
        }
        let (BrokerAclMode::Enforced(_), Some(account)) = (&config.acl, &self.settings.acl.account)
        else {
            publish(config);
            return Some(AccountStatus::NotNeeded);
        };
        if self.last().account == AccountStatus::NotNeeded {
            publish(BrokerConfig {
                account: AccountStatus::Unknown,
                levels: DelayLevels::NotReadYet,
                ..config.clone()
            });
        }
        let signed = fetch(account.request(GET_BROKER_CONFIG)).await?;
        let account = match signed.denial() {
            Some(_) if signed.missing_permission.is_none() => AccountStatus::Rejected,
            _ => AccountStatus::Accepted,
        };
        let has_acl_v2 = config.has_acl_v2 || signed.has_acl_v2;
        publish(BrokerConfig { acl: config.acl, has_acl_v2, account, ..signed });
        Some(account)
    }

    fn last(&self) -> BrokerConfig {
        self.broker.config.peek().value().map(|last| BrokerConfig::clone(last)).unwrap_or_default()
    }

    fn publish(&self, mut config: BrokerConfig, address: &str, requested: Instant) {
        if config.levels != DelayLevels::NotReadYet {
            let mut earlier = self.last_complete.lock();
            let is_same_connection = matches!(self.broker.config.peek(),
                ConfigState::Current(last) if last.levels != DelayLevels::NotReadYet);
            // A restart resets the data version.
            let is_same_version =
                config.data_version.is_some() && config.data_version == earlier.data_version;
            if is_same_connection || is_same_version {
                config.keep_values_in_effect(&earlier);
            }
            self.registry.levels_in_effect.record(&self.master, &config);
            self.broker.cluster.known_brokers().record(address, &config.fingerprint);
            *earlier = config.clone();
        }
        let own_levels = self.settings.own_levels.as_deref();
        config.report_changes(&self.last(), own_levels, address, self.broker.pool.metrics());
        let key = (self.master.cluster.clone(), self.master.name.clone());
        self.registry.without_acl.send_if_modified(|brokers| match config.acl {
            BrokerAclMode::Disabled => brokers.insert(key),
            _ => brokers.remove(&key),
        });
        self.broker.config.set(config, requested);
    }
}
