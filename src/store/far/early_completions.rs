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

use super::checkpoint::FileState;
use super::completion_file;
use crate::clock::EpochMs;
use crate::store::data_dir::DataDir;
use crate::store::encoding::{FileKind, PutFields, i64_at, u32_at, u64_at, verify_crc};
use crate::store::log::lock_and_format::Format;
use crate::store::message::{Lsn, Place};

const KIND: FileKind = FileKind { magic: b"RMQTENDS", version: 1, header_len: HEADER_LEN };
const HEADER_LEN: usize = 40;

#[derive(Debug, Default)]
pub(super) struct EarlyCompletions {
    /// Keyed by file number.
    files: BTreeMap<u32, FileCompletions>,
    /// Withdrawn messages whose completion is not yet durable in the timerlog. They must be pending
    /// again after a crash, so they must not be written to a completion list.
    unconfirmed: BTreeSet<Place>,
}

#[derive(Debug, Default)]
struct FileCompletions {
    keys: BTreeSet<Place>,
    /// Whether some completions are not yet persisted.
    dirty: bool,
}

// === impl EarlyCompletions ===

impl EarlyCompletions {
    /// Records completions. Returns `true` if any of them is new.
    pub(super) fn record(&mut self, number: u32, keys: impl IntoIterator<Item = Place>) -> bool {
        let mut keys = keys.into_iter().peekable();
        if keys.peek().is_none() {
            return false;
        }
        let file = self.files.entry(number).or_default();
        let before = file.keys.len();
        file.keys.extend(keys);
        let is_new = file.keys.len() > before;
        file.dirty |= is_new;
        is_new
    }

    /// Like [`EarlyCompletions::record`], but unconfirmed: the withdrawal may still be undone.
    pub(super) fn withdraw(&mut self, number: u32, key: Place) -> bool {
        let is_new = self.record(number, [key]);
        if is_new {
            self.unconfirmed.insert(key);
        }
        is_new
    }

    /// Marks completions as durable in the timerlog.
    pub(super) fn confirm(&mut self, keys: &[Place]) {
        for key in keys {
            self.unconfirmed.remove(key);
        }
    }

    /// Undoes an unconfirmed withdrawal. Returns `true` if the message is pending in its file
    /// again.
    pub(super) fn undo_withdrawal(&mut self, key: Place) -> bool {
        let mut removed = false;
        if self.unconfirmed.remove(&key) {
            for file in self.files.values_mut() {
                removed |= file.keys.remove(&key);
            }
        }
        removed
    }

    pub(super) fn contains(&self, number: u32, key: Place) -> bool {
        self.files.get(&number).is_some_and(|file| file.keys.contains(&key))
    }

    pub(super) fn count(&self, number: u32) -> u64 {
        self.files.get(&number).map_or(0, |file| file.keys.len() as u64)
    }

    /// Returns the completions of these files. Those of each file are sorted.
    pub(super) fn of_files<'a>(&self, files: impl Iterator<Item = &'a u32>) -> Vec<Place> {
        let completions = files.filter_map(|number| self.files.get(number));
        completions.flat_map(|file| &file.keys).copied().collect()
    }

    /// Returns the confirmed and the unconfirmed completions of a file, both sorted.
    pub(super) fn for_file(&self, number: u32) -> (Vec<Place>, Vec<Place>) {
        let completions =
            self.files.get(&number).into_iter().flat_map(|completions| &completions.keys);
        completions.copied().partition(|key| !self.unconfirmed.contains(key))
    }

    /// The confirmed completions of a file, sorted.
    pub(super) fn confirmed(&self, number: u32) -> impl Iterator<Item = Place> {
        let keys = self.files.get(&number).into_iter().flat_map(|file| &file.keys);
        keys.filter(|key| !self.unconfirmed.contains(key)).copied()
    }

    /// Like [`Self::confirmed`], for a range of due times.
    pub(super) fn due_in(&self, number: u32, due_ms: Range<EpochMs>) -> impl Iterator<Item = Lsn> {
        let range = (due_ms.start, Lsn(0))..(due_ms.end, Lsn(0));
        let keys = self.files.get(&number).map(|file| file.keys.range(range));
        keys.into_iter()
            .flatten()
            .filter(|key| !self.unconfirmed.contains(key))
            .map(|(_, lsn)| *lsn)
    }

    /// Copies the completions of one file to another, except the sorted keys `except`.
    pub(super) fn copy_file(&mut self, from: u32, to: u32, except: &[Place]) {
        let keys = self.files.get(&from).into_iter().flat_map(|file| &file.keys);
        let keys: Vec<_> = keys.filter(|key| except.binary_search(key).is_err()).copied().collect();
        self.record(to, keys);
    }

    pub(super) fn forget(&mut self, number: u32, keys: &[Place]) {
        if let Some(file) = self.files.get_mut(&number) {
            for key in keys {
                file.dirty |= file.keys.remove(key);
            }
        }
    }

    pub(super) fn remove_file(&mut self, number: u32) {
        self.files.remove(&number);
    }

    /// The files that have completions which are not persisted.
    pub(super) fn changed_files(&self) -> Vec<u32> {
        self.files.iter().filter(|(_, file)| file.dirty).map(|(number, _)| *number).collect()
    }

    /// Call it when the confirmed completions of these files are persisted.
    pub(super) fn mark_written(&mut self, numbers: &[u32]) {
        for number in numbers {
            if let Some(file) = self.files.get_mut(number) {
                file.dirty = !file.keys.is_disjoint(&self.unconfirmed);
            }
        }
    }

    /// Sets the completions of a file to those of its list on disk.
    pub(super) fn load(&mut self, number: u32, keys: BTreeSet<Place>) {
        if !keys.is_empty() {
            self.files.insert(number, FileCompletions { keys, dirty: false });
        }
    }

    /// Adds completions, and marks the list for writing even if it is empty.
    pub(super) fn rebuild(&mut self, number: u32, keys: Vec<Place>) {
        let file = self.files.entry(number).or_default();
        file.keys.extend(keys);
        file.dirty = true;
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
    let completions = body.get(HEADER_LEN..)?.chunks_exact(16);
    let ours = KIND.has_header(body, format.store_id)
        && u32_at(body, 24)? == number
        && u64_at(body, 32)? == completions.len() as u64;
    let completions = completions.map(|entry| Some((i64_at(entry, 0)?, Lsn(u64_at(entry, 8)?))));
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
        let mut early = EarlyCompletions::default();
        assert!(early.record(3, completions) && !early.record(3, completions));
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

    #[test]
    fn unconfirmed_withdrawals_are_not_persisted() {
        let [first, second] = [(7, Lsn(16)), (7, Lsn(64))];
        let mut early = EarlyCompletions::default();
        assert!(early.withdraw(3, first) && early.withdraw(3, second) && !early.withdraw(3, first));
        let written = |early: &mut EarlyCompletions| {
            assert_eq!(early.changed_files(), [3]);
            early.mark_written(&[3]);
            Vec::from_iter(early.confirmed(3))
        };
        assert_eq!(written(&mut early), []);
        early.confirm(&[first]);
        assert_eq!(written(&mut early), [first]);
        assert!(early.undo_withdrawal(second) && !early.undo_withdrawal(first));
        assert_eq!((early.for_file(3), early.contains(3, second)), ((vec![first], vec![]), false));
    }
}
