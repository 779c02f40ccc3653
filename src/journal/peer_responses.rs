//! The peers' survey responses, which a proxy on a new directory needs to become ready.

use crate::api::journal::JournalQueue;

#[derive(Debug)]
pub(super) struct PeerResponses {
    pub(super) queues: Vec<JournalQueue>,
    /// A peer that has not responded and may have messages.
    pub(super) silent: Option<String>,
}

impl PeerResponses {
    /// Keeps the earlier rows of the peers that have stopped responding.
    pub(super) fn add_earlier(&mut self, mut earlier: Self) {
        earlier.queues.retain(|old| self.queues.iter().all(|row| row.name != old.name));
        self.queues.extend(earlier.queues);
    }
}
