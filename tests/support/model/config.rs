//! The settings that a model has from its start.

use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::child_guard::now_ms;

/// The default number of queues per topic.
pub const QUEUES: i32 = 2;

/// The broker's release, with its number in headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Release {
    #[default]
    V4 = 407,
    V5 = 479,
}

#[derive(Clone)]
pub struct Config {
    pub release: Release,
    /// Whether the broker checks requests against the [`accounts`](crate::accounts).
    pub has_acl: bool,
    pub cluster: &'static str,
    /// Queues per topic.
    pub queues: i32,
    pub broker_ip: Ipv4Addr,
    /// The broker's wall clock, in epoch milliseconds.
    pub clock: Arc<dyn Fn() -> i64 + Send + Sync>,
    /// Whether the broker checks back on open half messages by itself.
    pub checks_back: bool,
    /// Whether queries by key behave as with the RocksDB index of 5.4.0 and later.
    pub has_rocksdb_index: bool,
    /// Whether [`Model::requests`](super::Model::requests) is available. Long runs would fill
    /// the memory.
    pub keeps_requests: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            release: Release::default(),
            has_acl: false,
            cluster: "model",
            queues: QUEUES,
            broker_ip: Ipv4Addr::LOCALHOST,
            clock: Arc::new(now_ms),
            checks_back: true,
            has_rocksdb_index: false,
            keeps_requests: false,
        }
    }
}
