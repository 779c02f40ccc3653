//! Looks messages up while their queue is being loaded. A complete lookup must find them.

use std::sync::Arc;

use super::ledger::{Violation, index_of};
use super::workload::Application;
use crate::journal::queue::Queue;
use crate::journal::tests::hold;
use crate::peers::Extent;
use crate::store::{LookupHashes, Replicator};

impl Application {
    /// Starts a lookup in each queue that is being loaded. `choice` selects the message.
    pub(super) fn look_up_during_loads(&self, choice: usize) {
        for load in self.journal.queues.loads.searchable(Extent::Names) {
            let queue = self.journal.queues.of_lane(load.lane_broker());
            let pending = self.pending_in(&queue);
            if let Some(index) = choice.checked_rem(pending.len()).map(|at| pending[at]) {
                tokio::spawn(self.clone().look_up(queue, index));
            }
        }
    }

    fn pending_in(&self, queue: &Queue) -> Vec<usize> {
        let ledger = self.store.disk.shared.ledger.lock();
        let messages = ledger.messages.iter().enumerate().filter(|(_, it)| {
            it.is_pending() && it.journal == queue.journal && it.broker == queue.broker
        });
        messages.map(|(index, _)| index).collect()
    }

    /// Cancels every second message that it finds.
    async fn look_up(self, queue: Arc<Queue>, index: usize) {
        let mode_changes = queue.state().mode_changes;
        let snapshot = self.journal.scope(Extent::Names);
        let unique_key = hold(index as u64).unique_key;
        let names = || LookupHashes::new([], [&unique_key[..]]);
        if let Some(load) = self.journal.queues.load_matches(&names) {
            load.await;
        }
        let is_complete = snapshot.finish().owned.contains(&queue.journal);
        // Otherwise a later owner may have accepted the message.
        let is_owner =
            queue.outbox.lock().is_writable() && queue.state().mode_changes == mode_changes;
        let is_stored = {
            let directory = self.store.disk.directory.lock();
            directory.messages.values().any(|it| index_of(&it.held.hold) == index)
        };
        if is_complete && is_owner && self.pending_in(&queue).contains(&index) {
            let mut ledger = self.store.disk.shared.ledger.lock();
            ledger.outcome.lookups_during_loads += 1;
            if !is_stored {
                ledger.report(Violation::MissedByLookup { message: index });
            }
        }
        if index.is_multiple_of(2) {
            for found in self.store.waiting(|hold| index_of(hold) == index) {
                self.cancel(found);
            }
        }
    }
}
