//! Lets the roster tell that nothing has changed since it last opened queues.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::overrides::Overrides;

/// Everything that decides which queues to open, apart from the flags.
pub(in crate::journal) struct RosterInputs {
    pub(super) masters: BTreeSet<String>,
    pub(super) overrides: Arc<Overrides>,
    /// No queue leaves the table, so the count shows any change.
    pub(super) queue_count: usize,
}

impl PartialEq for RosterInputs {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.overrides, &other.overrides)
            && self.queue_count == other.queue_count
            && self.masters == other.masters
    }
}
