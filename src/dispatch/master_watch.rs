//! Binds a delivery attempt to a master, so that the attempt can stop if the master is replaced.

use std::sync::Arc;

use super::send_attempt::{SILENCE_TIMEOUT, SendOutcome};
use crate::upstream::UpstreamError;
use crate::upstream::client::Client;
use crate::upstream::cluster::Cluster;
use crate::upstream::settings::broker_config::BrokerConfig;

/// A broker's master at the time of the lookup.
#[derive(Clone)]
pub(super) struct MasterWatch {
    cluster: Cluster,
    broker: String,
    pub(super) address: String,
}

impl MasterWatch {
    /// The current master; `Err` is the outcome of an attempt while there is none.
    pub(super) fn lookup(cluster: &Cluster, broker: &str) -> Result<Self, SendOutcome> {
        let address = cluster.master(broker).ok_or_else(|| SendOutcome::Unreachable {
            why: "no_master",
            error: format!("broker {broker} has no master"),
        })?;
        Ok(Self { cluster: cluster.clone(), broker: broker.to_owned(), address })
    }

    /// Runs a step that sends no message, and abandons it if the master is replaced.
    pub(super) async fn prepare<T>(
        &self,
        step: impl Future<Output = Result<T, UpstreamError>>,
    ) -> Result<T, SendOutcome> {
        tokio::select! {
            biased;
            done = step => {
                done.map_err(|err| SendOutcome::Unreachable { why: "connect", error: err.to_string() })
            }
            () = self.replaced() => Err(self.replaced_outcome()),
        }
    }

    /// Reads the connected broker's configuration and verifies its name. Another broker may have
    /// taken over the address before the name servers report the change.
    pub(super) async fn identify(&self, client: &Client) -> Result<Arc<BrokerConfig>, SendOutcome> {
        let config = self.prepare(client.broker_config(SILENCE_TIMEOUT)).await?;
        let Some(other) = config.name_other_than(&self.broker) else { return Ok(config) };
        // The name may have been changed at run time, which leaves the connection open.
        let latest = self.prepare(client.read_broker_config(SILENCE_TIMEOUT)).await?;
        if latest.is_some_and(|it| it.name.is_some() && it.name_other_than(&self.broker).is_none())
        {
            return Ok(config);
        }
        let Self { address, broker, .. } = self;
        let error = format!("{address} is now broker {other}, not {broker}");
        Err(SendOutcome::Unreachable { why: "no_master", error })
    }

    /// Runs a send on an unpooled connection, and retires that if the master is replaced. The send
    /// itself is never abandoned: it must report that the broker may have the message.
    pub(super) async fn send<T>(&self, client: &Client, send: impl Future<Output = T>) -> T {
        tokio::pin!(send);
        tokio::select! {
            done = &mut send => return done,
            () = self.replaced() => client.retire(),
        }
        send.await
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.cluster.master(&self.broker).as_ref() != Some(&self.address)
    }

    /// The outcome of an attempt that ended because the master was replaced.
    pub(super) fn replaced_outcome(&self) -> SendOutcome {
        let error = format!("{} is no longer the master of broker {}", self.address, self.broker);
        SendOutcome::Unreachable { why: "no_master", error }
    }

    async fn replaced(&self) {
        self.cluster.master_changed(&self.broker, Some(&self.address)).await;
    }
}
