//! What of the far levels exists: which slot files, how much of each, and up to where the timerlog's
//! far messages and ends are in them. The next append, split or removal is void until a checkpoint
//! names it, so that every change of several files happens at once or not at all.
//!
//! ```text
//!  0 8 bytes "RMQTCKPT"     16 u64 store id       32 u64 position, an LSN
//!  8 u32 version 1          24 u64 generation     40 u32 next number │ 44 u32 files │ 48 u32 kept │ 52 u32 zero
//! 12 u32 header bytes 64   56 u64 moved before, an LSN
//! 64 files, 48 bytes each: i64 start │ u64 bytes │ u64 messages │ u64 bytes split off │ u32 number │ u32 level
//!                          │ u32 closed │ u32 zero
//!    kept: u64 LSN each
//!    u32 CRC-32 of all before
//! ```
//!
//! Two files take turns. What the older one needs is removed only after the next one is written: a
//! damaged checkpoint costs nothing.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::Disk;
use crate::store::encoding::{FileKind, Put, i64_at, u32_at, u32_of, u64_at, unseal};
use crate::store::level::{Level, Slot};
use crate::store::log::lock_and_format::Format;
use crate::store::message::Lsn;

const KIND: FileKind = FileKind { magic: b"RMQTCKPT", version: 1, header_len: HEADER_LEN };
const HEADER_LEN: usize = 64;
const FILE_LEN: usize = 48;

/// What the checkpoint says of one slot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in super::super) struct FileState {
    /// Its name; never used again.
    pub(in super::super) number: u32,
    pub(in super::super) slot: Slot,
    /// Bytes of it that count.
    pub(in super::super) len: u64,
    /// Messages in them.
    pub(in super::super) messages: u64,
    /// Bytes that have been copied into finer slots: what lies before is void.
    pub(in super::super) split: u64,
    /// Whether its index is final: nothing is appended any more.
    pub(in super::super) closed: bool,
}

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in super::super) struct Checkpoint {
    pub(in super::super) generation: u64,
    /// Far messages whose records stand before this are in the files, and ends recorded before it in
    /// the completed sets.
    pub(in super::super) position: Lsn,
    pub(in super::super) next_number: u32,
    pub(in super::super) files: Vec<FileState>,
    /// Before this nothing at all is the timerlog's any more: near messages that were still pending
    /// are in the files, too.
    pub(in super::super) moved: Lsn,
    /// Messages before these two that stayed in the timerlog all the same, in order.
    pub(in super::super) kept: Vec<Lsn>,
}

/// One of the two files.
fn path_of(far_dir: &Path, generation: u64) -> PathBuf {
    far_dir.join(format!("checkpoint.{}", generation % 2))
}

impl Checkpoint {
    /// Whether the slot files have the message at `lsn`, accepted for `level`.
    pub(in super::super) fn has(&self, lsn: Lsn, level: Level) -> bool {
        let before = if level == Level::Near { self.moved } else { self.moved.max(self.position) };
        lsn < before && self.kept.binary_search(&lsn).is_err()
    }

    /// Messages in all files.
    pub(in super::super) fn messages(&self) -> u64 {
        self.files.iter().map(|state| state.messages).sum()
    }

    fn names(&self, file: &str) -> bool {
        let parts = file.split_once('.');
        let number = parts.and_then(|(number, _)| number.parse::<u32>().ok());
        let kind = parts.map_or("", |(_, kind)| kind);
        let state = self.files.iter().find(|state| Some(state.number) == number);
        state.is_some_and(|state| match kind {
            "slot" => true,
            "idx" | "done" => state.closed,
            "ends" => !state.closed,
            _ => false,
        })
    }

    /// Both files that could be checkpoints.
    pub(in super::super) fn paths(far_dir: &Path) -> [PathBuf; 2] {
        [0, 1].map(|generation| path_of(far_dir, generation))
    }

    /// The newer of the two that can be read; `None` where there is neither. The other one is told
    /// to `bad` if it is there and is none.
    pub(in super::super) fn read(
        far_dir: &Path,
        format: &Format,
        bad: &mut dyn FnMut(&Path, &str),
    ) -> io::Result<Option<Self>> {
        let mut newest: Option<Self> = None;
        for path in Self::paths(far_dir) {
            let bytes = match std::fs::read(&path) {
                Ok(bytes) => bytes,
                Err(err) if err.kind() == io::ErrorKind::NotFound => continue,
                Err(err) => return Err(err),
            };
            match Self::decode(&bytes, format) {
                Some(found) => {
                    let newer = newest.as_ref().is_none_or(|n| n.generation < found.generation);
                    newest = if newer { Some(found) } else { newest };
                }
                None => bad(&path, "no checkpoint of this store"),
            }
        }
        Ok(newest)
    }

    /// Puts this in place of the older of the two.
    pub(super) fn write(&self, far_dir: &Path, format: &Format, disk: &Disk) -> io::Result<()> {
        disk.replace(&path_of(far_dir, self.generation), &self.encode(format))
    }

    fn encode(&self, format: &Format) -> Vec<u8> {
        let mut out = KIND.begin(format.store_id);
        out.put_u64s([self.generation, self.position.0]);
        out.put_u32s([self.next_number, u32_of(self.files.len()), u32_of(self.kept.len()), 0]);
        out.put_u64s([self.moved.0]);
        for file in &self.files {
            out.put_i64(file.slot.start_ms);
            out.put_u64s([file.len, file.messages, file.split]);
            out.put_u32s([file.number, file.slot.level as u32, u32::from(file.closed), 0]);
        }
        for lsn in &self.kept {
            out.put_u64s([lsn.0]);
        }
        out.seal();
        out
    }

    fn decode(bytes: &[u8], format: &Format) -> Option<Self> {
        let body = unseal(bytes)?;
        let ours = KIND.begins(body, format.store_id);
        let (files, kept) =
            body.get(HEADER_LEN..)?.split_at_checked(u32_at(body, 44)? as usize * FILE_LEN)?;
        if !ours || kept.len() != u32_at(body, 48)? as usize * 8 {
            return None;
        }
        Some(Self {
            generation: u64_at(body, 24)?,
            position: Lsn(u64_at(body, 32)?),
            next_number: u32_at(body, 40)?,
            moved: Lsn(u64_at(body, 56)?),
            files: files.chunks_exact(FILE_LEN).map(file).collect::<Option<_>>()?,
            kept: kept.chunks_exact(8).map(|lsn| u64_at(lsn, 0).map(Lsn)).collect::<Option<_>>()?,
        })
    }
}

/// Files of ours beside those that a checkpoint names; a start removes them.
pub(in super::super) fn unnamed(
    far_dir: &Path,
    checkpoint: &Checkpoint,
) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(far_dir)? {
        let entry = entry?;
        let name = entry.file_name().into_string().unwrap_or_default();
        let ours =
            [".slot", ".idx", ".done", ".ends", ".new"].iter().any(|kind| name.ends_with(kind));
        found.extend((ours && !checkpoint.names(&name)).then(|| entry.path()));
    }
    found.sort_unstable();
    Ok(found)
}

fn file(bytes: &[u8]) -> Option<FileState> {
    Some(FileState {
        slot: Slot {
            level: Level::from_number(u32_at(bytes, 36)?.into())?,
            start_ms: i64_at(bytes, 0)?,
        },
        len: u64_at(bytes, 8)?,
        messages: u64_at(bytes, 16)?,
        split: u64_at(bytes, 24)?,
        number: u32_at(bytes, 32)?,
        closed: u32_at(bytes, 40)? != 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT: Format = Format::of_test(5, 8192);

    fn sample(generation: u64) -> Checkpoint {
        let slot = Slot { level: Level::Day, start_ms: -86_400_000 };
        let file = FileState { number: 7, slot, len: 6_400, messages: 3, split: 64, closed: true };
        let (position, moved, kept) = (Lsn(99), Lsn(64), vec![Lsn(8), Lsn(80)]);
        Checkpoint { generation, position, next_number: 8, files: vec![file], moved, kept }
    }

    #[test]
    fn which_messages_are_in_files() {
        let checkpoint = sample(1);
        for (lsn, near, far) in [
            (0, true, true),
            (8, false, false),
            (63, true, true),
            (64, false, true),
            (80, false, false),
            (98, false, true),
            (99, false, false),
        ] {
            assert_eq!(checkpoint.has(Lsn(lsn), Level::Near), near, "{lsn}");
            assert_eq!(checkpoint.has(Lsn(lsn), Level::Day), far, "{lsn}");
        }
    }

    #[test]
    fn the_newer_one_counts_and_a_damaged_one_costs_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut none = |_: &Path, _: &str| panic!("nothing is damaged");
        assert_eq!(Checkpoint::read(dir.path(), &FORMAT, &mut none).unwrap(), None);
        for generation in 1..5 {
            sample(generation).write(dir.path(), &FORMAT, &Disk::default()).unwrap();
            let read = Checkpoint::read(dir.path(), &FORMAT, &mut none).unwrap();
            assert_eq!(read, Some(sample(generation)));
        }
        let newest = path_of(dir.path(), 4);
        let bytes = std::fs::read(&newest).unwrap();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            std::fs::write(&newest, damaged).unwrap();
            let mut bad = Vec::new();
            let mut note = |path: &Path, _: &str| bad.push(path.to_path_buf());
            let read = Checkpoint::read(dir.path(), &FORMAT, &mut note).unwrap();
            assert_eq!(read, Some(sample(3)), "byte {at}");
            assert_eq!(bad, [newest.as_path()]);
        }
    }
}
