//! The lease of an [`Outbox`], and what its absence means for sends and deliveries.

use std::time::Duration;

use super::{Mode, Outbox};
use crate::clock::{EpochMs, since_boot};

impl Outbox {
    /// Whether this process owns the queue and can confirm a change promptly.
    pub(in crate::journal) fn is_writable(&self) -> bool {
        self.expiry().is_some_and(|expiry| since_boot() < expiry)
    }

    pub(in crate::journal) fn expiry(&self) -> Option<Duration> {
        let is_caught_up = self.mode == Mode::Journaled && self.coverage.end >= self.buffered_from;
        self.lease.filter(|_| is_caught_up)
    }

    /// Identifies the current period of ownership, which ends when the lease runs out.
    pub(in crate::journal) fn lease_period(&self) -> Option<u64> {
        self.lease.filter(|_| !self.has_lapsed()).map(|_| self.ended_leases)
    }

    /// Whether the lease has run out while the worker waits for the broker.
    pub(in crate::journal) fn has_lapsed(&self) -> bool {
        self.lease.is_some_and(|end| end <= since_boot())
    }

    /// When the last lease of this process ends or has ended, on the wall clock.
    pub(in crate::journal) fn lease_end_ms(&self) -> Option<EpochMs> {
        self.due_limit_ms
    }

    pub(in crate::journal) fn revoke_lease(&mut self) {
        self.lease = None;
        self.ended_leases += 1;
        self.update_permit();
    }

    /// Whether a send should wait for the lease. After one wait times out, later sends do not wait.
    pub(in crate::journal) fn expects_lease(&mut self, deadline: Duration) -> bool {
        let now = since_boot();
        let needs_lease = !matches!(self.mode, Mode::Forced | Mode::Retired);
        let lacks_lease = needs_lease && self.lease.is_none_or(|end| end <= now);
        self.is_stalled |= lacks_lease && now >= deadline;
        lacks_lease && !self.is_stalled
    }

    pub(in crate::journal) fn deliver_unjournaled_until(&mut self, until: Duration) {
        self.unjournaled_until = until;
        self.update_permit();
    }
}
