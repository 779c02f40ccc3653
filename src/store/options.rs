//! How a store is opened.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::log::lock_and_format;
use crate::config::Flush;
use crate::disk::{Fault, NoFault};

/// Memory of one pending message, by which `--near-memory` is counted.
pub const NEAR_BYTES: u64 = 32;

/// How a store is opened.
pub struct Options {
    /// The data directory.
    pub dir: PathBuf,
    /// When holds are acknowledged.
    pub flush: Flush,
    /// Budget of the near level, in bytes: one pending message costs [`NEAR_BYTES`].
    pub near_memory: u64,
    /// Bytes of a segment, for a new directory.
    pub segment_bytes: u64,
    /// Bytes a second that are read again to find damage; 0: none.
    pub scrub_rate: u64,
    /// Bytes of the file system that are to stay free: with less, holds are refused.
    pub min_free: u64,
    /// How long is remembered what became of messages; zero: not at all.
    pub history: Duration,
    /// How long a hold waits for the log to be read, and for the disk, before it is answered.
    pub stall: Duration,
    /// What goes wrong on purpose.
    pub fault: Arc<dyn Fault>,
}

impl Options {
    /// The usual geometry and patience, nothing going wrong on purpose.
    pub fn new(dir: PathBuf, flush: Flush, near_memory: u64) -> Self {
        Self {
            dir,
            flush,
            near_memory,
            segment_bytes: lock_and_format::SEGMENT_BYTES,
            scrub_rate: 0,
            min_free: 0,
            history: Duration::ZERO,
            stall: Duration::from_secs(2),
            fault: Arc::new(NoFault),
        }
    }
}
