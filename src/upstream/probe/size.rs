//! Asks a broker whether it stores a message of a given size.
//!
//! Some brokers report a `maxMessageSize` that was changed at run time, but keep the old one, and
//! no request returns that. So once such a broker's configuration has changed, each message that
//! is larger than all earlier ones is preceded by a probe of its size. The probe is marked as a
//! rolled back transaction: the broker writes it to the commit log, but to no queue or index.

use bytes::Bytes;
use tokio::time::timeout;

use crate::acl::{Grant, is_denial};
use crate::remoting::code::request::SEND_MESSAGE_V2;
use crate::remoting::code::response::{
    SERVICE_NOT_AVAILABLE, SYSTEM_BUSY, SYSTEM_ERROR, is_stored,
};
use crate::remoting::command::Command;
use crate::remoting::send::{ROLLED_BACK, is_too_large};
use crate::upstream::broker_metadata::{BrokerMetadata, StoredProbe};
use crate::upstream::capabilities::Capability;
use crate::upstream::settings::broker_config::{BrokerAclMode, BrokerConfig};
use crate::util::slowdown::RequestTimeout;

/// Clients time out after 3 s.
const PROBE_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_500);
/// No broker has a limit this low.
const MIN_PROBED_BYTES: usize = 1_024;
/// Leaves room for the properties that the broker adds.
const MAX_PADDING_BYTES: usize = 32_000;

/// The sizes of a message's parts, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProbedSize {
    pub(crate) body: usize,
    pub(crate) properties: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SizeVerdict {
    Fits,
    TooLarge,
    /// The broker is unreachable, silent or busy.
    NoResponse,
    /// The message is small, or the broker is unknown or would reject the probe for another reason.
    NotProbed,
}

impl BrokerMetadata {
    pub(crate) async fn probe_size(
        &self,
        topic: &Bytes,
        size: ProbedSize,
        config: &BrokerConfig,
        grant: Option<Grant>,
    ) -> SizeVerdict {
        let total = topic.len() + size.properties + size.body;
        let is_denied = grant.is_none() && matches!(config.acl, BrokerAclMode::Enforced(_));
        if total < MIN_PROBED_BYTES || is_denied || !config.kind.has(Capability::HidesRolledBack) {
            return SizeVerdict::NotProbed;
        }
        let is_known_to_fit = || {
            let it = self.largest_probe.lock();
            it.data_version == config.data_version && size.body <= it.body && total <= it.total
        };
        if is_known_to_fit() {
            return SizeVerdict::Fits;
        }
        let probe = async {
            let _turn = self.size_probe_turn.acquire().await.ok()?;
            if is_known_to_fit() {
                return Some(SizeVerdict::Fits);
            }
            // Not the pooled connection, because a broker closes it on a frame that is too large.
            let client = self.pool.own(&self.cluster.master(&self.name)?).await.ok()?;
            let request = client.sign(probe_request(topic, size), grant);
            let response = client.call(request, PROBE_TIMEOUT.get()).await.ok()?;
            let verdict = classify(response.header.code, &response.remark());
            if verdict == SizeVerdict::Fits {
                self.record_stored_probe(config, size.body, total);
            }
            Some(verdict)
        };
        let verdict = Box::pin(timeout(PROBE_TIMEOUT.get(), probe)).await;
        verdict.ok().flatten().unwrap_or(SizeVerdict::NoResponse)
    }

    /// A broker limits either the body or the total, so the maximum of each is valid.
    fn record_stored_probe(&self, config: &BrokerConfig, body: usize, total: usize) {
        let mut largest = self.largest_probe.lock();
        if largest.data_version != config.data_version {
            *largest = StoredProbe { data_version: config.data_version.clone(), body, total };
        }
        largest.body = largest.body.max(body);
        largest.total = largest.total.max(total);
    }
}

fn probe_request(topic: &Bytes, size: ProbedSize) -> Command {
    let padding = "x".repeat(size.properties.min(MAX_PADDING_BYTES));
    // The property names take about as much room as the properties that a delivery adds.
    let properties = format!("WAIT\u{1}false\u{2}RTP_SIZE_PROBE\u{1}{padding}\u{2}");
    rolled_back_send(&String::from_utf8_lossy(topic), &properties, size.body)
}

/// A send that creates no topic, and that no consumer sees; see [`Capability::HidesRolledBack`].
pub(crate) fn rolled_back_send(topic: &str, properties: &str, body_bytes: usize) -> Command {
    let fields = [
        ("a", "RTP_SIZE_PROBE"),
        ("b", topic),
        ("c", ""),
        ("d", "1"),
        ("e", "0"),
        ("f", ROLLED_BACK),
        ("g", "0"),
        ("h", "0"),
        ("i", properties),
        ("k", "false"),
        ("l", "1"),
        ("m", "false"),
    ];
    Command::request(SEND_MESSAGE_V2, &fields, vec![0; body_bytes].into())
}

fn classify(code: i32, remark: &str) -> SizeVerdict {
    match code {
        _ if is_stored(code) => SizeVerdict::Fits,
        _ if is_too_large(code, remark) => SizeVerdict::TooLarge,
        SYSTEM_BUSY | SERVICE_NOT_AVAILABLE => SizeVerdict::NoResponse,
        // Older brokers report most transient errors with this code.
        SYSTEM_ERROR if !is_denial(code, remark) => SizeVerdict::NoResponse,
        _ => SizeVerdict::NotProbed,
    }
}
