//! Completions of far messages that are not yet in a completed set. For a sealed file they are
//! buffered until their ordinals are looked up in bulk. An unsealed file has no ordinals, so its
//! completions are persisted in a completion list (`.ends`) until it is sealed.
//!
//! ```text
//!  0 8 bytes "RMQTENDS"     16 u64 store id    24 u32 file number │ 28 u32 zero
//!  8 u32 version 1          32 u64 completion count
//! 12 u32 header bytes 40
//! 40 completions sorted by (due, LSN): i64 due │ u64 LSN
//!    u32 CRC-32 of all preceding bytes
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use crate::disk::Disk;
use crate::store::corruption::Damage;
use crate::store::encoding::{FileKind, Put, i64_at, u32_at, u64_at, unseal};
use crate::store::log::lock_and_format::Format;
use crate::store::message::{Lsn, Place};

const KIND: FileKind = FileKind { magic: b"RMQTENDS", version: 1, header_len: HEADER_LEN };
const HEADER_LEN: usize = 40;

/// Returns the path of an unsealed file's completion list.
pub(in super::super) fn ends_path(far_dir: &Path, number: u32) -> PathBuf {
    far_dir.join(format!("{number:010}.ends"))
}

#[derive(Debug, Default)]
pub(super) struct Marks {
    /// Keyed by file number.
    files: BTreeMap<u32, Ends>,
    /// Withdrawn messages whose completion is not yet durable in the timerlog. They must be pending
    /// again after a crash, so they must not be written to a completion list.
    unsure: BTreeSet<Place>,
}

#[derive(Debug, Default)]
struct Ends {
    places: BTreeSet<Place>,
    /// Whether some completions are not yet persisted.
    dirty: bool,
}

// === impl EarlyCompletions ===

impl Marks {
    /// Records completions. Returns `true` if any of them is new.
    pub(super) fn note(&mut self, number: u32, ends: impl IntoIterator<Item = Place>) -> bool {
        let mut ends = ends.into_iter().peekable();
        if ends.peek().is_none() {
            return false;
        }
        let known = self.files.entry(number).or_default();
        let before = known.places.len();
        known.places.extend(ends);
        let news = known.places.len() > before;
        known.dirty |= news;
        news
    }

    /// Like [`EarlyCompletions::record`], but unconfirmed: the withdrawal may still be undone.
    pub(super) fn take_out(&mut self, number: u32, place: Place) -> bool {
        let news = self.note(number, [place]);
        if news {
            self.unsure.insert(place);
        }
        news
    }

    /// Marks completions as durable in the timerlog.
    pub(super) fn confirm(&mut self, ends: &[Place]) {
        for place in ends {
            self.unsure.remove(place);
        }
    }

    /// Undoes an unconfirmed withdrawal. Returns `true` if the message is pending in its file
    /// again.
    pub(super) fn give_back(&mut self, place: Place) -> bool {
        let mut gone = false;
        if self.unsure.remove(&place) {
            for ends in self.files.values_mut() {
                gone |= ends.places.remove(&place);
            }
        }
        gone
    }

    pub(super) fn contains(&self, number: u32, place: Place) -> bool {
        self.files.get(&number).is_some_and(|ends| ends.places.contains(&place))
    }

    pub(super) fn count(&self, number: u32) -> u64 {
        self.files.get(&number).map_or(0, |ends| ends.places.len() as u64)
    }

    /// Returns the completions of these files, sorted and deduplicated.
    pub(super) fn distinct<'a>(&self, files: impl Iterator<Item = &'a u32>) -> Vec<Place> {
        let ends = files.filter_map(|number| self.files.get(number));
        let distinct: BTreeSet<_> = ends.flat_map(|ends| &ends.places).copied().collect();
        distinct.into_iter().collect()
    }

    /// Returns the confirmed and the unconfirmed completions of a file, both sorted.
    pub(super) fn of(&self, number: u32) -> (Vec<Place>, Vec<Place>) {
        let ends = self.files.get(&number).into_iter().flat_map(|ends| &ends.places);
        ends.copied().partition(|place| !self.unsure.contains(place))
    }

    pub(super) fn forget(&mut self, number: u32) {
        self.files.remove(&number);
    }

    /// Persists the confirmed completions of unsealed files.
    pub(super) fn write(
        &mut self,
        closed: impl Fn(u32) -> bool,
        (far_dir, format, disk): (&Path, &Format, &Disk),
    ) -> io::Result<()> {
        let changed = |number: &u32, ends: &Ends| ends.dirty && !closed(*number);
        let files = self.files.iter().filter(|(number, ends)| changed(number, ends));
        let files = files.map(|(number, ends)| {
            let sure: Vec<_> = ends.places.difference(&self.unsure).copied().collect();
            (ends_path(far_dir, *number), encode(&sure, *number, format))
        });
        disk.replace_all(far_dir, files)?;
        for (_, ends) in self.files.iter_mut().filter(|(number, ends)| changed(number, ends)) {
            ends.dirty = !ends.places.is_disjoint(&self.unsure);
        }
        Ok(())
    }

    /// Loads the completion list of a file. Returns the corruption found, if any.
    pub(super) fn read(
        &mut self,
        far_dir: &Path,
        number: u32,
        format: &Format,
    ) -> io::Result<Option<Damage>> {
        let read = read(far_dir, number, format)?;
        Ok(match read {
            Some(places) => {
                if !places.is_empty() {
                    self.files.insert(number, Ends { places, dirty: false });
                }
                None
            }
            None => {
                let why = "completion list is corrupt; cancelled or rescheduled messages may be \
                     delivered at their original time";
                Some(Damage { offset: 0, len: 0, why })
            }
        })
    }
}

fn encode(ends: &[Place], number: u32, format: &Format) -> Vec<u8> {
    let mut out = KIND.begin(format.store_id);
    out.reserve(ends.len() * 16 + 20);
    out.put_u32s([number, 0]);
    out.put_u64s([ends.len() as u64]);
    for (due_ms, lsn) in ends {
        out.put_i64(*due_ms);
        out.put_u64s([lsn.0]);
    }
    out.seal();
    out
}

/// Reads the completion list of an unsealed file. Returns `None` if it is corrupt.
pub(super) fn read(
    far_dir: &Path,
    number: u32,
    format: &Format,
) -> io::Result<Option<BTreeSet<Place>>> {
    match std::fs::read(ends_path(far_dir, number)) {
        Ok(bytes) => Ok(decode(&bytes, number, format)),
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(Some(BTreeSet::new())),
        Err(err) => Err(err),
    }
}

fn decode(bytes: &[u8], number: u32, format: &Format) -> Option<BTreeSet<Place>> {
    let body = unseal(bytes)?;
    let ends = body.get(HEADER_LEN..)?.chunks_exact(16);
    let ours = KIND.begins(body, format.store_id)
        && u32_at(body, 24)? == number
        && u64_at(body, 32)? == ends.len() as u64;
    let ends = ends.map(|end| Some((i64_at(end, 0)?, Lsn(u64_at(end, 8)?))));
    if ours { ends.collect() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_last_and_damage_is_seen() {
        let format = Format::of_test(5, 8192);
        let dir = tempfile::tempdir().unwrap();
        let to = (dir.path(), &format, &Disk::default());
        let ends = [(-5, Lsn(8)), (7, Lsn(16)), (7, Lsn(64))];
        let mut marks = Marks::default();
        assert!(marks.note(3, ends) && !marks.note(3, ends));
        marks.note(4, ends);
        marks.write(|number| number == 4, to).unwrap();
        let mut found = Marks::default();
        for number in [3, 4] {
            assert!(found.read(dir.path(), number, &format).unwrap().is_none());
        }
        assert_eq!((found.of(3), found.count(4)), ((ends.to_vec(), vec![]), 0));
        assert!(found.contains(3, ends[1]) && !found.contains(3, (7, Lsn(8))));
        let path = ends_path(dir.path(), 3);
        let bytes = std::fs::read(&path).unwrap();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 4;
            std::fs::write(&path, damaged).unwrap();
            assert!(found.read(dir.path(), 3, &format).unwrap().is_some(), "byte {at}");
        }
    }

    #[test]
    fn what_may_yet_end_is_in_no_file_before_it_has() {
        let format = Format::of_test(5, 8192);
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = [(7, Lsn(16)), (7, Lsn(64))];
        let mut marks = Marks::default();
        assert!(marks.take_out(3, first) && marks.take_out(3, second) && !marks.take_out(3, first));
        let written = |marks: &mut Marks| {
            marks.write(|_| false, (dir.path(), &format, &Disk::default())).unwrap();
            read(dir.path(), 3, &format).unwrap().unwrap().into_iter().collect::<Vec<_>>()
        };
        assert_eq!(written(&mut marks), []);
        marks.confirm(&[first]);
        assert_eq!(written(&mut marks), [first]);
        assert!(marks.give_back(second) && !marks.give_back(first));
        assert_eq!((marks.of(3), marks.contains(3, second)), ((vec![first], vec![]), false));
    }
}
