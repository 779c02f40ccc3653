//! Messages that a broker was sent and did not confirm: it may have them. So it is seen when they are
//! stored after that, by whomever, and whoever cancels them is told.
//!
//! Owned by [`super::dispatcher`].

use std::collections::HashSet;

use crate::store::Lsn;

/// Messages remembered at most, about 2 MiB; of further ones nothing is known.
const REMEMBERED: usize = 1 << 16;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Unanswered(HashSet<Lsn>);

impl Unanswered {
    /// A broker may have it.
    pub(super) fn note(&mut self, lsn: Lsn) {
        if self.0.len() < REMEMBERED {
            self.0.insert(lsn);
        }
    }

    /// A broker has stored it. Whether it may be there twice.
    pub(super) fn stored(&mut self, lsn: Lsn) -> bool {
        !self.0.is_empty() && self.0.remove(&lsn)
    }

    /// It is not to be sent again. Whether a broker may have it.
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
        assert!(unanswered.withdrawn(Lsn(u64::MAX)), "it may have been one too many");
        assert!(unanswered.stored(Lsn(0)));
        assert!(unanswered.withdrawn(Lsn(1)) && !unanswered.withdrawn(Lsn(1)));
    }
}
