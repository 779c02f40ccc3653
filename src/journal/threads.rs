//! The threads that all queues share for their disk work. Each kind has its own, so that a lookup
//! never waits for a write or a compaction.

use crate::task::ThreadLimit;

/// Reads of copies, for requests and loads.
pub(super) static READS: ThreadLimit = ThreadLimit::new(8);
/// Reads of all copies of a queue.
pub(super) static SCANS: ThreadLimit = ThreadLimit::new(4);
/// Opening, writing, flushing and closing copies.
pub(super) static WRITES: ThreadLimit = ThreadLimit::new(4);
pub(super) static COMPACTIONS: ThreadLimit = ThreadLimit::new(1);
/// Saves of ownership files that a claim or a request waits for.
pub(super) static REQUIRED_SAVES: ThreadLimit = ThreadLimit::new(2);
pub(super) static OPTIONAL_SAVES: ThreadLimit = ThreadLimit::new(2);
