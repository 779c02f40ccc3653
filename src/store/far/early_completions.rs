//! Completions of far messages that are not yet in a completed set. For a sealed file they are
//! buffered until their ordinals are looked up in bulk. An unsealed file has no ordinals, so its
//! completions are persisted in a completion list (`.ends`) until it is sealed.
//!
//! ```text
//!  0 8 bytes "RMQTENDS"     16 u64 store id    24 u32 file number │ 28 u32 generation
//!  8 u32 version 1          32 u64 completion count
//! 12 u32 header bytes 40
//! 40 completions sorted by (due, LSN): i64 due │ u64 LSN
//!    u32 CRC-32 of all preceding bytes
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use parking_lot::RwLock;

use super::checkpoint::FileState;
use super::completion_file;
use crate::clock::EpochMs;
use crate::store::directory::data_dir::DataDir;
use crate::store::directory::lock_and_format::Format;
use crate::store::encoding::{FileKind, PutFields, i64_at, u32_at, u64_at, verify_crc};
use crate::store::message::{Lsn, Place};

const KIND: FileKind = FileKind { magic: b"RMQTENDS", version: 1, header_len: HEADER_LEN };
const HEADER_LEN: usize = 40;

/// Only the far thread changes it, so its long reads block nobody. Each change is short.
#[derive(Debug, Default)]
pub(super) struct EarlyCompletions {
    /// Keyed by file number.
    files: RwLock<BTreeMap<u32, FileCompletions>>,
}

#[derive(Debug, Default)]
struct FileCompletions {
    keys: BTreeSet<Place>,
    /// Whether some completions are not yet persisted.
    dirty: bool,
}

// === impl EarlyCompletions ===

impl EarlyCompletions {
    /// The completion must be durable in the timerlog.
    pub(super) fn record(&self, number: u32, key: Place) {
        let mut files = self.files.write();
        let file = files.entry(number).or_default();
        file.dirty |= file.keys.insert(key);
    }

    pub(super) fn contains(&self, number: u32, key: Place) -> bool {
        self.files.read().get(&number).is_some_and(|file| file.keys.contains(&key))
    }

    pub(super) fn count(&self, number: u32) -> u64 {
        self.files.read().get(&number).map_or(0, |file| file.keys.len() as u64)
    }

    /// The completions of a file, sorted.
    pub(super) fn of(&self, number: u32) -> Vec<Place> {
        self.files.read().get(&number).into_iter().flat_map(|file| &file.keys).copied().collect()
    }

    /// Up to `limit` completions of a file in a range of due times.
    pub(super) fn due_in(&self, number: u32, due_ms: Range<EpochMs>, limit: usize) -> Vec<Lsn> {
        let files = self.files.read();
        let range = (due_ms.start, Lsn(0))..(due_ms.end, Lsn(0));
        let keys = files.get(&number).map(|file| file.keys.range(range));
        keys.into_iter().flatten().take(limit).map(|(_, lsn)| *lsn).collect()
    }

    /// Copies the completions of one file to another, except the sorted keys `except`.
    pub(super) fn copy_file(&self, from: u32, to: u32, except: &[Place]) {
        for key in self.of(from).into_iter().filter(|key| except.binary_search(key).is_err()) {
            self.record(to, key);
        }
    }

    pub(super) fn forget(&self, number: u32, keys: &[Place]) {
        for key in keys {
            if let Some(file) = self.files.write().get_mut(&number) {
                file.dirty |= file.keys.remove(key);
            }
        }
    }

    pub(super) fn remove_file(&self, number: u32) {
        let _freed_without_the_lock = self.files.write().remove(&number);
    }

    /// The files that have completions which are not persisted.
    pub(super) fn changed_files(&self) -> Vec<u32> {
        self.files.read().iter().filter(|(_, file)| file.dirty).map(|(number, _)| *number).collect()
    }

    /// Sets whether the file's list must be written, even if it is empty.
    pub(super) fn set_dirty(&self, number: u32, dirty: bool) {
        self.files.write().entry(number).or_default().dirty = dirty;
    }

    /// Sets the completions of a file to those of its list on disk.
    pub(super) fn load(&self, number: u32, keys: BTreeSet<Place>) {
        if !keys.is_empty() {
            self.files.write().insert(number, FileCompletions { keys, dirty: false });
        }
    }
}

pub(super) fn encode(
    completions: &[Place],
    number: u32,
    generation: u32,
    format: &Format,
) -> Vec<u8> {
    let mut out = KIND.encode_header(format.store_id);
    out.reserve(completions.len() * 16 + 20);
    out.put_u32s([number, generation]);
    out.put_u64s([completions.len() as u64]);
    for (due_ms, lsn) in completions {
        out.put_i64(*due_ms);
        out.put_u64s([lsn.0]);
    }
    out.append_crc();
    out
}

/// Reads the completion list of an unsealed file. Returns `None` if it is damaged.
pub(super) fn read(dir: &DataDir, state: &FileState) -> io::Result<Option<BTreeSet<Place>>> {
    let decode = |bytes: &[u8]| decode(bytes, state.number, &dir.format);
    completion_file::read(dir, state, BTreeSet::new(), decode)
}

fn decode(bytes: &[u8], number: u32, format: &Format) -> Option<BTreeSet<Place>> {
    let body = verify_crc(bytes)?;
    let (completions, _) = body.get(HEADER_LEN..)?.as_chunks::<16>();
    let ours = KIND.has_header(body, format.store_id)
        && u32_at(body, 24)? == number
        && u64_at(body, 32)? == completions.len() as u64;
    let completions =
        completions.iter().map(|entry| Some((i64_at(entry, 0)?, Lsn(u64_at(entry, 8)?))));
    if ours { completions.collect() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::level::{Level, Slot};

    fn state(number: u32, completions: Option<u32>) -> FileState {
        FileState { completions, ..FileState::new(number, Slot::of(Level::Hour, 0), 64) }
    }

    #[test]
    fn persists_completions_and_detects_corrupt_missing_and_outdated_lists() {
        let format = Format::for_test(5, 8192);
        let dir = tempfile::tempdir().unwrap();
        let completions = [(-5, Lsn(8)), (7, Lsn(16)), (7, Lsn(64))];
        let early = EarlyCompletions::default();
        completions.into_iter().for_each(|key| early.record(3, key));
        assert_eq!(early.changed_files(), [3]);
        let dir = DataDir::for_test(dir.path());
        let path = dir.completion_list_path(3);
        std::fs::write(&path, encode(&completions, 3, 9, &format)).unwrap();
        let read = |number, required| read(&dir, &state(number, required)).unwrap();
        for required in [None, Some(8), Some(9)] {
            assert_eq!(read(3, required), Some(completions.into()));
        }
        assert_eq!(read(3, Some(10)), None);
        assert_eq!((read(4, None), read(4, Some(0))), (Some(BTreeSet::new()), None));
        let bytes = std::fs::read(&path).unwrap();
        for at in 0..bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 4;
            std::fs::write(&path, corrupt).unwrap();
            assert_eq!(read(3, None), None, "byte {at}");
        }
    }
}
