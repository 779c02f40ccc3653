//! The `parking_lot` locks. The mutex is made unwind safe like that of the standard library.
//!
//! They do not poison: a panic in the store or in dispatch ends the process anyway. Released public
//! types contain mutexes, and must stay usable inside `catch_unwind`.

use std::ops::{Deref, DerefMut};
use std::panic::AssertUnwindSafe;

pub(crate) use parking_lot::{Condvar, MutexGuard, RwLock};

#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(AssertUnwindSafe<parking_lot::Mutex<T>>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(AssertUnwindSafe(parking_lot::Mutex::new(value)))
    }
}

impl<T> Deref for Mutex<T> {
    type Target = parking_lot::Mutex<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> DerefMut for Mutex<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
