//! Reads the pending messages of a slot file from disk, read-only and without the far thread. Uses
//! the index and completed set of a sealed file, or the block headers and completion list of an
//! unsealed one.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::path::Path;

use super::checkpoint::FileState;
use super::completed_set::CompletedSet;
use super::completion_file::damaged_error;
use super::early_completions;
use super::index_entry::SlotEntry;
use super::slot_file::{BlockHeader, HEADER_LEN, SlotFile};
use super::slot_index::{CHUNK_ENTRIES, SlotIndex};
use crate::store::log::lock_and_format::Format;
use crate::store::log::record::RecordCodec;
use crate::store::message::{LaneKey, Lsn, Place};

/// Reads pending entries from checkpointed slot files.
pub(in super::super) struct PendingReader<'a> {
    pub(in super::super) dir: &'a Path,
    pub(in super::super) format: &'a Format,
    /// Completions in the timerlog that may be missing from the files.
    pub(in super::super) completions: &'a HashSet<Lsn>,
    /// Messages at or after this LSN are skipped.
    pub(in super::super) before: Lsn,
}

/// Returns the pending entries of an index chunk.
pub(super) fn pending_in_chunk<'a>(
    (chunk, entries): (u64, &'a [SlotEntry]),
    completed: &'a CompletedSet,
    completions: &'a HashSet<Lsn>,
) -> impl Iterator<Item = &'a SlotEntry> {
    let is_pending = |(entry, ordinal): &(&SlotEntry, u64)| {
        !completed.contains(*ordinal) && !completions.contains(&entry.lsn)
    };
    entries.iter().zip(chunk * CHUNK_ENTRIES..).filter(is_pending).map(|(entry, _)| entry)
}

/// Returns the pending entries of a block in an unsealed file.
pub(super) fn pending_in_block<'a>(
    header: &'a BlockHeader,
    listed: &'a BTreeSet<Place>,
    completions: &'a HashSet<Lsn>,
) -> impl Iterator<Item = &'a SlotEntry> {
    let is_pending =
        |entry: &&SlotEntry| !completions.contains(&entry.lsn) && !listed.contains(&entry.key());
    header.entries.iter().filter(is_pending)
}

// === impl PendingReader ===

impl PendingReader<'_> {
    /// Calls `visit` with batches of pending entries at or after `from`, and their lane table. A
    /// sealed file is read in order until `visit` returns `false`. A missing file is treated as
    /// empty.
    pub(in super::super) fn read(
        &self,
        state: &FileState,
        from: Place,
        visit: &mut dyn FnMut(&[LaneKey], &[SlotEntry]) -> bool,
    ) -> io::Result<()> {
        let file = match SlotFile::open_to_read(self.dir, state.number) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let codec = RecordCodec::new(self.format.store_id);
        if state.sealed {
            return self.read_index(&file, state, from, &codec, visit);
        }
        let listed = early_completions::read(self.dir, state, self.format)?
            .ok_or_else(|| damaged_error(self.dir, state))?;
        let mut on_block = |header: BlockHeader| {
            let pending = pending_in_block(&header, &listed, self.completions)
                .filter(|entry| self.is_in_range(entry, from));
            visit(header.lanes.lanes(), &pending.copied().collect::<Vec<_>>());
            Ok(())
        };
        let start = state.split.max(HEADER_LEN);
        file.walk(start, state.len, state.len, &codec, &mut on_block, &mut |_| {})?;
        Ok(())
    }

    fn is_in_range(&self, entry: &SlotEntry, from: Place) -> bool {
        entry.key() >= from && entry.lsn < self.before
    }

    fn read_index(
        &self,
        file: &SlotFile,
        state: &FileState,
        from: Place,
        codec: &RecordCodec,
        visit: &mut dyn FnMut(&[LaneKey], &[SlotEntry]) -> bool,
    ) -> io::Result<()> {
        // A rebuilt index has the same ordinals.
        let rebuild = || SlotIndex::in_memory(file, state, codec, &mut |_| {});
        let mut index = match SlotIndex::open(self.dir, state.number, state.len, self.format)? {
            Some(index) => index,
            None => rebuild()?,
        };
        let completed = CompletedSet::read(self.dir, state, index.entries, self.format)?
            .ok_or_else(|| damaged_error(self.dir, state))?;
        for chunk in index.chunk_before(from).unwrap_or_default()..index.chunks() {
            let entries = match index.chunk(chunk) {
                Ok(Some(entries)) => entries,
                Ok(None) | Err(_) => {
                    index = rebuild()?;
                    index.chunk(chunk)?.unwrap_or_default()
                }
            };
            let pending = pending_in_chunk((chunk, &entries), &completed, self.completions);
            let pending: Vec<_> =
                pending.filter(|entry| self.is_in_range(entry, from)).copied().collect();
            if !visit(index.lanes.lanes(), &pending) {
                break;
            }
        }
        Ok(())
    }
}
