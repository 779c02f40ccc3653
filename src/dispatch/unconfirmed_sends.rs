//! Tracks messages that a broker may have stored without confirming them. A later delivery counts
//! as a possible duplicate, and a cancel reports that the message may have been delivered.
//!
//! Owned by [`super::dispatcher`].

use std::collections::HashSet;

use crate::store::Lsn;

/// Limits memory to about 2 MiB. Further messages are not tracked.
const MAX_TRACKED_MESSAGES: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct UnconfirmedSends(HashSet<Lsn>);

impl UnconfirmedSends {
    pub(super) fn insert(&mut self, lsn: Lsn) {
        if self.0.len() < MAX_TRACKED_MESSAGES {
            self.0.insert(lsn);
        }
    }

    /// Removes a delivered message. Returns whether it may be a duplicate.
    pub(super) fn on_stored(&mut self, lsn: Lsn) -> bool {
        !self.0.is_empty() && self.0.remove(&lsn)
    }

    /// Removes a withdrawn message. Returns whether a broker may have stored it.
    pub(super) fn on_withdrawn(&mut self, lsn: Lsn) -> bool {
        let is_complete = self.0.len() < MAX_TRACKED_MESSAGES;
        self.0.remove(&lsn) || !is_complete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_delivery_counts_as_possible_duplicate() {
        let mut unconfirmed = UnconfirmedSends::default();
        assert!(!unconfirmed.on_stored(Lsn(1)));
        unconfirmed.insert(Lsn(1));
        unconfirmed.insert(Lsn(1));
        assert!(unconfirmed.on_stored(Lsn(1)));
        assert!(!unconfirmed.on_stored(Lsn(1)), "counted once");
    }

    #[test]
    fn memory_is_bounded() {
        let mut unconfirmed = UnconfirmedSends::default();
        (0..2 * MAX_TRACKED_MESSAGES as u64).for_each(|lsn| unconfirmed.insert(Lsn(lsn)));
        assert_eq!(unconfirmed.0.len(), MAX_TRACKED_MESSAGES);
        assert!(unconfirmed.on_withdrawn(Lsn(u64::MAX)), "it may have been left untracked");
        assert!(unconfirmed.on_stored(Lsn(0)));
        assert!(unconfirmed.on_withdrawn(Lsn(1)) && !unconfirmed.on_withdrawn(Lsn(1)));
    }
}
