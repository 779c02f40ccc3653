//! Applies the valid entries of this process to the outbox.

use super::{Acknowledgment, ChangeKind, Outbox};
use crate::clock::{EpochMs, since_boot};
use crate::journal::coverage::Coverage;
use crate::store::Replicated;

impl Outbox {
    /// Takes effect with the next confirmation.
    pub(in crate::journal) fn limit_due_times(&mut self, until_ms: EpochMs) {
        self.due_limit_ms = Some(until_ms);
    }

    /// Removes the changes up to this one, and gives their completions to the store.
    pub(in crate::journal) fn complete_changes(&mut self, last_number: u64) {
        assert!(last_number <= self.last_number, "only changes in the outbox are confirmed");
        self.cancels.confirm(last_number, since_boot());
        while let Some(change) = self.changes.pop_front_if(|it| it.number <= last_number) {
            self.buffered_bytes -= change.records.len();
            match change.kind {
                ChangeKind::Completion { then, .. } => then(Replicated::Done),
                ChangeKind::Holds { rescheduled_ms: None, .. } => {}
                ChangeKind::Holds { .. } => drop(self.rescheduled_ms.pop_front()),
            }
        }
    }

    pub(in crate::journal) fn confirm(&mut self, ack: &Acknowledgment) {
        self.complete_changes(ack.last_number);
        if ack.coverage.start != self.replicated.start {
            self.replicated = Coverage::default();
        }
        self.coverage = ack.coverage;
        self.lease = ack.lease;
        self.is_stalled = false;
        self.code = ack.code.unwrap_or(self.code);
        if ack.code == Some(0) {
            self.replicated = ack.coverage;
        }
        self.update_permit();
        self.notify_waiters();
    }
}
