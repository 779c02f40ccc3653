//! The messages that are withdrawn while a cancel, reschedule or transfer is in progress. No
//! component owns them, which must not be mistaken for their completion.

use std::sync::Arc;

use dashmap::DashMap;

use super::message::TimerId;

#[derive(Default)]
pub(super) struct WithdrawnSet(DashMap<TimerId, u32>);

/// Keeps a message in the set until it is dropped.
pub(super) struct WithdrawnGuard(Arc<WithdrawnSet>, TimerId);

impl WithdrawnSet {
    pub(super) fn insert(self: &Arc<Self>, id: TimerId) -> WithdrawnGuard {
        *self.0.entry(id).or_default() += 1;
        WithdrawnGuard(Arc::clone(self), id)
    }

    pub(super) fn contains(&self, id: TimerId) -> bool {
        self.0.contains_key(&id)
    }
}

impl Drop for WithdrawnGuard {
    fn drop(&mut self) {
        self.0.0.remove_if_mut(&self.1, |_, guards| {
            *guards -= 1;
            *guards == 0
        });
    }
}
