//! A mailbox with many producers and one consumer thread, which is woken only when necessary.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::clock::{Alarm, EpochMs};

/// Shared state and the alarm that its consumer sleeps on.
pub(super) struct Mailbox<T> {
    state: Mutex<T>,
    alarm: Arc<dyn Alarm>,
}

impl<T> Mailbox<T> {
    pub(super) fn new(state: T, alarm: Arc<dyn Alarm>) -> Self {
        Self { state: Mutex::new(state), alarm }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.state.lock()
    }

    /// Updates the state, and wakes the consumer if `change` returns true.
    pub(super) fn update(&self, change: impl FnOnce(&mut T) -> bool) {
        let should_wake = change(&mut self.lock());
        if should_wake {
            self.alarm.ring();
        }
    }

    /// Updates the state and always wakes the consumer.
    pub(super) fn update_and_wake(&self, change: impl FnOnce(&mut T)) {
        change(&mut self.lock());
        self.alarm.ring();
    }

    /// Sleeps until the wall time `until`, or until woken.
    pub(super) fn wait(&self, until: Option<EpochMs>) {
        self.alarm.wait(until);
    }
}
