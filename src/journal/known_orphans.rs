//! [`KnownOrphans`]: the results of the searches in `orphans`.

use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueName {
    pub(super) journal: String,
    pub(super) broker: String,
}

/// The queues that were silent in the latest round.
#[derive(Clone, Default)]
pub(super) struct KnownOrphans {
    pub(super) of_group: BTreeSet<QueueName>,
    /// The queues that are not in the roster.
    pub(super) others: BTreeSet<QueueName>,
}
