//! What a directory that has never been ready knows about its peers.

use std::collections::BTreeMap;

use crate::api::journal::JournalQueue;
use crate::api::transfer::FileCheck;

#[derive(Debug)]
pub(super) struct PeerResponses {
    pub(super) queues: Vec<JournalQueue>,
    /// By the peer's name: why its disk may have the only copy of a saved file.
    pub(super) file_problems: BTreeMap<String, Option<String>>,
    /// The results of the last survey alone, by name.
    pub(super) responding: BTreeMap<String, FileCheck>,
    /// A peer that the last survey could not check, and that has not left.
    pub(super) absent: Option<String>,
    /// With `--wait-for-peers`: such a peer that has never told of its files.
    pub(super) unchecked: Option<String>,
    /// A peer that may have messages, and has not told of them.
    pub(super) silent: Option<String>,
}

impl PeerResponses {
    /// A peer that has stopped responding still has what it has told of.
    pub(super) fn add_earlier(&mut self, mut earlier: Self) {
        earlier.queues.retain(|old| self.queues.iter().all(|row| row.name != old.name));
        self.queues.extend(earlier.queues);
        for (peer, problem) in earlier.file_problems {
            self.file_problems.entry(peer).or_insert(problem);
        }
    }
}
