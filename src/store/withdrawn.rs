//! The messages that are withdrawn while a cancel, reschedule or transfer is in progress. No
//! component owns them, which must not be mistaken for their completion.

use std::sync::Arc;

use dashmap::{DashMap, DashSet};

use super::message::TimerId;

#[derive(Default)]
pub(super) struct WithdrawnSet {
    guards: DashMap<TimerId, u32>,
    /// Messages that a broker may have, and that returned to their schedule without a record that
    /// says so, because the disk was full.
    maybe_sent: DashSet<TimerId>,
}

/// Keeps a message in the set until it is dropped.
pub(super) struct WithdrawnGuard(Arc<WithdrawnSet>, TimerId);

impl WithdrawnSet {
    pub(super) fn insert(self: &Arc<Self>, id: TimerId) -> WithdrawnGuard {
        *self.guards.entry(id).or_default() += 1;
        WithdrawnGuard(Arc::clone(self), id)
    }

    pub(super) fn contains(&self, id: TimerId) -> bool {
        self.guards.contains_key(&id)
    }

    /// Whether the message had an unconfirmed attempt when an earlier change of it failed.
    pub(super) fn take_maybe_sent(&self, id: TimerId) -> bool {
        self.maybe_sent.remove(&id).is_some()
    }
}

impl WithdrawnGuard {
    /// Ends the change. If it has failed, the next one must still know about the attempt.
    pub(super) fn release(self, is_durable: bool, maybe_sent: bool) {
        if maybe_sent && !is_durable {
            self.0.maybe_sent.insert(self.1);
        }
    }
}

impl Drop for WithdrawnGuard {
    fn drop(&mut self) {
        self.0.guards.remove_if_mut(&self.1, |_, guards| {
            *guards -= 1;
            *guards == 0
        });
    }
}
