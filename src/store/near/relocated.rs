//! Where messages are that left the timerlog before their end: whoever has them in memory still
//! calls them by their place in the log.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use crate::store::message::{Due, Home, Lsn};

/// Homes by LSN. Has no more entries than there are overdue messages in memory.
#[derive(Debug, Default)]
pub(crate) struct Moved {
    homes: Mutex<HashMap<Lsn, Home>>,
    /// None is at or behind this: most questions end here.
    before: AtomicU64,
}

impl Moved {
    pub(crate) fn add(&self, places: Vec<(Lsn, Home)>) {
        let last = places.iter().map(|(lsn, _)| lsn.0).max();
        self.lock().extend(places);
        self.before.fetch_max(last.map_or(0, |last| last + 1), Ordering::AcqRel);
    }

    /// Of what was pending before this in the log, files have a copy.
    pub(crate) fn before(&self) -> Lsn {
        Lsn(self.before.load(Ordering::Acquire))
    }

    /// With the home that its record has now.
    pub(crate) fn find(&self, due: Due) -> Due {
        self.with_home(due, |homes| homes.get(&due.lsn).copied())
    }

    /// As [`Moved::find`], for one that has ended: nobody will ask again.
    pub(crate) fn take(&self, due: Due) -> Due {
        self.with_home(due, |homes| homes.remove(&due.lsn))
    }

    /// What these files had is gone.
    pub(crate) fn forget(&self, files: &[u32]) {
        if self.before.load(Ordering::Acquire) > 0 && !files.is_empty() {
            self.lock().retain(|_, home| !files.contains(&home.file));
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
        Due { home: home(&mut self.lock()).unwrap_or(due.home), ..due }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Lsn, Home>> {
        self.homes.lock()
    }
}
