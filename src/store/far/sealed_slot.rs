//! In-memory state of a sealed slot file, which accepts no more appends. The far thread marks its
//! entries as completed, and the loader marks them as loaded.

use std::io;
use std::io::ErrorKind::{InvalidData, UnexpectedEof};
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use fixedbitset::FixedBitSet;
use parking_lot::{Mutex, RwLock};

use super::checkpoint::FileState;
use super::completed_set::CompletedSet;
use super::index_entry::{OrdinalEntries, SlotEntry};
use super::slot_file::{self, SlotFile};
use super::slot_index::{CHUNK_ENTRIES, SlotIndex};
use crate::disk::access::if_exists;
use crate::store::context::StoreContext;
use crate::store::corruption::Corruption;
use crate::store::directory::data_dir::DataDir;
use crate::store::level::Slot;
use crate::store::message::{Home, Lsn, Place};

/// The index of a sealed file, and which of its entries are completed or loaded.
pub(super) struct SealedSlot {
    ctx: Arc<StoreContext>,
    state: FileState,
    /// Locked for writing only to replace it.
    index: RwLock<SlotIndex>,
    /// Never locked during disk I/O.
    entries: Mutex<Entries>,
}

struct Entries {
    completed: CompletedSet,
    /// Entries that are in memory and must not be loaded again.
    loaded: FixedBitSet,
    /// Whether the completed set has changed since it was written.
    dirty: bool,
    is_file_missing: bool,
    /// Whether completions were lost because the index changed or the file is missing. If so,
    /// nothing more is loaded or written, and the next start treats the completed set as outdated.
    has_lost_completions: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryState {
    Unloaded,
    Loaded,
    Completed,
    Unknown,
}

/// Builds and writes the index of a file. A missing file gets an empty one.
pub(super) fn build_index(
    dir: &DataDir,
    state: &FileState,
    on_corruption: &dyn Fn(&Path, Corruption),
) -> io::Result<SlotIndex> {
    let Some(file) = if_exists(SlotFile::open_to_read(dir, state.number))? else {
        let why = "slot file is missing; restore it and restart to deliver its messages";
        on_corruption(&dir.slot_path(state.number), Corruption::whole_file(why));
        return Ok(SlotIndex::of_missing_file());
    };
    if let Err(why) = file.check(state.slot, &dir.format)? {
        on_corruption(&file.path, Corruption::new(0, slot_file::HEADER_LEN, why));
    }
    SlotIndex::build(dir, &file, state, &mut |corruption| on_corruption(&file.path, corruption))
}

// === impl SealedSlot ===

impl SealedSlot {
    /// Creates the state of a file with no entries loaded.
    pub(super) fn new(
        ctx: &Arc<StoreContext>,
        state: FileState,
        index: SlotIndex,
        completed: Option<CompletedSet>,
    ) -> Arc<Self> {
        let entries = Mutex::new(Entries {
            completed: completed.unwrap_or_else(|| CompletedSet::new(index.entries)),
            loaded: FixedBitSet::with_capacity(index.entries as usize),
            dirty: false,
            is_file_missing: index.is_file_missing,
            has_lost_completions: false,
        });
        Arc::new(Self { ctx: Arc::clone(ctx), state, index: RwLock::new(index), entries })
    }

    pub(super) fn number(&self) -> u32 {
        self.state.number
    }

    pub(super) fn slot(&self) -> Slot {
        self.state.slot
    }

    // === The index ===

    /// Replaces an index that was built in memory while the disk was full.
    pub(super) fn replace_index(&self, new: SlotIndex) {
        self.install(&mut self.index.write(), new);
    }

    fn install(&self, index: &mut SlotIndex, new: SlotIndex) {
        let mut entries = self.entries.lock();
        if index.entries != new.entries {
            let file = self.ctx.dir.slot_index_path(self.number());
            let why = "slot file and index are corrupt; restart to load remaining messages";
            tracing::error!(file = %file.display(), "{why}");
            // The old ordinals now refer to different messages.
            entries.has_lost_completions |= entries.completed.count() > 0;
            entries.completed = CompletedSet::new(new.entries);
            let blocks_loading = entries.has_lost_completions || !entries.loaded.is_clear();
            entries.loaded = FixedBitSet::with_capacity(new.entries as usize);
            entries.loaded.set_range(.., blocks_loading);
        }
        entries.is_file_missing = new.is_file_missing;
        entries.dirty = true;
        *index = new;
    }

    fn rebuild_index(&self) {
        let file = self.ctx.dir.slot_index_path(self.number());
        tracing::error!(file = %file.display(), "slot index is corrupt; rebuilding it");
        let mut index = self.index.write();
        match build_index(&self.ctx.dir, &self.state, &|_, _| {}) {
            Ok(new) => self.install(&mut index, new),
            Err(err) => tracing::error!(file = %file.display(), %err, "cannot rebuild slot index"),
        }
        // The far thread counts the lost messages.
        self.ctx.inbox.wake();
    }

    /// Calls `found` with the ordinal of each of the sorted `places` that is in this file. Starts
    /// over after rebuilding a corrupt index.
    fn search(&self, places: &[Place], found: &mut dyn FnMut(u64)) -> io::Result<()> {
        let result = self.index.read().ordinals(places, found);
        if result.as_ref().is_err_and(|err| matches!(err.kind(), InvalidData | UnexpectedEof)) {
            self.rebuild_index();
            return self.index.read().ordinals(places, found);
        }
        result
    }

    /// Returns the ordinal of a message if it is in this file.
    pub(super) fn ordinal(&self, place: Place) -> io::Result<Option<u64>> {
        let mut found = None;
        self.search(&[place], &mut |ordinal| found = Some(ordinal))?;
        Ok(found)
    }

    /// Returns the ordinals of the sorted `places` that are in this file.
    pub(super) fn ordinals(&self, places: &[Place]) -> io::Result<Vec<u64>> {
        let [start, end] = [self.slot().start_ms, self.slot().end_ms()]
            .map(|ms| places.partition_point(|(due_ms, _)| *due_ms < ms));
        let mut ordinals = Vec::new();
        self.index.read().ordinals(&places[start..end], &mut |ordinal| ordinals.push(ordinal))?;
        Ok(ordinals)
    }

    /// Returns the chunk at which to start scanning for entries at or after `place`.
    pub(super) fn chunk_before(&self, place: Place) -> u64 {
        self.index.read().chunk_before(place).unwrap_or_default()
    }

    fn chunk(&self, chunk: u64) -> Option<Vec<SlotEntry>> {
        self.index.read().chunk(chunk).ok().flatten()
    }

    /// Returns the chunk's entries that are neither completed nor loaded, with their ordinals.
    /// Returns `None` past the last chunk, or if the file is finished and may have been deleted.
    pub(super) fn unloaded_in_chunk(&self, chunk: u64) -> Option<OrdinalEntries> {
        if chunk * CHUNK_ENTRIES >= self.len() || self.is_finished() {
            return None;
        }
        let entries = self.chunk(chunk).or_else(|| {
            self.rebuild_index();
            self.chunk(chunk)
        });
        let mut entries = (chunk * CHUNK_ENTRIES..).zip(entries.unwrap_or_default()).collect();
        self.retain_unloaded(&mut entries);
        Some(entries)
    }

    pub(super) fn last_entry(&self) -> Option<SlotEntry> {
        self.chunk(self.len().checked_sub(1)? / CHUNK_ENTRIES)?.pop()
    }

    pub(super) fn index(&self) -> impl Deref<Target = SlotIndex> {
        self.index.read()
    }

    /// Returns the location of each message's record.
    pub(super) fn locations(&self) -> io::Result<Vec<(Lsn, Home)>> {
        let index = self.index.read();
        let locate = |it: &SlotEntry| (it.lsn, Home::slot(self.number(), it.offset_units));
        let mut locations = Vec::new();
        for chunk in 0..index.chunks() {
            locations.extend(index.chunk(chunk)?.iter().flatten().map(locate));
        }
        Ok(locations)
    }

    // === The entries ===

    pub(super) fn len(&self) -> u64 {
        self.entries.lock().completed.bits.len() as u64
    }

    pub(super) fn is_finished(&self) -> bool {
        self.entries.lock().completed.is_full()
    }

    pub(super) fn is_file_missing(&self) -> bool {
        self.entries.lock().is_file_missing
    }

    pub(super) fn has_lost_completions(&self) -> bool {
        self.entries.lock().has_lost_completions
    }

    pub(super) fn state_of(&self, ordinal: u64) -> EntryState {
        self.entries.lock().state_of(ordinal)
    }

    pub(super) fn retain_unloaded(&self, candidates: &mut OrdinalEntries) {
        let entries = self.entries.lock();
        candidates.retain(|(ordinal, _)| entries.state_of(*ordinal) == EntryState::Unloaded);
    }

    /// Counts the entries that are neither completed nor loaded.
    pub(super) fn count_unloaded(&self) -> u64 {
        let Entries { completed, loaded, .. } = &*self.entries.lock();
        loaded.len().saturating_sub(loaded.union_count(&completed.bits)) as u64
    }

    pub(super) fn set_loaded(&self, ordinals: &[u64], is_loaded: bool) {
        let mut entries = self.entries.lock();
        // The index may have been replaced by a shorter one.
        let len = entries.loaded.len() as u64;
        for ordinal in ordinals.iter().filter(|it| **it < len) {
            entries.loaded.set(*ordinal as usize, is_loaded);
        }
    }

    /// Marks messages as completed. `places` must be sorted.
    pub(super) fn mark_completed(&self, places: &[Place]) -> io::Result<()> {
        self.search(places, &mut |ordinal| {
            let mut entries = self.entries.lock();
            entries.dirty |= entries.completed.mark(ordinal);
        })?;
        // A missing file may be restored later. Its completed set would then lack these
        // completions.
        let mut entries = self.entries.lock();
        entries.has_lost_completions |= entries.is_file_missing && !places.is_empty();
        Ok(())
    }

    /// The completed set, if it has changed since it was written.
    pub(super) fn unwritten_completions(&self) -> Option<CompletedSet> {
        let entries = self.entries.lock();
        (entries.dirty && !entries.has_lost_completions).then(|| entries.completed.clone())
    }

    pub(super) fn set_dirty(&self, dirty: bool) {
        self.entries.lock().dirty = dirty;
    }
}

impl Entries {
    fn state_of(&self, ordinal: u64) -> EntryState {
        match () {
            () if self.has_lost_completions => EntryState::Unknown,
            () if self.completed.contains(ordinal) => EntryState::Completed,
            () if self.loaded.contains(ordinal as usize) => EntryState::Loaded,
            () => EntryState::Unloaded,
        }
    }
}
