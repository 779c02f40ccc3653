//! Decides whether the server on a new connection is one of our brokers.
//!
//! An address may go to another process at any time, and default installations have the same
//! names. So a broker counts as ours if it is the process that was there before, or if our name
//! servers list its address now.

use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{sleep, timeout};

use super::UpstreamError;
use super::client::Client;
use super::cluster::Cluster;
use super::fingerprint::Fingerprint;
use super::known_brokers::KnownBroker;
use super::nameservers::NameServers;
use super::pool::{Purpose, ServerCheck};
use super::registration::is_registered;

/// The limit for each step that the check can do without. Clients time out after 3 s.
const STEP_TIMEOUT: Duration = Duration::from_millis(700);
/// A broker with a free admin thread responds well within this time.
const BUSY_TIMEOUT: Duration = Duration::from_millis(150);
/// How long a broker that has identified itself before may take to do so again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct BrokerCheck {
    pub(crate) cluster: Cluster,
    pub(crate) nameservers: NameServers,
}

impl ServerCheck for BrokerCheck {
    fn verify<'a>(
        &'a self,
        address: &'a str,
        client: &'a Client,
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<(), UpstreamError>> {
        async move {
            self.check(address, client).await?;
            if purpose == Purpose::Pooled {
                self.cluster.known_brokers().set_connection(address, client);
            }
            Ok(())
        }
        .boxed()
    }
}

impl BrokerCheck {
    async fn check(&self, address: &str, client: &Client) -> Result<(), UpstreamError> {
        let known = self.cluster.known_brokers();
        let earlier = known.get(address);
        let config = client.broker_config(RESPONSE_TIMEOUT);
        // Silence must not pass for a broker that has responded before.
        let must_respond = earlier.fingerprint.process.is_some()
            || earlier.connection.as_ref().is_some_and(Client::has_denied_config);
        let config = match must_respond {
            true => tokio::select! {
                biased;
                config = config => Some(config?),
                true = self.is_busy(address, client, &earlier) => return Ok(()),
            },
            false => timeout(STEP_TIMEOUT, config).await.ok().transpose()?,
        };
        let found = config.map(|it| it.fingerprint.clone()).unwrap_or_default();
        if !found.is_same_process(&earlier.fingerprint) {
            if !known.has_poll_failed() {
                drop(timeout(STEP_TIMEOUT, self.cluster.refresh()).await);
            }
            let objection =
                if known.is_unlisted(address) && !self.is_listed_elsewhere(address).await {
                    Some("the name servers list no broker at this address now".to_owned())
                } else {
                    known.objection(address, &found, &self.nameservers.addresses())
                };
            if let Some(why) = objection
                && !is_still_there(&earlier, &found).await
                && !self.has_registered(address, client).await
            {
                return Err(UpstreamError::Connect { address: address.to_owned(), why });
            }
            // The listing vouches only for a process that is still at the address.
            if earlier.fingerprint.process.is_some() {
                client.read_broker_config(RESPONSE_TIMEOUT).await?;
            }
        }
        known.record(address, &found);
        Ok(())
    }

    /// Whether our broker is at `address`, but its admin threads are occupied. If the pooled
    /// connection has closed, another process may have the address, and must identify itself.
    async fn is_busy(&self, address: &str, new: &Client, earlier: &KnownBroker) -> bool {
        sleep(BUSY_TIMEOUT).await;
        let client = match &earlier.connection {
            Some(pooled) if pooled.remote() == new.remote() => pooled,
            None if !self.cluster.known_brokers().is_unlisted(address) => new,
            _ => return false,
        };
        // Only the listing vouches for a new connection, so it gets more time.
        let limit = if earlier.connection.is_some() { BUSY_TIMEOUT } else { STEP_TIMEOUT };
        client.ping(RESPONSE_TIMEOUT).await
            && timeout(limit, client.read_broker_config(RESPONSE_TIMEOUT)).await.is_err()
    }

    async fn has_registered(&self, address: &str, client: &Client) -> bool {
        let may_ask = self.cluster.known_brokers().is_newly_contradicted(address);
        let Some(broker) = self.cluster.broker_at(address).filter(|_| may_ask) else {
            return false;
        };
        let proof = is_registered(&self.nameservers, (broker, address), client, RESPONSE_TIMEOUT);
        timeout(2 * STEP_TIMEOUT, proof).await == Ok(Some(true))
    }

    /// The current name server may have restarted, or be cut off from the broker.
    async fn is_listed_elsewhere(&self, address: &str) -> bool {
        let ask = async |server: String| {
            let brokers = self.nameservers.brokers_at(&server).await;
            brokers.is_some_and(|it| it.values().any(|listed| listed == address))
        };
        let answers: FuturesUnordered<_> =
            self.nameservers.addresses().into_iter().map(ask).collect();
        answers.len() > 1
            && timeout(STEP_TIMEOUT, answers.any(std::future::ready)).await == Ok(true)
    }
}

/// Whether the broker on the pooled connection responds like the one that was `found`. That covers
/// a broker whose configuration is not readable, or has just been changed.
async fn is_still_there(earlier: &KnownBroker, found: &Fingerprint) -> bool {
    let Some(client) = &earlier.connection else { return false };
    let config = timeout(STEP_TIMEOUT, client.read_broker_config(RESPONSE_TIMEOUT)).await;
    matches!(config, Ok(Ok(config)) if config.as_ref().is_none_or(|it| it.fingerprint == *found))
}
