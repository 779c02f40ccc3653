//! Decides whether the name server at a known address still belongs to our cluster.
//!
//! The cluster binding trusts such an address, so that all brokers can move at once. A name server
//! is therefore rejected if it lists only other brokers while one of ours is still running.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::watch;
use tokio::time::timeout;

use super::cluster_binding::ClusterBinding;
use super::known_brokers::{KnownBroker, KnownBrokers};
use crate::upstream::UpstreamError;
use crate::upstream::broker_list::list_brokers;
use crate::upstream::client::Client;
use crate::upstream::connect_options::ConnectOptions;
use crate::util::single_flight::SingleFlight;
use crate::util::slowdown::RequestTimeout;

/// How long a broker may take to show that it is still running.
const BROKER_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(500);

#[derive(Debug)]
pub(in crate::upstream) struct NameServerCheck {
    known: Arc<KnownBrokers>,
    binding: watch::Receiver<ClusterBinding>,
    broker_options: ConnectOptions,
    /// By connection.
    running: SingleFlight<usize, Result<(), UpstreamError>>,
}

impl NameServerCheck {
    pub(in crate::upstream) fn new(
        known: Arc<KnownBrokers>,
        binding: watch::Receiver<ClusterBinding>,
        broker_options: ConnectOptions,
    ) -> Arc<Self> {
        Arc::new(Self { known, binding, broker_options, running: SingleFlight::default() })
    }

    /// Sends a request only until the connection has been identified. Concurrent callers share it.
    pub(in crate::upstream) async fn verify(
        self: &Arc<Self>,
        address: &str,
        client: &Client,
        time_limit: Duration,
    ) -> Result<(), UpstreamError> {
        if client.is_identified() {
            return Ok(());
        }
        let mut has_started = false;
        let check = self.running.join_or_start(client.id(), || {
            has_started = true;
            let (this, address, client) = (Arc::clone(self), address.to_owned(), client.clone());
            async move { this.identify(&address, &client, time_limit).await }.boxed()
        });
        if has_started {
            // It has this caller's time limit, after which it closes a silent connection.
            return check.await;
        }
        match timeout(time_limit, check).await {
            Ok(result) => result,
            Err(_) => {
                Err(UpstreamError::Timeout { address: address.to_owned(), after: time_limit })
            }
        }
    }

    async fn identify(
        &self,
        address: &str,
        client: &Client,
        time_limit: Duration,
    ) -> Result<(), UpstreamError> {
        let known = self.known.all();
        if self.binding.borrow().has_address(address) && !known.is_empty() {
            let listed = list_brokers(client, time_limit).await?;
            if listed.is_empty() {
                // It has just started, so it is checked again before the next request.
                return Ok(());
            }
            let is_ours = listed.values().any(|it| self.binding.borrow().has_address(it));
            if !is_ours && let Some(broker) = self.first_running(known).await {
                client.retire();
                let why = format!(
                    "it is the name server of another cluster: it does not list the running \
                     broker {broker}; to move to that cluster, start once with --adopt-store"
                );
                return Err(UpstreamError::Connect { address: address.to_owned(), why });
            }
        }
        client.set_identified();
        Ok(())
    }

    async fn first_running(
        &self,
        known: impl IntoIterator<Item = (String, KnownBroker)>,
    ) -> Option<String> {
        let check = async |(address, broker): (String, KnownBroker)| {
            let is_running =
                timeout(BROKER_TIMEOUT.get(), self.is_running(&address, &broker)).await;
            match is_running {
                Ok(Ok(true)) => Some(address),
                _ => None,
            }
        };
        let checks: FuturesUnordered<_> = known.into_iter().map(check).collect();
        checks.filter_map(std::future::ready).next().await
    }

    async fn is_running(&self, address: &str, known: &KnownBroker) -> Result<bool, UpstreamError> {
        let limit = BROKER_TIMEOUT.get();
        if let Some(client) = known.connection.as_ref().filter(|it| it.is_open()) {
            return client.read_broker_config(limit).await.map(|_| true);
        }
        let client = Client::connect(address, limit, &self.broker_options).await?;
        Ok(client.broker_config(limit).await?.fingerprint.is_same_process(&known.fingerprint))
    }
}
