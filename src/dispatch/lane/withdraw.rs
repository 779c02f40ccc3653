//! Finds one message in a lane, for a cancel, a reschedule or a lookup.

use super::Lane;
use crate::store::{Due, Place};

impl Lane {
    /// Removes a message that is not in flight. Also returns whether it was parked.
    pub fn withdraw(&mut self, place: Place) -> Option<(Due, bool)> {
        let key = |due: &Due| (due.due_ms, due.lsn);
        if let Ok(at) = self.waiting.binary_search_by_key(&place, key) {
            return Some((self.waiting.remove(at)?, false));
        }
        if let Some(slow) = self.slow.keys().find(|(_, due)| key(due) == place).copied() {
            self.slow.remove(&slow);
            return Some((slow.1, false));
        }
        let at = self.parked.iter().position(|(due, _)| key(due) == place)?;
        Some((self.parked.remove(at).0, true))
    }

    /// Whether [`Lane::withdraw`] would find it.
    pub(crate) fn contains(&self, place: Place) -> bool {
        self.waiting.binary_search_by_key(&place, |due| (due.due_ms, due.lsn)).is_ok()
            || self.slow.keys().any(|(_, due)| due.lsn == place.1)
            || self.parked.iter().any(|(due, _)| due.lsn == place.1)
    }
}
