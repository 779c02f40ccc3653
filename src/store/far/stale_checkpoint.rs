//! Detects a checkpoint that is older than the slot files. Startup removes unreferenced data, which
//! is safe only if it came from an interrupted cycle and so still exists elsewhere.

use std::io;
use std::path::{Path, PathBuf};

use super::checkpoint::{Checkpoint, unreferenced_files};
use super::index_entry::SlotEntry;
use super::slot_file::{self, SlotFile};
use crate::store::directory::data_dir::DataDir;
use crate::store::level::{Level, Slot};
use crate::store::message::Lsn;

/// Returns a slot file with a message that is neither covered by `checkpoint` nor in the timerlog,
/// which starts at `oldest`.
pub(in super::super) fn find_uncovered_file(
    dir: &DataDir,
    checkpoint: &Checkpoint,
    oldest: Lsn,
) -> io::Result<Option<PathBuf>> {
    // Files with lower numbers are finished, or are copies made by compaction.
    let newer =
        unreferenced_numbers(&dir.far, checkpoint)?.filter(|it| *it >= checkpoint.next_number);
    let newer_files: Vec<_> = newer.map(|number| (number, slot_file::HEADER_LEN)).collect();
    let referenced = checkpoint.files.iter().map(|state| (state.number, state.len));
    // After an interrupted split, the day file still contains the messages of its hour files.
    let is_in_day_file = |entry: &SlotEntry| {
        let day = Slot::of(Level::Day, entry.due_ms);
        checkpoint.files.iter().any(|state| state.slot == day)
    };
    for (number, from) in newer_files.iter().copied().chain(referenced) {
        let file = match SlotFile::open_to_read(dir, number) {
            Ok(file) => file,
            Err(err) if err.kind() == io::ErrorKind::NotFound => match newer_files.first() {
                // A referenced file is gone and newer files exist, so the checkpoint is stale.
                Some((newer, _)) => return Ok(Some(dir.slot_path(*newer))),
                None => match find_compacted_copy(dir, checkpoint, number)? {
                    Some(copy) => return Ok(Some(copy)),
                    None => continue,
                },
            },
            Err(err) => return Err(err),
        };
        let len = file.file.metadata()?.len();
        let mut offset = from;
        while let Ok(Some(header)) = file.try_block_header(offset, len) {
            if header.entries.iter().any(|entry| entry.lsn < oldest && !is_in_day_file(entry)) {
                return Ok(Some(file.path));
            }
            offset = header.end;
        }
    }
    Ok(None)
}

fn unreferenced_numbers(
    far_dir: &Path,
    checkpoint: &Checkpoint,
) -> io::Result<impl Iterator<Item = u32>> {
    let paths = unreferenced_files(far_dir, checkpoint)?.into_iter();
    Ok(paths.filter_map(|path| path.file_name()?.to_str()?.strip_suffix(".slot")?.parse().ok()))
}

/// Returns an unreferenced file for the same slot as the missing file, which may have replaced it.
fn find_compacted_copy(
    dir: &DataDir,
    checkpoint: &Checkpoint,
    missing: u32,
) -> io::Result<Option<PathBuf>> {
    let Some(state) = checkpoint.files.iter().find(|state| state.number == missing) else {
        return Ok(None);
    };
    for number in unreferenced_numbers(&dir.far, checkpoint)? {
        let file = SlotFile::open_to_read(dir, number)?;
        if file.check(state.slot, &dir.format)?.is_ok() {
            return Ok(Some(file.path));
        }
    }
    Ok(None)
}
