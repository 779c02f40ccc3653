//! The proxy's own connections to brokers and name servers. They never join a user's group.

pub(crate) mod address_server;
pub(crate) mod broker_clock;
pub(crate) mod broker_list;
pub(crate) mod broker_metadata;
pub(crate) mod capabilities;
pub mod client;
pub mod cluster;
pub mod connect_options;
pub(crate) mod consumer_queries;
pub(crate) mod discovery_groups;
pub(crate) mod failed_send;
pub mod identity;
pub mod nameservers;
pub mod opaque;
pub mod order;
pub mod pool;
pub(crate) mod probe;
pub(crate) mod settings;

use std::time::Duration;

/// The reason a request got no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum UpstreamError {
    /// The connection could not be established.
    #[error("cannot connect to {address}: {why}")]
    Connect {
        /// The server's address.
        address: String,
        /// The underlying error message.
        why: String,
    },
    /// The connection closed before the response arrived.
    #[error("connection to {address} closed: {why}")]
    Closed {
        /// The server's address.
        address: String,
        /// The reason: end of stream, a reset, or a decoding error.
        why: String,
    },
    /// The request timed out.
    #[error("no response from {address} within {} ms", after.as_millis())]
    Timeout {
        /// The server's address.
        address: String,
        /// The timeout that expired.
        after: Duration,
    },
}
