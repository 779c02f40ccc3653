//! When an owner with a full disk releases its queue to a standby, and when it asks for it again.
//!
//! Below `--min-free`, an owner still delivers everything, so it keeps its queue until it is stuck.
//! So does one without a ready standby, because it can still deliver single messages.

use super::context::QueueContext;
use crate::clock::since_boot;

/// The shortest time between two releases, in leases. If no standby claims the queue, each one
/// stops its deliveries for the takeover timeout.
const RELEASE_INTERVAL_LEASES: u32 = 12;
/// The room that a handback needs after a release, besides that for the messages.
const MARGIN_BYTES: u64 = 16 << 20;
/// A second release shows that the load needs more than the estimate.
const MAX_ROOM_FACTOR: u64 = 2;

impl QueueContext {
    /// Whether the owner must release the queue now. If so, the release is counted.
    pub(super) fn begin_full_disk_release(&self) -> bool {
        let store = self.journal.store();
        let is_stuck = !store.can_advance()
            || (self.queue.state().load_problem.is_some() && !store.has_room_for(0));
        let peers = &self.journal.parts.peers;
        if !is_stuck || !peers.has_ready_standby(&self.queue.journal, self.queue.hash()) {
            return false;
        }
        let (mut releases, now) = (self.full_disk_releases.lock(), since_boot());
        if now < releases.next_at {
            return false;
        }
        releases.count += 1;
        releases.next_at = now + self.journal.settings.lease * RELEASE_INTERVAL_LEASES;
        true
    }

    /// Removing the queue's messages frees space, which alone must not start a handback.
    pub(super) fn has_room_for_handback(&self) -> bool {
        let factor = self.full_disk_releases.lock().count.min(MAX_ROOM_FACTOR);
        let bytes = self.queues.copied_bytes(&self.queue.journal).saturating_add(MARGIN_BYTES);
        self.journal.store().has_room_for(bytes.saturating_mul(factor))
    }
}
