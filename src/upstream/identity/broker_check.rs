//! Decides whether the server on a new connection is one of our brokers.
//!
//! An address may go to another process at any time, and default installations have the same
//! names. So a broker counts as ours if it is the process that was there before, or if our name
//! servers list its address now.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{sleep, timeout};

use super::fingerprint::Fingerprint;
use super::known_brokers::KnownBroker;
use super::registration;
use crate::upstream::UpstreamError;
use crate::upstream::capabilities::BrokerKind;
use crate::upstream::client::Client;
use crate::upstream::cluster::Cluster;
use crate::upstream::nameservers::NameServers;
use crate::upstream::pool::{Purpose, ServerCheck};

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
        Box::pin(async move {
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
                    // A pooled connection vouches for later ones, so it needs the full check.
                    true = self.is_busy(address, client, &earlier), if purpose != Purpose::Pooled => {
                        return Ok(());
                    }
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
                    && timeout(2 * STEP_TIMEOUT, self.has_registered(address, client)).await
                        != Ok(Some(true))
                {
                    return Err(UpstreamError::Connect { address: address.to_owned(), why });
                }
                // The listing vouches only for a process that is still at the address.
                if earlier.fingerprint.process.is_some() {
                    client.read_broker_config(RESPONSE_TIMEOUT).await?;
                }
            }
            known.record(address, &found);
            if purpose == Purpose::Pooled {
                known.set_connection(address, client);
            }
            Ok(())
        })
    }
}

impl BrokerCheck {
    /// Whether our broker is at `address`, but its admin threads are occupied. If the pooled
    /// connection has closed, another process may have the address, and must identify itself.
    async fn is_busy(&self, address: &str, new: &Client, earlier: &KnownBroker) -> bool {
        sleep(BUSY_TIMEOUT).await;
        let known = self.cluster.known_brokers();
        let (client, limit) = match &earlier.connection {
            Some(pooled) if pooled.remote() == new.remote() => (pooled, BUSY_TIMEOUT),
            // Only the listing vouches for it, so it gets more time.
            None if !known.is_unlisted(address) && known.recent_rejection(address).is_none() => {
                (new, 2 * STEP_TIMEOUT)
            }
            _ => return false,
        };
        client.ping(RESPONSE_TIMEOUT).await
            && matches!(client.read_broker_config(limit).await, Err(UpstreamError::Timeout { .. }))
    }

    /// Whether this broker has registered `address`, however it spells our name servers.
    async fn has_registered(&self, address: &str, client: &Client) -> Option<bool> {
        let known = self.cluster.known_brokers();
        let broker =
            self.cluster.broker_at(address).filter(|_| !known.get(address).is_disproved)?;
        let response =
            self.nameservers.request(registration::query(&broker, address)).await.ok()?;
        let is_same = registration::is_of_broker(&response, client).await;
        // Each query renews the listing at a 5.x name server, and a stale one must expire.
        if is_same != Some(true) && !BrokerKind::of_version(response.header.version).predates_5x() {
            known.set_disproved(address);
        }
        is_same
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
    let config = client.read_broker_config(STEP_TIMEOUT).await;
    config.is_ok_and(|config| config.is_none_or(|it| it.fingerprint == *found))
}
