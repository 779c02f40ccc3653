//! Tracks poison message suspects: messages that were in flight during repeated disconnects.
//!
//! A disconnect fails all in-flight messages, and all are retried. If one of them is the cause (for
//! example, a header that the broker cannot decode), this repeats forever and duplicates the others
//! each time. After two disconnects, a message is therefore sent by [`super::isolated_send`]. Most
//! suspects are harmless and only cost one extra connection. Owned by [`super::dispatcher`].

use std::collections::HashMap;

use crate::store::Lsn;

/// Disconnects that make a message a suspect. One is not enough, as it hits unrelated messages.
const DISCONNECT_THRESHOLD: u32 = 2;
/// Limits memory to about 2 MiB. All counts are reset when it is exceeded.
const MAX_TRACKED_MESSAGES: usize = 1 << 16;

/// Disconnect counts by message.
#[derive(Debug, Default)]
pub(super) struct PoisonSuspects(HashMap<Lsn, u32>);

impl PoisonSuspects {
    /// Records that the connection closed while this message was in flight.
    pub(super) fn on_disconnect(&mut self, lsn: Lsn) {
        if self.0.len() >= MAX_TRACKED_MESSAGES && !self.0.contains_key(&lsn) {
            self.0.clear();
        }
        let disconnects = self.0.entry(lsn).or_default();
        *disconnects = disconnects.saturating_add(1);
    }

    /// Whether the message must be sent in isolation.
    pub(super) fn contains(&self, lsn: Lsn) -> bool {
        !self.0.is_empty()
            && self.0.get(&lsn).is_some_and(|disconnects| *disconnects >= DISCONNECT_THRESHOLD)
    }

    /// Resets the count after the message got a response or was withdrawn.
    pub(super) fn clear(&mut self, lsn: Lsn) {
        if !self.0.is_empty() {
            self.0.remove(&lsn);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_disconnect_marks_suspect_and_response_clears_it() {
        let mut suspects = PoisonSuspects::default();
        suspects.on_disconnect(Lsn(64));
        assert!(!suspects.contains(Lsn(64)));
        suspects.on_disconnect(Lsn(64));
        suspects.on_disconnect(Lsn(128));
        assert!(suspects.contains(Lsn(64)));
        assert!(!suspects.contains(Lsn(128)));
        suspects.clear(Lsn(64));
        suspects.on_disconnect(Lsn(64));
        assert!(!suspects.contains(Lsn(64)));
    }

    #[test]
    fn memory_is_bounded_and_new_suspects_are_still_found() {
        let mut suspects = PoisonSuspects::default();
        (0..3 * MAX_TRACKED_MESSAGES as u64).for_each(|lsn| suspects.on_disconnect(Lsn(lsn)));
        assert!(suspects.0.len() <= MAX_TRACKED_MESSAGES);
        let late = Lsn(u64::MAX);
        suspects.on_disconnect(late);
        suspects.on_disconnect(late);
        assert!(suspects.contains(late));
    }
}
