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
    pub(super) fn new(
        mut queues: Vec<JournalQueue>,
        silent: Option<String>,
        earlier: Option<Self>,
    ) -> Self {
        let mut earlier = earlier.map(|it| it.queues).unwrap_or_default();
        earlier.retain(|old| queues.iter().all(|row| row.name != old.name));
        queues.extend(earlier);
        Self { queues, silent }
    }
}
