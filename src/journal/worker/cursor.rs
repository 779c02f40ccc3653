//! How far a worker has read or written its queue. It outlasts connections and phases.

use super::slave_wait::SlaveWait;
use crate::journal::broker::view::QueueView;
use crate::journal::format::entry::Entry;

#[derive(Default)]
pub(super) struct Cursor {
    pub(super) view: QueueView,
    /// Whether the view has been checked against the queue on the latest connection.
    pub(super) is_verified: bool,
    /// A standby has read to the end, or an owner has appended, since the last error.
    pub(super) has_caught_up: bool,
    /// The id of the last owner that has been asked to hand the queue back.
    pub(super) asked_owner: Option<u64>,
    /// The owner id of a claim whose response or ownership file is missing. It had no lease, so
    /// the next claim need not wait.
    pub(super) unfinished_claim: Option<u64>,
    pub(super) slave_wait: SlaveWait,
}

impl Cursor {
    pub(super) fn note_handback_request(&mut self, entry: &Entry) {
        if let Entry::HandbackRequest(owner) = entry {
            self.asked_owner = Some(*owner);
        }
    }
}
