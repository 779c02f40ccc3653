//! Applies the valid entries of this process to the outbox.

use super::{Acknowledgment, ChangeKind, Mode, Outbox};
use crate::clock::{EpochMs, since_boot};
use crate::journal::coverage::Coverage;
use crate::store::Replicated;

impl Outbox {
    /// The broker's code for the last entry that waited for replication.
    pub(in crate::journal) fn code(&self) -> i32 {
        self.code
    }

    /// See [`crate::store::UnreplicatedCancels`].
    pub(in crate::journal) fn unreplicated_from_ms(&self) -> Option<EpochMs> {
        self.unreplicated_from_ms
    }

    /// Whether cancels are waiting for code 0. They do not wait during a forced redirect.
    pub(in crate::journal) fn awaits_slave(&self) -> bool {
        self.unreplicated_from_ms.is_some() && self.mode == Mode::Journaled
    }

    /// The value of [`Self::unreplicated_from_ms`] if the changes up to `last_number` get `code`.
    pub(in crate::journal) fn unreplicated_after(
        &self,
        last_number: u64,
        code: Option<i32>,
    ) -> Option<EpochMs> {
        if code == Some(0) {
            // A slave receives the entries in order.
            return None;
        }
        let confirmed = self.changes.iter().take_while(|it| it.number <= last_number);
        let cancels_ms = confirmed.filter_map(|change| match change.kind {
            ChangeKind::Completion { cancelled_ms, .. } => cancelled_ms,
            ChangeKind::Holds { .. } => None,
        });
        cancels_ms.chain(self.unreplicated_from_ms).min()
    }

    pub(in crate::journal) fn set_unreplicated_from(&mut self, from_ms: Option<EpochMs>) {
        self.unreplicated_from_ms = from_ms;
    }

    /// Call it before the mode changes to `next`.
    pub(super) fn reset_unreplicated(&mut self, next: &Mode) {
        match (&self.mode, next) {
            (Mode::Forced, Mode::Journaled) | (_, Mode::Forced) => {}
            // The codes that earlier owners got are unknown.
            (_, Mode::Journaled) => self.unreplicated_from_ms = Some(EpochMs::MIN),
            _ => self.unreplicated_from_ms = None,
        }
    }

    /// Whether a new record is likely to get code 0, judging by the latest appends.
    pub(in crate::journal) fn expects_replication(&self) -> bool {
        let is_catching_up = self.lease.is_some() && self.coverage.end < self.buffered_from;
        match self.mode {
            Mode::Retired => true,
            Mode::Local | Mode::Journaled => self.code == 0 && !self.is_stalled && !is_catching_up,
            Mode::Forced | Mode::Removing(_) => false,
        }
    }

    /// Takes effect with the next confirmation.
    pub(in crate::journal) fn limit_due_times(&mut self, until_ms: EpochMs) {
        self.due_limit_ms = Some(until_ms);
    }

    /// Removes the changes up to `last_number`, and reports their completions to the store. `code`
    /// is the response code of their entry; see [`Acknowledgment::code`].
    pub(in crate::journal) fn complete_changes(&mut self, last_number: u64, code: Option<i32>) {
        assert!(last_number <= self.last_number, "only changes in the outbox are confirmed");
        self.unreplicated_from_ms = self.unreplicated_after(last_number, code);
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
        self.complete_changes(ack.last_number, ack.code);
        if ack.coverage.start != self.replicated.start {
            self.replicated = Coverage::default();
        }
        self.coverage = ack.coverage;
        self.ended_leases += u64::from(self.has_lapsed());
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
