//! A box that one thread empties. Others put something in, and wake the thread if that is worth it.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::clock::{Alarm, EpochMs};

/// See the module.
pub(super) struct Mailbox<T> {
    inside: Mutex<T>,
    alarm: Arc<dyn Alarm>,
}

impl<T> Mailbox<T> {
    pub(super) fn new(inside: T, alarm: Arc<dyn Alarm>) -> Self {
        Self { inside: Mutex::new(inside), alarm }
    }

    /// What is in it, for a look or to be taken out.
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.inside.lock()
    }

    /// Puts something in; `put` says whether the thread has to know at once.
    pub(super) fn put(&self, put: impl FnOnce(&mut T) -> bool) {
        let rings = put(&mut self.lock());
        if rings {
            self.alarm.ring();
        }
    }

    /// Puts something in that the thread has to know at once.
    pub(super) fn tell(&self, put: impl FnOnce(&mut T)) {
        put(&mut self.lock());
        self.alarm.ring();
    }

    /// Sleeps until `until`, or until it is woken.
    pub(super) fn wait(&self, until: Option<EpochMs>) {
        self.alarm.wait(until);
    }
}
