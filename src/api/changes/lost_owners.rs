//! Final results for transferred messages that no proxy can report on any more.

use super::{MessageResult, Outcome, Results};
use crate::config::journal::parse_name;

impl Results {
    /// Resolves messages whose owner has left permanently. Requires results from all proxies.
    pub(crate) fn settle_departed(&mut self, has_left: impl Fn(&str) -> bool) {
        for it in self.transferred.iter().filter(|it| it.store().is_some_and(&has_left)) {
            self.messages.push(MessageResult {
                id: it.id.clone(),
                outcome: Outcome::MaybeDelivered,
                why: Some(format!("no proxy holds it, and its last owner has left: {}", it.to)),
                accepted_ms: it.accepted_ms,
                ..MessageResult::default()
            });
        }
        self.match_transfers();
    }

    /// Resolves messages that moved in a takeover and are unknown to the journal's owner. Requires
    /// results from the owners of all journals.
    pub(crate) fn settle_taken_over(&mut self) {
        // A takeover records the new owner's name, whereas an evacuation records an address.
        for it in self.transferred.extract_if(.., |it| parse_name(&it.to).is_ok()) {
            let why = format!(
                "it has completed since {} took it over, but no history records its outcome",
                it.to
            );
            self.messages.push(MessageResult {
                id: it.id,
                outcome: Outcome::MaybeDelivered,
                why: Some(why),
                accepted_ms: it.accepted_ms,
                forgotten: true,
                ..MessageResult::default()
            });
        }
    }
}
