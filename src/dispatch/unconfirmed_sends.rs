//! Tracks messages that a broker may have stored without confirming them. A later delivery counts
//! as a possible duplicate, and a cancel reports that the message may have been delivered.
//!
//! Owned by [`super::dispatcher`].

use std::collections::HashSet;

use crate::store::Lsn;

/// Limits memory to about 2 MiB. Further messages are not tracked.
const REMEMBERED: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct Unanswered(HashSet<Lsn>);

impl Unanswered {
    pub(super) fn note(&mut self, lsn: Lsn) {
        if self.0.len() < REMEMBERED {
            self.0.insert(lsn);
        }
    }

    /// Removes a delivered message. Returns whether it may be a duplicate.
    pub(super) fn stored(&mut self, lsn: Lsn) -> bool {
        !self.0.is_empty() && self.0.remove(&lsn)
    }

    /// Removes a withdrawn message. Returns whether a broker may have stored it.
    pub(super) fn withdrawn(&mut self, lsn: Lsn) -> bool {
        let is_known = self.0.len() < REMEMBERED;
        self.0.remove(&lsn) || !is_known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_stored_later_may_be_there_twice() {
        let mut unanswered = Unanswered::default();
        assert!(!unanswered.stored(Lsn(1)));
        unanswered.note(Lsn(1));
        unanswered.note(Lsn(1));
        assert!(unanswered.stored(Lsn(1)));
        assert!(!unanswered.stored(Lsn(1)), "counted once");
    }

    #[test]
    fn memory_is_bounded() {
        let mut unanswered = Unanswered::default();
        (0..2 * REMEMBERED as u64).for_each(|lsn| unanswered.note(Lsn(lsn)));
        assert_eq!(unanswered.0.len(), REMEMBERED);
        assert!(unanswered.withdrawn(Lsn(u64::MAX)), "it may have been left untracked");
        assert!(unanswered.stored(Lsn(0)));
        assert!(unanswered.withdrawn(Lsn(1)) && !unanswered.withdrawn(Lsn(1)));
    }
}
