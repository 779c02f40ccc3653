//! Asks a master whether it accepts writes, if no recent delivery or journal entry has shown that.
//!
//! It reads the broker's disk usage first. Only a broker that is nearly full, or has refused a
//! write, gets a probe, which no consumer sees.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::timeout;

use super::size::rolled_back_send;
use super::write_status::{Check, disk_usage};
use crate::acl::Grant;
use crate::remoting::code::request::GET_BROKER_RUNTIME_INFO;
use crate::remoting::command::Command;
use crate::remoting::send::{Send, SendField};
use crate::task::spawn_boxed;
use crate::upstream::UpstreamError;
use crate::upstream::broker_metadata::BrokerMetadata;
use crate::upstream::capabilities::Capability;
use crate::upstream::settings::broker_config::{BrokerAclMode, BrokerConfig, unsigned_request};
use crate::util::slowdown::RequestTimeout;

/// A broker starts to refuse writes at 90%, and may go on until it is below this.
const NEARLY_FULL: f64 = 0.85;
/// Kept short because messages wait for the check.
const CHECK_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(300);

impl BrokerMetadata {
    /// The broker's remark, if it would respond to this send with code 14. The topic must exist.
    pub(crate) async fn write_refusal(
        self: &Arc<Self>,
        send: &Command,
        config: &BrokerConfig,
        grant: Option<Grant>,
    ) -> Option<String> {
        let is_denied = grant.is_none() && matches!(config.acl, BrokerAclMode::Enforced(_));
        if is_denied || !config.kind.has(Capability::HidesRolledBack) {
            return self.writes.refusal();
        }
        let next = self.writes.next_check();
        if next == Check::NotNeeded {
            return None;
        }
        let send = Send::of(&send.header)?;
        let start = || Arc::clone(self).check_writes(probe_request(&send), grant).boxed();
        let check = self.writes.check.join_or_start((), start);
        if next == Check::InBackground {
            spawn_boxed(check);
            return None;
        }
        check.await;
        self.writes.refusal()
    }

    async fn check_writes(self: Arc<Self>, probe: Command, grant: Option<Grant>) {
        // A broker that is down or silent refuses nothing.
        drop(timeout(CHECK_TIMEOUT.get(), self.probe_if_in_doubt(probe, grant)).await);
        self.writes.record_check();
    }

    async fn probe_if_in_doubt(
        &self,
        probe: Command,
        grant: Option<Grant>,
    ) -> Result<(), UpstreamError> {
        let Some(address) = self.cluster.master(&self.name) else { return Ok(()) };
        let client = self.pool.client(&address).await?;
        if self.writes.refusal().is_none() {
            let request = unsigned_request(GET_BROKER_RUNTIME_INFO);
            let request = client.sign(request, Some(Grant::for_broker_config()));
            let info = client.call(request, CHECK_TIMEOUT.get()).await?;
            if disk_usage(&info.body).is_none_or(|used| used < NEARLY_FULL) {
                return Ok(());
            }
        }
        self.writes.record(&client.call(client.sign(probe, grant), CHECK_TIMEOUT.get()).await?);
        Ok(())
    }
}

/// A probe for the topic and the queue of `send`.
fn probe_request(send: &Send<'_>) -> Command {
    let mut probe = rolled_back_send(&String::from_utf8_lossy(send.topic()), "WAIT\u{1}false", 1);
    probe.header.set_field(SendField::QueueId, Bytes::from(send.queue_id().to_string()));
    probe
}
