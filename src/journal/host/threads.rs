//! The threads that all queues share for their disk work. Each kind has its own, so that a request
//! does not queue behind the flushes and scans of a takeover.

use crate::task::ThreadLimit;

/// Reads of copies, for requests and loads.
pub(crate) static READS: ThreadLimit = ThreadLimit::new(8);
/// Reads of all copies of a queue, for a list.
pub(crate) static SCANS: ThreadLimit = ThreadLimit::new(2);
/// The same, for the counts after a takeover.
pub(crate) static COUNTS: ThreadLimit = ThreadLimit::new(2);
pub(crate) static WRITES: ThreadLimit = ThreadLimit::new(4);
/// Opening, flushing and closing copies.
pub(crate) static FLUSHES: ThreadLimit = ThreadLimit::new(4);
pub(crate) static COMPACTIONS: ThreadLimit = ThreadLimit::new(1);
/// Saves of ownership files that a claim or a request waits for.
pub(crate) static REQUIRED_SAVES: ThreadLimit = ThreadLimit::new(2);
pub(crate) static OPTIONAL_SAVES: ThreadLimit = ThreadLimit::new(2);
