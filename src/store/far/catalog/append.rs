//! Appends blocks to slot files, creating the files as needed.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use super::Catalog;
use super::CheckpointDelta;
use crate::disk::SYNC_INTERVAL_BYTES;
use crate::disk::access::if_exists;
use crate::store::far::checkpoint::FileState;
use crate::store::far::slot_file::{self, BlockBuilder, SlotFile};
use crate::store::level::Slot;

/// Maximum number of files kept open while appending.
const MAX_OPEN_FILES: usize = 64;

impl Catalog {
    /// Appends each block to its slot's file, syncing every [`SYNC_INTERVAL_BYTES`] and at the end.
    pub(in super::super) fn append(
        &self,
        delta: &mut CheckpointDelta,
        blocks: impl IntoIterator<Item = (Slot, BlockBuilder)>,
        throttle: &mut dyn FnMut(),
    ) -> io::Result<()> {
        let mut unsynced = UnsyncedFiles::default();
        for (slot, block) in blocks {
            if block.is_empty() {
                continue;
            }
            if unsynced.files.len() >= MAX_OPEN_FILES {
                self.sync(&mut unsynced)?;
                throttle();
            }
            let (file, mut state) = self.open_or_create(delta, slot)?;
            let (begin, messages) = (state.len, block.count());
            block.lsns().for_each(|lsn| state.include(lsn));
            let parts = block.encode(begin, &file.codec);
            let file = Rc::new(file);
            for slice in parts.iter().flat_map(|part| part.chunks(SYNC_INTERVAL_BYTES)) {
                self.dir.disk.write_at(&file.file, &file.path, slice, state.len)?;
                state.len += slice.len() as u64;
                unsynced.bytes += slice.len();
                unsynced.files.entry(state.number).or_insert_with(|| Rc::clone(&file));
                if unsynced.bytes >= SYNC_INTERVAL_BYTES {
                    self.sync(&mut unsynced)?;
                    throttle();
                }
            }
            state.messages += messages;
            delta.bytes += state.len - begin;
            delta.states.insert(state.number, state);
        }
        self.sync(&mut unsynced)
    }

    fn sync(&self, unsynced: &mut UnsyncedFiles) -> io::Result<()> {
        let UnsyncedFiles { files, .. } = std::mem::take(unsynced);
        let files: Vec<_> = files.values().map(|file| (&file.file, file.path.as_path())).collect();
        self.dir.disk.sync_all(&files)
    }

    fn open_or_create(
        &self,
        delta: &mut CheckpointDelta,
        slot: Slot,
    ) -> io::Result<(SlotFile, FileState)> {
        let modified =
            delta.states.values().find(|state| state.slot == slot && accepts_appends(state));
        let is_open =
            |it: &&FileState| it.slot == slot && accepts_appends(it) && !self.is_sealed(it.number);
        let committed =
            || self.files.values().rfind(is_open).and_then(|it| self.state(delta, it.number));
        // A missing file gets a successor, and is reported when it is sealed.
        if let Some(state) = modified.copied().or_else(|| committed().filter(accepts_appends))
            && let Some(file) = if_exists(self.file(state.number))?
        {
            return Ok((file, state));
        }
        let number = delta.next_number;
        delta.next_number += 1;
        delta.created = true;
        let path = self.dir.slot_path(number);
        let file = SlotFile::create(path, number, slot, &self.dir)?;
        Ok((file, FileState::new(number, slot, slot_file::HEADER_LEN)))
    }
}

/// Files written since the last sync.
#[derive(Default)]
struct UnsyncedFiles {
    files: BTreeMap<u32, Rc<SlotFile>>,
    bytes: usize,
}

fn accepts_appends(state: &FileState) -> bool {
    !state.sealed && state.len < slot_file::MAX_LEN
}
