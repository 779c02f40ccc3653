//! What a directory that has never been ready knows about its peers.

use crate::api::journal::JournalQueue;

#[derive(Debug)]
pub(super) struct PeerResponses {
    pub(super) queues: Vec<JournalQueue>,
    /// A peer that may have messages, and has not told of them.
    pub(super) silent: Option<String>,
}

impl PeerResponses {
    /// A peer that has stopped responding still has what it has told of.
    pub(super) fn add_earlier(&mut self, mut earlier: Self) {
        earlier.queues.retain(|old| self.queues.iter().all(|row| row.name != old.name));
        self.queues.extend(earlier.queues);
    }
}
