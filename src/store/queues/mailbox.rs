//! A mailbox with many producers and one consumer thread, which is woken only when necessary.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::clock::{Alarm, EpochMs};

/// Shared state and the alarm that its consumer sleeps on.
pub(super) struct Mailbox<T> {
    inside: Mutex<T>,
    alarm: Arc<dyn Alarm>,
}

impl<T> Mailbox<T> {
    pub(super) fn new(inside: T, alarm: Arc<dyn Alarm>) -> Self {
        Self { inside: Mutex::new(inside), alarm }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.inside.lock()
    }

    /// Updates the state, and wakes the consumer if `change` returns true.
    pub(super) fn put(&self, put: impl FnOnce(&mut T) -> bool) {
        let rings = put(&mut self.lock());
        if rings {
            self.alarm.ring();
        }
    }

    /// Updates the state and always wakes the consumer.
    pub(super) fn tell(&self, put: impl FnOnce(&mut T)) {
        put(&mut self.lock());
        self.alarm.ring();
    }

    /// Sleeps until the wall time `until`, or until woken.
    pub(super) fn wait(&self, until: Option<EpochMs>) {
        self.alarm.wait(until);
    }
}
