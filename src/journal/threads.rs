//! The threads that all queues share for their disk work. Each kind has its own, so that a request
//! does not queue behind the flushes and scans of a takeover.

use crate::task::ThreadLimit;

/// Reads of copies, for requests and loads.
pub(super) static READS: ThreadLimit = ThreadLimit::new(8);
/// Reads of all copies of a queue, for a list.
pub(super) static SCANS: ThreadLimit = ThreadLimit::new(2);
/// The same, for the counts after a takeover.
pub(super) static COUNTS: ThreadLimit = ThreadLimit::new(2);
pub(super) static WRITES: ThreadLimit = ThreadLimit::new(4);
/// Opening, flushing and closing copies.
pub(super) static FLUSHES: ThreadLimit = ThreadLimit::new(4);
pub(super) static COMPACTIONS: ThreadLimit = ThreadLimit::new(1);
/// Saves of ownership files that a claim or a request waits for.
pub(super) static REQUIRED_SAVES: ThreadLimit = ThreadLimit::new(2);
pub(super) static OPTIONAL_SAVES: ThreadLimit = ThreadLimit::new(2);
