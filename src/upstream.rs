//! Connections to the real brokers and name servers, under the proxy's own name: no heartbeats, no
//! user's group, ever.

pub(crate) mod broker_config;
pub(crate) mod broker_metadata;
pub mod client;
pub mod cluster;
pub mod cluster_binding;
pub(crate) mod config_cache;
pub(crate) mod config_poller;
pub(crate) mod connect_options;
pub mod nameservers;
pub mod opaque;
pub mod order;
pub mod pool;
pub(crate) mod probe_cache;
mod queue_counts;
pub(crate) mod signature_probe;
pub(crate) mod topic_probe;

// The released path.
pub use self::cluster_binding as bound;

use std::time::Duration;

/// Why a request got no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum UpstreamError {
    /// No connection could be made.
    #[error("cannot connect to {address}: {why}")]
    Connect {
        /// Who was asked.
        address: String,
        /// The system's words.
        why: String,
    },
    /// The connection ended before the answer.
    #[error("connection to {address} closed: {why}")]
    Closed {
        /// Who was asked.
        address: String,
        /// End of stream, a reset, or what could not be read.
        why: String,
    },
    /// No answer in time.
    #[error("no answer from {address} within {} ms", after.as_millis())]
    Timeout {
        /// Who was asked.
        address: String,
        /// How long we waited.
        after: Duration,
    },
}
