//! Which records of an owner's timerlog are in the journal. Every entry states it, so a proxy that
//! returns after a takeover knows which of its messages the new owner has.

use serde::{Deserialize, Serialize};

/// Log positions: the records in `0..filled` and `start..end` are journaled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Coverage {
    /// The progress of the backfill, which is complete at `start`.
    pub(crate) filled: u64,
    /// Where the log ended when its proxy became the owner.
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// Whether any version of a message has reached the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Journaled {
    Yes,
    No,
    Unknown,
}

impl Coverage {
    /// Covers no record yet.
    pub(crate) fn starting_at(start: u64) -> Self {
        Self { filled: 0, start, end: start }
    }

    pub(crate) fn contains(&self, lsn: u64) -> bool {
        lsn < self.filled || (self.start..self.end).contains(&lsn)
    }

    pub(crate) fn is_backfilled(&self) -> bool {
        self.filled >= self.start
    }

    /// For a copy of the directory whose log differs from `limit` on.
    pub(crate) fn before(self, limit: u64) -> Self {
        Self {
            filled: self.filled.min(limit),
            start: self.start.min(limit),
            end: self.end.min(limit),
        }
    }

    /// `id` is the position of the message's first record and `lsn` that of its current one.
    /// `is_loaded`: the message came from a journal.
    pub(crate) fn classify(&self, id: u64, lsn: u64, is_loaded: bool) -> Journaled {
        if self.contains(lsn) || (is_loaded && id >= self.start) {
            Journaled::Yes
        } else if lsn < self.start || id >= self.end {
            Journaled::No
        } else if id >= self.start || self.is_backfilled() {
            // Only its last reschedule is missing, and that was never confirmed.
            Journaled::Yes
        } else {
            Journaled::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Journaled::{No, Unknown, Yes};
    use super::*;

    #[test]
    fn classifies_messages_by_their_first_and_current_record() {
        let filling = Coverage { filled: 10, start: 20, end: 30 };
        let filled = Coverage { filled: 20, ..filling };
        for (coverage, id, lsn, is_loaded, expected) in [
            (filling, 9, 9, false, Yes),
            (filling, 10, 10, false, No),
            (filling, 5, 15, false, No),
            (filling, 15, 25, false, Yes),
            (filling, 29, 29, false, Yes),
            (filling, 30, 30, false, No),
            (filling, 30, 35, false, No),
            (filling, 25, 35, false, Yes),
            (filling, 15, 35, false, Unknown),
            (filled, 15, 35, false, Yes),
            (filling, 35, 35, true, Yes),
            (filling, 15, 15, true, No),
            (filled.before(25), 27, 27, false, No),
            (filled.before(15), 17, 17, false, No),
        ] {
            let found = coverage.classify(id, lsn, is_loaded);
            assert_eq!(found, expected, "{coverage:?} {id} {lsn} {is_loaded}");
        }
    }
}
