//! An LRU cache of open slot files for lookups.

use std::collections::HashSet;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

use crate::store::directory::data_dir::DataDir;
use crate::store::far::SlotFile;

const MIN_FILES: u64 = 64;
/// Enough for delays of ten hours to a year.
const MAX_FILES: u64 = 704;
/// The cache gets a sixteenth of the descriptors above this number.
const RESERVED_DESCRIPTORS: u64 = 5_120;

/// Do not keep the result, because `prlimit` can change it.
pub(crate) fn open_file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The size of the cache under an open file limit.
pub(crate) fn max_open_slot_files(limit: u64) -> u64 {
    (limit.saturating_sub(RESERVED_DESCRIPTORS) / 16).clamp(MIN_FILES, MAX_FILES)
}

fn capacity() -> NonZeroUsize {
    NonZeroUsize::new(max_open_slot_files(open_file_limit()) as usize).unwrap_or(NonZeroUsize::MIN)
}

pub(super) struct OpenSlotFiles(Mutex<State>);

struct State {
    open: LruCache<u32, Arc<SlotFile>>,
    /// The files of the latest checkpoint. Only these are cached, because an open handle keeps a
    /// deleted file's space allocated.
    current: HashSet<u32>,
}

impl Default for OpenSlotFiles {
    fn default() -> Self {
        Self(Mutex::new(State { open: LruCache::new(capacity()), current: HashSet::new() }))
    }
}

impl OpenSlotFiles {
    pub(super) fn open(&self, dir: &DataDir, number: u32) -> io::Result<Arc<SlotFile>> {
        if let Some(file) = self.0.lock().open.get(&number) {
            return Ok(Arc::clone(file));
        }
        let file = Arc::new(SlotFile::open_to_read(dir, number)?);
        let mut state = self.0.lock();
        let is_current = state.current.contains(&number);
        let evicted = is_current.then(|| state.open.push(number, Arc::clone(&file)));
        // Close it without the lock.
        drop(state);
        drop(evicted);
        Ok(file)
    }

    /// Closes all files but these.
    pub(super) fn set_current(&self, current: HashSet<u32>) {
        let mut state = self.0.lock();
        state.open.retain(|number, _| current.contains(number));
        state.open.resize(capacity());
        state.current = current;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_files_of_the_latest_checkpoint_open() {
        let dir = tempfile::tempdir().unwrap();
        let files = OpenSlotFiles::default();
        let dir = DataDir::for_test(dir.path());
        files.set_current([1, 2].into());
        for number in 1..=3 {
            std::fs::write(dir.slot_path(number), b"").unwrap();
            files.open(&dir, number).unwrap();
            std::fs::remove_file(dir.slot_path(number)).unwrap();
        }
        files.set_current([2, 3].into());
        let is_open = [1, 2, 3].map(|number| files.open(&dir, number).is_ok());
        assert_eq!(is_open, [false, true, false]);
    }
}
