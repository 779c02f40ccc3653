//! Applies absences and the retry check to the permit of an [`Outbox`].

use super::{Mode, Outbox};
use crate::clock::{EpochMs, since_boot};
use crate::journal::unchecked_sends::{Presence, UNKNOWN_START, UncheckedSends};

impl Outbox {
    pub(in crate::journal) fn unchecked(&self) -> &UncheckedSends {
        &self.unchecked
    }

    pub(in crate::journal) fn update_unchecked(
        &mut self,
        update: impl FnOnce(&mut UncheckedSends),
    ) {
        update(&mut self.unchecked);
        self.update_permit();
    }

    /// Stops deliveries until the unjournaled sends so far are checked for cancelled retries.
    pub(in crate::journal) fn check_unjournaled(&mut self) {
        let end = self.stored_end;
        self.update_unchecked(|it| it.start_search(end, since_boot()));
    }

    /// See [`UncheckedSends::record_presence`]. An owned queue has its lease instead.
    pub(in crate::journal) fn record_presence(&mut self, presence: Presence) {
        if self.mode == Mode::Local && self.is_recovered {
            let end = self.stored_end;
            self.update_unchecked(|it| it.record_presence(presence, end, since_boot()));
        }
    }

    /// Since when another proxy may be responding to cancels in place of this one, if it may.
    pub(in crate::journal) fn absent_since_ms(&self) -> Option<EpochMs> {
        let (is_present, since_ms) = match self.mode {
            Mode::Local | Mode::Removing(_) => {
                (since_boot() < self.unchecked.present_until(), self.unchecked.last_present_ms())
            }
            // No takeover precedes the end of the last lease.
            Mode::Journaled => (self.is_writable(), self.due_limit_ms.unwrap_or(UNKNOWN_START)),
            Mode::Forced | Mode::Retired => return None,
        };
        (self.unchecked.is_enabled() && !is_present).then_some(since_ms)
    }
}
