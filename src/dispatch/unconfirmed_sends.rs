//! Tracks messages that a broker may have stored without confirming them. A later delivery counts
//! as a possible duplicate, and a cancel reports that the message may have been delivered.
//!
//! Such a message is never spilled, so it stays with [`super::dispatcher`] until it is delivered or
//! withdrawn. `--near-memory` therefore limits their number.

use std::collections::HashSet;

use crate::store::Lsn;

#[derive(Debug, Default)]
pub(super) struct UnconfirmedSends(HashSet<Lsn>);

impl UnconfirmedSends {
    pub(super) fn insert(&mut self, lsn: Lsn) {
        self.0.insert(lsn);
    }

    pub(super) fn contains(&self, lsn: Lsn) -> bool {
        self.0.contains(&lsn)
    }

    /// Removes a delivered or withdrawn message. Returns whether it had an unconfirmed attempt.
    pub(super) fn remove(&mut self, lsn: Lsn) -> bool {
        !self.0.is_empty() && self.0.remove(&lsn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_attempt_is_reported_once() {
        const COUNT: u64 = 100_000;
        let mut unconfirmed = UnconfirmedSends::default();
        (0..COUNT).chain(0..COUNT).for_each(|lsn| unconfirmed.insert(Lsn(lsn)));
        assert!(!unconfirmed.remove(Lsn(COUNT)));
        assert!((0..COUNT).all(|lsn| unconfirmed.remove(Lsn(lsn))));
        assert!(!unconfirmed.remove(Lsn(0)));
    }
}
