//! Caches the list of history files and their Bloom filters, so that a query without matches makes
//! no system call.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

use parking_lot::Mutex;

use super::bloom::{self, BloomFilter, MappedFilter};
use crate::disk::access::if_exists;

/// The number of hashes that the filter of the active file is sized for.
const ACTIVE_CAPACITY: usize = 2_500_000;
/// Only the newest filters are mapped, because each is read in full first.
const MAX_MAPPED_BYTES: usize = 512 << 20;

pub(super) fn history_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:012}.hist"))
}

/// Returns the path of a file's Bloom filter.
pub(super) fn filter_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:012}.names"))
}

/// Returns the size of each history file with its filter, by number. Either may be missing.
pub(super) fn list_files(dir: &Path) -> io::Result<BTreeMap<u64, u64>> {
    let Some(entries) = if_exists(std::fs::read_dir(dir))? else { return Ok(BTreeMap::new()) };
    let mut found = BTreeMap::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let parts = name.to_str().and_then(|name| name.split_once('.'));
        let parts = parts.filter(|(_, kind)| matches!(*kind, "hist" | "names"));
        let number = parts.and_then(|(number, _)| number.parse().ok());
        // Skip a file that has just been removed.
        if let (Some(number), Ok(meta)) = (number, entry.metadata()) {
            *found.entry(number).or_default() += meta.len();
        }
    }
    Ok(found)
}

/// Only the history thread changes it.
pub(super) struct FileFilters {
    dir: PathBuf,
    store_id: u64,
    /// `None` after a file was added or removed.
    numbers: Mutex<Option<Arc<[u64]>>>,
    state: Mutex<State>,
    /// Makes queries wait for the first mapping, which detects corrupt filters.
    first_mapping: Once,
}

#[derive(Default)]
struct State {
    /// The number of the file being written, or 0.
    active: u64,
    /// `None` while that file is empty.
    active_filter: Option<BloomFilter>,
    mapped: BTreeMap<u64, Arc<MappedFilter>>,
}

impl FileFilters {
    pub(super) fn new(dir: PathBuf, store_id: u64) -> Self {
        Self {
            dir,
            store_id,
            numbers: Mutex::default(),
            state: Mutex::default(),
            first_mapping: Once::new(),
        }
    }

    /// The numbers of all files, in ascending order.
    pub(super) fn numbers(&self) -> io::Result<Arc<[u64]>> {
        let mut cached = self.numbers.lock();
        if let Some(numbers) = &*cached {
            return Ok(Arc::clone(numbers));
        }
        Ok(Arc::clone(cached.insert(list_files(&self.dir)?.into_keys().collect())))
    }

    pub(super) fn may_contain(&self, number: u64, hashes: &[u64]) -> bool {
        self.map_once();
        let state = self.state.lock();
        if number == state.active {
            return state.active_filter.as_ref().is_some_and(|it| it.may_contain(hashes));
        }
        let mapped = state.mapped.get(&number).cloned();
        // Release the lock, because both branches may block on the disk.
        drop(state);
        match mapped {
            Some(filter) => filter.may_contain(hashes),
            None => bloom::may_contain(&filter_path(&self.dir, number), hashes, self.store_id),
        }
    }

    /// Call it after creating a file, and before writing to it.
    pub(super) fn set_active(&self, number: u64) {
        self.forget(number);
        let mut state = self.state.lock();
        state.active = number;
        state.active_filter = None;
    }

    pub(super) fn add_to_active(&self, hashes: &[u64]) {
        let new = || BloomFilter::new(ACTIVE_CAPACITY, self.store_id);
        self.state.lock().active_filter.get_or_insert_with(new).add(hashes);
    }

    /// Call it after removing a file, or replacing its filter.
    pub(super) fn forget(&self, number: u64) {
        self.state.lock().mapped.remove(&number);
        *self.numbers.lock() = None;
    }

    /// Call it before [`Self::map_sealed`].
    pub(super) fn map_once(&self) {
        self.first_mapping.call_once(|| self.map_sealed());
    }

    pub(super) fn is_corrupt(&self, number: u64) -> bool {
        self.state.lock().mapped.get(&number).is_some_and(|filter| filter.is_corrupt())
    }

    /// Maps the filters of the newest sealed files.
    pub(super) fn map_sealed(&self) {
        let known = self.state.lock().mapped.clone();
        let mut mapped = BTreeMap::new();
        let mut bytes = 0;
        for &number in self.numbers().unwrap_or_default().iter().rev() {
            if bytes >= MAX_MAPPED_BYTES {
                break;
            }
            let open = || MappedFilter::open(&filter_path(&self.dir, number), self.store_id);
            if let Some(filter) = known.get(&number).cloned().or_else(|| open().map(Arc::new)) {
                bytes += filter.len();
                mapped.insert(number, filter);
            }
        }
        self.state.lock().mapped = mapped;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_files_as_they_are_added_sealed_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let filters = FileFilters::new(dir.path().to_owned(), 5);
        let path = |number: u64| dir.path().join(format!("{number:012}.hist"));
        let hash = [0x1234_5678_9abc_def0];
        assert_eq!(*filters.numbers().unwrap(), [0; 0]);
        std::fs::write(path(1), b"").unwrap();
        filters.set_active(1);
        assert_eq!(*filters.numbers().unwrap(), [1]);
        assert!(!filters.may_contain(1, &hash));
        filters.add_to_active(&hash);
        assert!(filters.may_contain(1, &hash));

        let mut sealed = BloomFilter::new(1, 5);
        sealed.add(&hash);
        std::fs::write(filter_path(dir.path(), 1), sealed.encode()).unwrap();
        filters.map_sealed();
        std::fs::write(path(2), b"").unwrap();
        filters.set_active(2);
        // Without the mapping, a missing filter would match everything.
        std::fs::remove_file(filter_path(dir.path(), 1)).unwrap();
        assert!(filters.may_contain(1, &hash) && !filters.may_contain(1, &[7]));

        std::fs::remove_file(path(1)).unwrap();
        filters.forget(1);
        assert_eq!(*filters.numbers().unwrap(), [2]);
        assert!(filters.state.lock().mapped.is_empty());
    }
}
