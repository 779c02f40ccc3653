//! The settings that all lanes share.

use std::time::Duration;

/// Window, backoff and batching settings of a lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneConfig {
    /// Initial and maximum number of messages in flight.
    pub window: (usize, usize),
    /// Initial and maximum backoff after a lane failure. Doubles with each failure.
    pub pause: (Duration, Duration),
    /// Initial and maximum retry delay of a rejected message. Doubles with each rejection.
    pub slow: (Duration, Duration),
    /// How long a rejected message is retried before it is parked.
    pub park_after: Duration,
    /// How late a lane must be to send batches; `None` disables batching.
    pub batches_after: Option<Duration>,
}

impl LaneConfig {
    /// Returns the default settings with the given `park_after`.
    pub fn new(park_after: Duration) -> Self {
        Self {
            window: (64, 256),
            pause: (Duration::from_millis(10), Duration::from_secs(30)),
            slow: (Duration::from_secs(1), Duration::from_secs(60)),
            park_after,
            batches_after: Some(Duration::ZERO),
        }
    }
}
