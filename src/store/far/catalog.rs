//! Tracks the slot files and commits changes to them atomically through checkpoints.

mod completions;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

pub(super) use super::catalog::completions::Whereabouts;
use super::checkpoint::{Checkpoint, FileState, unnamed};
use super::checkpoint_delta::Changes;
use super::completed_set::{Done, done_path};
use super::early_completions::{Marks, ends_path};
use super::index_entry::{Entry, Numbered};
use super::sealed_slot::Closed;
use super::slot_file::{self, Block, SlotFile, slot_path};
use super::slot_index::{Sorted, index_path};
use crate::clock::EpochMs;
use crate::disk::Disk;
use crate::store::corruption::Damage;
use crate::store::level::{Level, Slot};
use crate::store::log::lock_and_format::Format;
use crate::store::log::record::Codec;
use crate::store::message::{Lsn, Place};

/// Bytes written between syncs. Bounds how long a timerlog sync can be delayed by slot file writes.
const SLICE: usize = 2 << 20;

/// Maximum number of files kept open while appending.
const OPEN_FILES: usize = 64;

/// How long a missing file stays in the checkpoint after its slot has ended: 30 days.
const MISSED_MS: i64 = 30 * 86_400_000;

/// The slot files as of the last checkpoint.
pub(super) struct Catalog {
    pub(super) dir: PathBuf,
    pub(super) format: Format,
    pub(super) disk: Disk,
    files: BTreeMap<u32, FileState>,
    /// For each slot, the file that accepts appends.
    open: HashMap<Slot, u32>,
    closed: BTreeMap<u32, Closed>,
    /// Completions not yet applied to a completed set.
    marks: Marks,
    pub(super) checkpoint: Checkpoint,
    /// Files referenced by the previous checkpoint but not by the latest.
    leaving: Vec<u32>,
    kept: BTreeSet<Lsn>,
    lost: u64,
    /// Wall-clock time, updated before each commit.
    pub(super) now_ms: EpochMs,
}

impl Catalog {
    /// Opens the catalog at `checkpoint` and removes all data that it does not reference.
    pub(super) fn open(
        dir: PathBuf,
        format: Format,
        disk: Disk,
        checkpoint: Checkpoint,
    ) -> io::Result<Self> {
        let files: BTreeMap<_, _> =
            checkpoint.files.iter().map(|state| (state.number, *state)).collect();
        let open = files.values().filter(|state| !state.closed && state.len < slot_file::MAX_LEN);
        let open = open.map(|state| (state.slot, state.number)).collect();
        let kept = checkpoint.kept.iter().copied().collect();
        let mut catalog = Self {
            dir,
            format,
            disk,
            files,
            open,
            closed: BTreeMap::new(),
            marks: Marks::default(),
            checkpoint,
            leaving: Vec::new(),
            kept,
            lost: 0,
            now_ms: EpochMs::MIN,
        };
        catalog.remove_unnamed()?;
        catalog.cut_void()?;
        if catalog.checkpoint.generation == 0 {
            // Write one now, so that slot files without a checkpoint always indicate data loss.
            catalog.checkpoint.generation = 1;
            catalog.checkpoint.write(&catalog.dir, &catalog.format, &catalog.disk)?;
        }
        Ok(catalog)
    }

    /// Removes files left by an interrupted round. Its work is redone.
    fn remove_unnamed(&self) -> io::Result<()> {
        for path in unnamed(&self.dir, &self.checkpoint)? {
            tracing::debug!(file = %path.display(), "removing unreferenced file");
            self.disk.unlink(&path)?;
        }
        Ok(())
    }

    /// Truncates files to their checkpointed lengths, so that leftover bytes cannot make a later
    /// checkpoint look stale.
    pub(super) fn cut_void(&self) -> io::Result<()> {
        for state in self.files.values() {
            let path = slot_path(&self.dir, state.number);
            let len = std::fs::metadata(&path).map_or(0, |found| found.len());
            if len > state.len {
                self.disk.cut(&self.file(state.number)?.file, &path, state.len)?;
            }
        }
        Ok(())
    }

    /// Returns the checkpoint position. Far messages before it are in slot files.
    pub(super) fn position(&self) -> Lsn {
        self.checkpoint.position
    }

    pub(super) fn get(&self, number: u32) -> Option<&FileState> {
        self.files.get(&number)
    }

    /// Returns the state of a file with `delta` applied.
    pub(super) fn state(&self, changes: &Changes, number: u32) -> Option<FileState> {
        changes.states.get(&number).or_else(|| self.get(number)).copied()
    }

    /// Returns the state of all files with `delta` applied.
    pub(super) fn all(&self, changes: &Changes) -> Vec<FileState> {
        let mut files = self.files.clone();
        files.extend(&changes.states);
        files.into_values().collect()
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &FileState> {
        self.files.values()
    }

    pub(super) fn begin(&self) -> Changes {
        // File number 0 is reserved for the timerlog.
        Changes { next_number: self.checkpoint.next_number.max(1), ..Changes::default() }
    }

    pub(super) fn file(&self, number: u32) -> io::Result<SlotFile> {
        SlotFile::open(&self.dir, number)
    }

    /// Appends each block to its slot's file, syncing every [`SYNC_INTERVAL_BYTES`] and at the end.
    pub(super) fn append(
        &self,
        changes: &mut Changes,
        blocks: impl IntoIterator<Item = (Slot, Block)>,
        pace: &mut dyn FnMut(),
    ) -> io::Result<()> {
        let codec = Codec::new(self.format.store_id);
        let mut unsynced = Unsynced::default();
        for (slot, block) in blocks {
            if block.is_empty() {
                continue;
            }
            let (file, mut state) = self.open_or_create(changes, slot)?;
            let (begin, messages) = (state.len, block.count());
            let parts = block.encode(begin, &codec);
            let file = Rc::new(file);
            for slice in parts.iter().flat_map(|part| part.chunks(SLICE)) {
                self.disk.write_at(&file.file, &file.path, slice, state.len)?;
                state.len += slice.len() as u64;
                unsynced.bytes += slice.len();
                unsynced.files.push(Rc::clone(&file));
                if unsynced.is_enough() {
                    self.sync(&mut unsynced)?;
                    pace();
                }
            }
            state.messages += messages;
            changes.bytes += state.len - begin;
            changes.states.insert(state.number, state);
        }
        self.sync(&mut unsynced)
    }

    fn sync(&self, unsynced: &mut Unsynced) -> io::Result<()> {
        let Unsynced { files, .. } = std::mem::take(unsynced);
        let files: Vec<_> = files.iter().map(|file| (&file.file, file.path.as_path())).collect();
        self.disk.sync_all(&files)
    }

    fn open_or_create(
        &self,
        changes: &mut Changes,
        slot: Slot,
    ) -> io::Result<(SlotFile, FileState)> {
        let begun = changes.states.values().find(|state| state.slot == slot && takes_more(state));
        let known = self.open.get(&slot).and_then(|number| self.state(changes, *number));
        if let Some(state) = begun.copied().or(known.filter(takes_more)) {
            match self.file(state.number) {
                // Start a new file. The missing one is reported when it is sealed.
                Err(err) if err.kind() == io::ErrorKind::NotFound => {}
                file => return Ok((file?, state)),
            }
        }
        let number = changes.next_number;
        changes.next_number += 1;
        changes.created = true;
        let file = SlotFile::create(&self.dir, number, slot, &self.format, &self.disk)?;
        let len = slot_file::HEADER_LEN;
        Ok((file, FileState { number, slot, len, messages: 0, split: 0, closed: false }))
    }

    /// Seals a file: writes its index and allows no further appends.
    pub(super) fn close(
        &mut self,
        changes: &mut Changes,
        number: u32,
        bad: &mut dyn FnMut(&Path, Damage),
    ) -> io::Result<()> {
        let Some(mut state) = self.state(changes, number) else {
            return Ok(());
        };
        let sorted = self.index(&state, bad)?;
        changes.lost += state.messages.saturating_sub(sorted.entries);
        state.closed = true;
        state.messages = sorted.entries;
        changes.states.insert(number, state);
        let mut closed = Closed::new(sorted, self.marks.of(number))?;
        if let Some(known) = self.closed.get(&number) {
            closed.take_over(known);
        }
        self.write_done(number, &mut closed)?;
        changes.closed.push((number, closed));
        Ok(())
    }

    /// Like [`Catalog::seal`], for an unwritable disk. The result does not survive a restart.
    pub(super) fn close_in_memory(
        &mut self,
        number: u32,
        bad: &mut dyn FnMut(&Path, Damage),
    ) -> io::Result<()> {
        let Some(state) = self.files.get(&number) else {
            return Ok(());
        };
        let file = SlotFile::open_to_read(&self.dir, number)?;
        let codec = Codec::new(self.format.store_id);
        let mut note = |found| bad(&file.path, found);
        let sorted = Sorted::in_memory(&file, state, &codec, &mut note)?;
        self.open.remove(&state.slot);
        self.insert_closed(number, Closed::new(sorted, self.marks.of(number))?);
        Ok(())
    }

    /// Returns the number of messages found unreadable since the last call.
    pub(super) fn take_lost(&mut self) -> u64 {
        std::mem::take(&mut self.lost)
    }

    fn insert_closed(&mut self, number: u32, closed: Closed) {
        self.note_entries(number, closed.sorted.entries);
        self.closed.insert(number, closed);
    }

    /// Counts messages as lost if the checkpoint has more of them than the index.
    fn note_entries(&mut self, number: u32, entries: u64) {
        if let Some(state) = self.files.get_mut(&number) {
            self.lost += state.messages.saturating_sub(entries);
            state.messages = entries;
        }
    }

    fn index(&self, state: &FileState, bad: &mut dyn FnMut(&Path, Damage)) -> io::Result<Sorted> {
        let file = match SlotFile::open_to_read(&self.dir, state.number) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => {
                let why = "slot file is missing; restore it and restart to deliver its messages";
                bad(&slot_path(&self.dir, state.number), Damage { offset: 0, len: 0, why });
                return Ok(Sorted::empty());
            }
            file => file?,
        };
        if let Err(why) = file.check(state.slot, &self.format)? {
            bad(&file.path, Damage { offset: 0, len: slot_file::HEADER_LEN, why });
        }
        let mut note = |found| bad(&file.path, found);
        Sorted::build(&self.dir, &file, state, &self.format, &self.disk, &mut note)
    }

    /// Loads the indexes of sealed files and the completions of all files at startup. Rebuilds
    /// missing or corrupt indexes.
    pub(super) fn reopen(&mut self, bad: &mut dyn FnMut(&Path, Damage)) -> io::Result<()> {
        for state in self.files.values().copied().collect::<Vec<_>>() {
            let number = state.number;
            if !state.closed {
                if let Some(damage) = self.marks.read(&self.dir, number, &self.format)? {
                    bad(&ends_path(&self.dir, number), damage);
                }
                continue;
            }
            let sorted = match Sorted::open(&self.dir, number, state.len, &self.format)? {
                Some(sorted) => sorted,
                None => {
                    let file = index_path(&self.dir, number);
                    tracing::warn!(file = %file.display(), "no valid slot index; rebuilding it");
                    self.index(&state, bad)?
                }
            };
            let (done, damage) = Done::read(&self.dir, number, sorted.entries, &self.format)?;
            if let Some(damage) = damage {
                bad(&done_path(&self.dir, number), damage);
            }
            self.insert_closed(number, Closed::reopened(sorted, done));
        }
        Ok(())
    }

    pub(super) fn closed(&self) -> Vec<u32> {
        self.closed.keys().copied().collect()
    }

    pub(super) fn is_closed(&self, number: u32) -> bool {
        self.closed.contains_key(&number)
    }

    /// Returns the entries of an index chunk that are neither completed nor loaded, with their
    /// ordinals. Returns `None` past the last chunk.
    pub(super) fn waiting_in(&mut self, number: u32, chunk: u64) -> Option<Numbered> {
        let closed = self.closed.get(&number)?;
        if chunk >= closed.sorted.chunks() {
            return None;
        }
        let entries = match closed.sorted.chunk(chunk) {
            Ok(Some(entries)) => entries,
            Ok(None) | Err(_) => self.read_again(number, chunk),
        };
        Some(self.closed.get(&number)?.waiting(chunk, entries))
    }

    /// Returns the chunk at which to start scanning for entries at or after `key`.
    pub(super) fn chunk_of(&self, number: u32, key: Place) -> Option<u64> {
        let closed = self.closed.get(&number)?;
        Some(closed.sorted.chunk_before(key).unwrap_or_default())
    }

    pub(super) fn closed_file(&mut self, number: u32) -> Option<&mut Closed> {
        self.closed.get_mut(&number)
    }

    /// Rebuilds a corrupt index from its slot file and returns the requested chunk.
    fn read_again(&mut self, number: u32, chunk: u64) -> Vec<Entry> {
        let file = index_path(&self.dir, number);
        tracing::error!(file = %file.display(), chunk, "slot index is corrupt; rebuilding it");
        let Some(state) = self.files.get(&number).copied() else {
            return Vec::new();
        };
        match self.index(&state, &mut |_, _| {}) {
            Ok(sorted) => {
                let entries = sorted.chunk(chunk).ok().flatten().unwrap_or_default();
                self.note_entries(number, sorted.entries);
                let closed = self.closed.get_mut(&number);
                if closed.is_some_and(|closed| !closed.reindexed(sorted)) {
                    let why = "slot file and index are corrupt; restart to load remaining messages";
                    tracing::error!(file = %file.display(), "{why}");
                }
                entries
            }
            Err(err) => {
                tracing::error!(file = %file.display(), %err, "cannot rebuild slot index");
                Vec::new()
            }
        }
    }

    /// Retains these messages in the timerlog although the next checkpoint position is past them.
    pub(super) fn keep(&mut self, lsns: impl IntoIterator<Item = Lsn>) {
        self.kept.extend(lsns);
    }

    /// Persists `delta` in a new checkpoint. Returns the position before which the far levels no
    /// longer need the timerlog.
    pub(super) fn commit(
        &mut self,
        changes: Changes,
        position: Lsn,
        oldest: Lsn,
    ) -> io::Result<Lsn> {
        if changes.created {
            self.disk.sync_dir(&self.dir)?;
        }
        self.mark()?;
        self.write_ends()?;
        let (next, gone) = self.next(&changes, position, oldest);
        next.write(&self.dir, &self.format, &self.disk)?;
        let before = std::mem::replace(&mut self.checkpoint, next);
        self.follow_checkpoint(changes, gone);
        Ok(before.position)
    }

    /// Builds the next checkpoint. Also returns the finished files that it omits.
    fn next(&self, changes: &Changes, position: Lsn, oldest: Lsn) -> (Checkpoint, Vec<u32>) {
        let finished = |state: &FileState| {
            let closed = self.closed.get(&state.number);
            closed.is_some_and(|closed| closed.done.is_all() && !self.may_come_back(closed, state))
                || (state.split >= state.len && state.split > 0)
        };
        let (gone, files): (Vec<_>, Vec<_>) = self.all(changes).into_iter().partition(finished);
        let mut kept = self.kept.clone();
        kept.retain(|lsn| *lsn >= oldest.max(changes.moved));
        kept.extend(&changes.kept);
        let next = Checkpoint {
            generation: self.checkpoint.generation + 1,
            position,
            next_number: changes.next_number,
            moved: self.checkpoint.moved.max(changes.moved),
            files,
            kept: kept.into_iter().collect(),
        };
        (next, gone.into_iter().map(|state| state.number).collect())
    }

    /// Applies the new checkpoint in memory and removes files that neither checkpoint references.
    fn follow_checkpoint(&mut self, changes: Changes, gone: Vec<u32>) {
        self.files = self.checkpoint.files.iter().map(|state| (state.number, *state)).collect();
        self.kept = self.checkpoint.kept.iter().copied().collect();
        self.lost += changes.lost;
        for (number, closed) in changes.closed {
            self.marks.forget(number);
            self.insert_closed(number, closed);
        }
        let Self { files, closed, .. } = self;
        let open =
            files.values().filter(|file| takes_more(file) && !closed.contains_key(&file.number));
        self.open = open.map(|state| (state.slot, state.number)).collect();
        for number in &gone {
            self.closed.remove(number);
            self.marks.forget(*number);
        }
        let leaving = std::mem::replace(&mut self.leaving, gone);
        self.remove(&leaving);
    }

    /// Whether the file is missing and an operator may still restore it. Meanwhile it stays in the
    /// checkpoint and is reported at every startup.
    fn may_come_back(&self, closed: &Closed, state: &FileState) -> bool {
        closed.sorted.entries == 0
            && !slot_path(&self.dir, state.number).exists()
            && state.slot.end_ms().saturating_add(MISSED_MS) > self.now_ms
    }

    pub(super) fn leaving(&self) -> &[u32] {
        &self.leaving
    }

    pub(super) fn has(&self, lsn: Lsn, level: Level) -> bool {
        self.checkpoint.has(lsn, level)
    }

    /// Removes finished files. A failure only wastes disk space until the next startup.
    fn remove(&self, numbers: &[u32]) {
        for number in numbers {
            let paths = [
                index_path(&self.dir, *number),
                done_path(&self.dir, *number),
                ends_path(&self.dir, *number),
                slot_path(&self.dir, *number),
            ];
            for path in paths {
                if let Err(err) = self.disk.unlink(&path) {
                    tracing::warn!(file = %path.display(), %err, "cannot remove finished file");
                }
            }
        }
    }
}

/// Files written since the last sync.
#[derive(Default)]
struct Unsynced {
    files: Vec<Rc<SlotFile>>,
    bytes: usize,
}

impl Unsynced {
    fn is_enough(&self) -> bool {
        self.bytes >= SLICE || self.files.len() >= OPEN_FILES
    }
}

fn takes_more(state: &FileState) -> bool {
    !state.closed && state.len < slot_file::MAX_LEN
}
