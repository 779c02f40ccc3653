//! Reads the pending messages of a slot file from disk, read-only and without the far thread. Uses
//! the index and completed set of a sealed file, or the block headers and completion list of an
//! unsealed one.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::path::Path;

use super::checkpoint::FileState;
use super::completed_set::Done;
use super::early_completions;
use super::index_entry::Entry;
use super::slot_file::{HEADER_LEN, Head, SlotFile};
use super::slot_index::{CHUNK, Sorted};
use crate::store::log::lock_and_format::Format;
use crate::store::log::record::Codec;
use crate::store::message::{LaneKey, Lsn, Place};

/// Reads pending entries from checkpointed slot files.
pub(in super::super) struct Unended<'a> {
    pub(in super::super) dir: &'a Path,
    pub(in super::super) format: &'a Format,
    /// Completions in the timerlog that may be missing from the files.
    pub(in super::super) ended: &'a HashSet<Lsn>,
    /// Messages at or after this LSN are skipped.
    pub(in super::super) before: Lsn,
}

/// Returns the pending entries of an index chunk.
pub(super) fn of_chunk<'a>(
    (chunk, entries): (u64, &'a [Entry]),
    done: &'a Done,
    ended: &'a HashSet<Lsn>,
) -> impl Iterator<Item = &'a Entry> {
    let waits =
        |(entry, ordinal): &(&Entry, u64)| !done.contains(*ordinal) && !ended.contains(&entry.lsn);
    entries.iter().zip(chunk * CHUNK..).filter(waits).map(|(entry, _)| entry)
}

/// Returns the pending entries of a block in an unsealed file.
pub(super) fn of_block<'a>(
    head: &'a Head,
    listed: &'a BTreeSet<Place>,
    ended: &'a HashSet<Lsn>,
) -> impl Iterator<Item = &'a Entry> {
    let waits = |entry: &&Entry| !ended.contains(&entry.lsn) && !listed.contains(&entry.key());
    head.entries.iter().filter(waits)
}

// === impl PendingReader ===

impl Unended<'_> {
    /// Calls `visit` with batches of pending entries at or after `from`, and their lane table. A
    /// sealed file is read in order until `visit` returns `false`. A missing file is treated as
    /// empty.
    pub(in super::super) fn read(
        &self,
        state: &FileState,
        from: Place,
        each: &mut dyn FnMut(&[LaneKey], &[Entry]) -> bool,
    ) -> io::Result<()> {
        let file = match SlotFile::open_to_read(self.dir, state.number) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let codec = Codec::new(self.format.store_id);
        if state.closed {
            return self.read_index(&file, state, from, &codec, each);
        }
        // Treat a corrupt list as empty, as recovery does.
        let listed =
            early_completions::read(self.dir, state.number, self.format)?.unwrap_or_default();
        let mut block = |head: Head| {
            let left = of_block(&head, &listed, self.ended).filter(|one| self.counts(one, from));
            each(head.lanes.lanes(), &left.copied().collect::<Vec<_>>());
            Ok(())
        };
        let start = state.split.max(HEADER_LEN);
        file.walk(start, state.len, state.len, &codec, &mut block, &mut |_| {})?;
        Ok(())
    }

    fn counts(&self, entry: &Entry, from: Place) -> bool {
        entry.key() >= from && entry.lsn < self.before
    }

    fn read_index(
        &self,
        file: &SlotFile,
        state: &FileState,
        from: Place,
        codec: &Codec,
        each: &mut dyn FnMut(&[LaneKey], &[Entry]) -> bool,
    ) -> io::Result<()> {
        // A rebuilt index has the same ordinals.
        let again = || Sorted::in_memory(file, state, codec, &mut |_| {});
        let mut index = match Sorted::open(self.dir, state.number, state.len, self.format)? {
            Some(index) => index,
            None => again()?,
        };
        let (done, _) = Done::read(self.dir, state.number, index.entries, self.format)?;
        for chunk in index.chunk_before(from).unwrap_or_default()..index.chunks() {
            let entries = match index.chunk(chunk) {
                Ok(Some(entries)) => entries,
                Ok(None) | Err(_) => {
                    index = again()?;
                    index.chunk(chunk)?.unwrap_or_default()
                }
            };
            let left = of_chunk((chunk, &entries), &done, self.ended);
            let left: Vec<_> = left.filter(|one| self.counts(one, from)).copied().collect();
            if !each(index.lanes.lanes(), &left) {
                break;
            }
        }
        Ok(())
    }
}
