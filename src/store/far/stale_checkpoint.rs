//! Sees that a checkpoint is not older than the slot files beside it: a start removes what it does not
//! name, and an interrupted round leaves nothing there that is not elsewhere, too.

use std::io;
use std::path::{Path, PathBuf};

use super::checkpoint::{Checkpoint, unnamed};
use super::index_entry::Entry;
use super::slot_file::{self, SlotFile, slot_path};
use crate::store::level::{Level, Slot};
use crate::store::log::lock_and_format::Format;
use crate::store::log::record::Codec;
use crate::store::message::Lsn;

/// A slot file with a message that neither `checkpoint` knows of nor the log has, which begins at
/// `oldest`.
pub(in super::super) fn unknown(
    far_dir: &Path,
    checkpoint: &Checkpoint,
    format: &Format,
    oldest: Lsn,
) -> io::Result<Option<PathBuf>> {
    let begun = unnamed(far_dir, checkpoint)?.into_iter().filter_map(|path| {
        let number = path.file_name()?.to_str()?.strip_suffix(".slot")?.parse().ok()?;
        // Others were let go when all in them had ended.
        (number >= checkpoint.next_number).then_some((number, slot_file::HEADER_LEN))
    });
    let begun: Vec<(u32, u64)> = begun.collect();
    let named = checkpoint.files.iter().map(|state| (state.number, state.len));
    let codec = Codec::new(format.store_id);
    // Hours are made of a day that counts until they do.
    let in_a_day = |entry: &Entry| {
        let day = Slot::of(Level::Day, entry.due_ms);
        checkpoint.files.iter().any(|state| state.slot == day)
    };
    for (number, from) in begun.iter().copied().chain(named) {
        let file = match SlotFile::open_to_read(far_dir, number) {
            Ok(file) => file,
            Err(err) if err.kind() == io::ErrorKind::NotFound => match begun.first() {
                // One that is named has gone since, and others have come.
                Some((newer, _)) => return Ok(Some(slot_path(far_dir, *newer))),
                None => continue,
            },
            Err(err) => return Err(err),
        };
        let len = file.file.metadata()?.len();
        let mut offset = from;
        while let Ok(Some(head)) = file.head(offset, len, &codec) {
            if head.entries.iter().any(|entry| entry.lsn < oldest && !in_a_day(entry)) {
                return Ok(Some(file.path));
            }
            offset = head.end;
        }
    }
    Ok(None)
}
