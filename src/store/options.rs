//! Store configuration.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::directory::lock_and_format;
use crate::config::Flush;
use crate::disk::{Fault, NoFault};
use crate::util::slowdown::RequestTimeout;

/// Bytes that each in-memory message counts against `--near-memory`.
pub const NEAR_BYTES: u64 = 32;
pub(super) const HOLD_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(2);

/// Options for opening a store.
pub struct Options {
    /// The data directory.
    pub dir: PathBuf,
    /// When holds are acknowledged.
    pub flush: Flush,
    /// Budget of the near level, in bytes: one pending message costs [`NEAR_BYTES`].
    pub near_memory: u64,
    /// Segment size in bytes. Applies only to a new directory.
    pub segment_bytes: u64,
    /// Read rate of the background scrub in bytes per second; 0 disables it.
    pub scrub_rate: u64,
    /// Holds are rejected while the file system has fewer free bytes than this.
    pub min_free: u64,
    /// How long the history of completed messages is kept; zero disables it.
    pub history: Duration,
    /// How long a hold may wait for recovery or for the disk before it times out.
    pub stall: Duration,
    /// Fault injection hook for tests.
    pub fault: Arc<dyn Fault>,
}

impl Options {
    /// Creates options with the default segment size and timeout, and no fault injection.
    pub fn new(dir: PathBuf, flush: Flush, near_memory: u64) -> Self {
        Self {
            dir,
            flush,
            near_memory,
            segment_bytes: lock_and_format::DEFAULT_SEGMENT_BYTES,
            scrub_rate: 0,
            min_free: 0,
            history: Duration::ZERO,
            stall: HOLD_TIMEOUT.get(),
            fault: Arc::new(NoFault),
        }
    }
}
