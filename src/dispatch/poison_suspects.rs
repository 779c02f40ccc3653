//! Tracks poison message suspects: messages that were in flight during repeated disconnects.
//!
//! A disconnect fails all in-flight messages, and all are retried. If one of them is the cause (for
//! example, a header that the broker cannot decode), this repeats forever and duplicates the others
//! each time. After two disconnects, a message is therefore sent by [`super::isolated_send`]. Most
//! suspects are harmless and only cost one extra connection. Owned by [`super::dispatcher`].

use std::collections::HashMap;

use crate::store::Lsn;

/// Disconnects that make a message a suspect. One is not enough, as it hits unrelated messages.
const ENDS: u32 = 2;
/// Limits memory to about 2 MiB. All counts are reset when it is exceeded.
const REMEMBERED: usize = 1 << 16;

/// Disconnect counts by message.
#[derive(Debug, Default)]
pub(super) struct Suspects(HashMap<Lsn, u32>);

impl Suspects {
    /// Records that the connection closed while this message was in flight.
    pub(super) fn ended(&mut self, lsn: Lsn) {
        if self.0.len() >= REMEMBERED && !self.0.contains_key(&lsn) {
            self.0.clear();
        }
        let ends = self.0.entry(lsn).or_default();
        *ends = ends.saturating_add(1);
    }

    /// Whether the message must be sent in isolation.
    pub(super) fn include(&self, lsn: Lsn) -> bool {
        !self.0.is_empty() && self.0.get(&lsn).is_some_and(|ends| *ends >= ENDS)
    }

    /// Resets the count after the message got a response or was withdrawn.
    pub(super) fn acquit(&mut self, lsn: Lsn) {
        if !self.0.is_empty() {
            self.0.remove(&lsn);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_end_makes_a_suspect_and_an_answer_an_innocent() {
        let mut suspects = Suspects::default();
        suspects.ended(Lsn(64));
        assert!(!suspects.include(Lsn(64)));
        suspects.ended(Lsn(64));
        suspects.ended(Lsn(128));
        assert!(suspects.include(Lsn(64)));
        assert!(!suspects.include(Lsn(128)));
        suspects.acquit(Lsn(64));
        suspects.ended(Lsn(64));
        assert!(!suspects.include(Lsn(64)));
    }

    #[test]
    fn memory_is_bounded_and_later_messages_are_found_all_the_same() {
        let mut suspects = Suspects::default();
        (0..3 * REMEMBERED as u64).for_each(|lsn| suspects.ended(Lsn(lsn)));
        assert!(suspects.0.len() <= REMEMBERED);
        let late = Lsn(u64::MAX);
        suspects.ended(late);
        suspects.ended(late);
        assert!(suspects.include(late));
    }
}
