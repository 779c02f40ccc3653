//! Finds one message in a lane, for a cancel, a reschedule or a lookup.

use super::Lane;
use crate::store::{Due, Place};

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

    /// Whether [`Lane::withdraw`] would find it.
    pub(crate) fn contains(&self, position: Place) -> bool {
        self.waiting.binary_search_by_key(&position, |due| (due.due_ms, due.lsn)).is_ok()
            || self.rejected.keys().any(|(_, due)| due.lsn == position.1)
            || self.parked.iter().any(|(due, _)| due.lsn == position.1)
    }
}
