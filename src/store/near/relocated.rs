//! Tracks pending messages that compaction copied from the timerlog to slot files. Their in-memory
//! entries still point to the timerlog.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::store::message::{Due, Home, Lsn};

/// New record locations by LSN. Bounded by the number of overdue messages in memory.
#[derive(Debug, Default)]
pub(crate) struct Relocations {
    homes: Mutex<HashMap<Lsn, Home>>,
    /// All relocated LSNs are below this, which lets most lookups skip the lock.
    before: AtomicU64,
}

impl Relocations {
    pub(crate) fn add(&self, locations: Vec<(Lsn, Home)>) {
        let last = locations.iter().map(|(lsn, _)| lsn.0).max();
        self.homes.lock().extend(locations);
        self.before.fetch_max(last.map_or(0, |last| last + 1), Ordering::AcqRel);
    }

    /// Pending messages before this LSN have a copy in slot files.
    pub(crate) fn before(&self) -> Lsn {
        Lsn(self.before.load(Ordering::Acquire))
    }

    /// Returns `due` with the current location of its record.
    pub(crate) fn resolve(&self, due: Due) -> Due {
        self.with_home(due, |homes| homes.get(&due.lsn).copied())
    }

    /// Like [`Relocations::resolve`], but also removes the entry. For completed messages.
    pub(crate) fn take(&self, due: Due) -> Due {
        self.with_home(due, |homes| homes.remove(&due.lsn))
    }

    /// Removes the entries that point into these slot files.
    pub(crate) fn remove_files(&self, files: &[u32]) {
        if self.before.load(Ordering::Acquire) > 0 && !files.is_empty() {
            self.homes.lock().retain(|_, home| !files.contains(&home.file));
        }
    }

    fn with_home(
        &self,
        due: Due,
        home: impl FnOnce(&mut HashMap<Lsn, Home>) -> Option<Home>,
    ) -> Due {
        if !due.home.is_log() || due.lsn.0 >= self.before.load(Ordering::Acquire) {
            return due;
        }
        Due { home: home(&mut self.homes.lock()).unwrap_or(due.home), ..due }
    }
}
