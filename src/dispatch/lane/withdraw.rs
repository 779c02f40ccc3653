//! Finds or removes one message of a lane, for a cancel, a reschedule, a lookup or an expiry.

use std::time::Duration;

use super::{Attempt, Lane, RejectionHistory};
use crate::store::{Due, Lsn, Place};

impl Lane {
    /// Removes a message that is not in flight. Also returns whether it was parked.
    pub fn withdraw(&mut self, position: Place) -> Option<(Due, bool)> {
        let key = |due: &Due| (due.due_ms, due.lsn);
        if let Ok(at) = self.waiting.binary_search_by_key(&position, key) {
            return Some((self.waiting.remove(at)?, false));
        }
        if let Some(rejected) = self.rejected.keys().find(|(_, due)| key(due) == position).copied()
        {
            self.rejected.remove(&rejected);
            return Some((rejected.1, false));
        }
        let at = self.parked.iter().position(|(due, _)| key(due) == position)?;
        Some((self.parked.remove(at).0, true))
    }

    /// Removes a message that was not sent because it has expired.
    pub(in crate::dispatch) fn expired(&mut self, attempt: Attempt) {
        self.end_attempt(&attempt);
    }

    /// Starts the message again at `until`. Only an ordered lane waits for it.
    pub(in crate::dispatch) fn postpone(&mut self, attempt: Attempt, until: Duration) {
        self.end_attempt(&attempt);
        let none = RejectionHistory { first: until, count: 0, cause: None };
        self.rejected.insert((until, attempt.due), attempt.rejections.unwrap_or(none));
    }

    /// Whether [`Lane::withdraw`] would find it.
    pub(crate) fn contains(&self, position: Place) -> bool {
        self.waiting.binary_search_by_key(&position, |due| (due.due_ms, due.lsn)).is_ok()
            || self.rejected.keys().any(|(_, due)| due.lsn == position.1)
            || self.is_parked(position.1)
    }

    pub(crate) fn is_parked(&self, lsn: Lsn) -> bool {
        self.parked.iter().any(|(due, _)| due.lsn == lsn)
    }
}
