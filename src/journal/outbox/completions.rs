//! Tells a former owner which messages it completes while it follows its queue. The queue still
//! has them, so they must be loaded again.

use super::{ChangeKind, Mode, Outbox};
use crate::clock::since_boot;
use crate::journal::unchecked_sends::{Moment, Presence};
use crate::store::MessageKey;

impl Outbox {
    /// Starts with the completions that wait for the queue.
    pub(in crate::journal) fn track_completions(&mut self) {
        let waiting =
            self.changes.iter().filter(|it| matches!(it.kind, ChangeKind::Completion { .. }));
        self.completed = Some(waiting.flat_map(|change| &change.keys).copied().collect());
    }

    /// The completions since the last call.
    pub(in crate::journal) fn take_completions(&mut self) -> Vec<MessageKey> {
        self.completed.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(in crate::journal) fn stop_tracking(&mut self) -> Vec<MessageKey> {
        self.completed.take().unwrap_or_default()
    }

    /// Ends the absence, and lets changes wait for the claim. Returns the last completions. Only
    /// the messages from `unjournaled_from` on are checked for cancelled retries.
    pub(in crate::journal) fn end_following(
        &mut self,
        unjournaled_from: u64,
        observed: Moment,
    ) -> Vec<MessageKey> {
        let presence = Presence { observed, since_ms: None, until: observed.since_boot };
        self.unchecked.exclude_before(unjournaled_from);
        self.unchecked.record_presence(presence, self.stored_end, since_boot());
        self.set_mode(Mode::Journaled);
        self.stop_tracking()
    }
}
