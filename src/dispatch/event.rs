//! What the tasks of dispatch tell the dispatcher, and how dispatch may end.

use bytes::Bytes;

use super::failover::Route;
use super::send_attempt::{Fate, Job};

/// Why dispatch ended before it was told to. The process must not live on: nothing is delivered.
#[derive(Debug, thiserror::Error)]
pub enum DispatchError {
    /// A task panicked.
    #[error("dispatch panicked: {0}")]
    Panicked(String),
    /// The store's wheel or its reader threads have ended.
    #[error("the store has ended")]
    StoreGone,
}

/// What reaches the dispatcher from the tasks it started.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every event is the large one")]
pub(super) enum Event {
    /// A job came back.
    Tried { broker: usize, job: Job, fate: Fate },
    /// What a name server says of a topic.
    Route { topic: Bytes, route: Result<Route, String> },
    /// Whether a broker that failed answers again.
    Probed { broker: usize, up: bool },
}
