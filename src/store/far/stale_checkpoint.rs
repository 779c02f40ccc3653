//! Detects a checkpoint that is older than the slot files. Startup removes unreferenced data, which
//! is safe only if it came from an interrupted round and so still exists elsewhere.

use std::io;
use std::path::{Path, PathBuf};

use super::checkpoint::{Checkpoint, unreferenced_files};
use super::index_entry::SlotEntry;
use super::slot_file::{self, SlotFile, slot_path};
use crate::store::level::{Level, Slot};
use crate::store::log::lock_and_format::Format;
use crate::store::log::record::RecordCodec;
use crate::store::message::Lsn;

/// Returns a slot file with a message that is neither covered by `checkpoint` nor in the timerlog,
/// which starts at `oldest`.
pub(in super::super) fn find_uncovered_file(
    far_dir: &Path,
    checkpoint: &Checkpoint,
    format: &Format,
    oldest: Lsn,
) -> io::Result<Option<PathBuf>> {
    let newer_files = unreferenced_files(far_dir, checkpoint)?.into_iter().filter_map(|path| {
        let number = path.file_name()?.to_str()?.strip_suffix(".slot")?.parse().ok()?;
        // Files with lower numbers were dropped after all their messages completed.
        (number >= checkpoint.next_number).then_some((number, slot_file::HEADER_LEN))
    });
    let newer_files: Vec<(u32, u64)> = newer_files.collect();
    let referenced = checkpoint.files.iter().map(|state| (state.number, state.len));
    let codec = RecordCodec::new(format.store_id);
    // After an interrupted split, the day file still contains the messages of its hour files.
    let is_in_day_file = |entry: &SlotEntry| {
        let day = Slot::of(Level::Day, entry.due_ms);
        checkpoint.files.iter().any(|state| state.slot == day)
    };
    for (number, from) in newer_files.iter().copied().chain(referenced) {
        let file = match SlotFile::open_to_read(far_dir, number) {
            Ok(file) => file,
            Err(err) if err.kind() == io::ErrorKind::NotFound => match newer_files.first() {
                // A referenced file is gone and newer files exist, so the checkpoint is stale.
                Some((newer, _)) => return Ok(Some(slot_path(far_dir, *newer))),
                None => continue,
            },
            Err(err) => return Err(err),
        };
        let len = file.file.metadata()?.len();
        let mut offset = from;
        while let Ok(Some(header)) = file.try_block_header(offset, len, &codec) {
            if header.entries.iter().any(|entry| entry.lsn < oldest && !is_in_day_file(entry)) {
                return Ok(Some(file.path));
            }
            offset = header.end;
        }
    }
    Ok(None)
}
