//! Events that background tasks send to the dispatcher, and fatal dispatch errors.

use bytes::Bytes;

use super::broker_table::BrokerIndex;
use super::failover::Route;
use super::send_attempt::{SendJob, SendOutcome};

/// A fatal error. The process must exit, because it can no longer deliver messages.
#[derive(Debug, thiserror::Error)]
pub enum DispatchError {
    /// A task panicked.
    #[error("dispatch panicked: {0}")]
    Panicked(String),
    /// The store's timer wheel or reader threads have stopped.
    #[error("the store stopped unexpectedly")]
    StoreGone,
}

/// A result from one of the dispatcher's tasks.
#[derive(Debug)]
pub(super) enum DispatchEvent {
    /// A delivery attempt finished.
    AttemptDone { broker: BrokerIndex, job: SendJob, outcome: SendOutcome },
    /// A route lookup finished.
    Route { topic: Bytes, route: Result<Route, String> },
    /// A health probe finished.
    Probed { broker: BrokerIndex, up: bool },
}
