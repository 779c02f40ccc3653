//! Loads the indexes and completions of the slot files at startup.
//!
//! Missing, corrupt or outdated completions are rebuilt from the cancel records. If those are
//! incomplete too, the slot file is set aside: it is kept, but none of its messages is delivered.

use std::collections::BTreeSet;
use std::io;

use super::Catalog;
use crate::clock::EpochMs;
use crate::disk::access::if_exists;
use crate::store::cancel_record::CancelRecord;
use crate::store::corruption::Corruption;
use crate::store::far::cancel_files::CancelBlocks;
use crate::store::far::checkpoint::FileState;
use crate::store::far::completed_set::CompletedSet;
use crate::store::far::completion_file::completion_file_path;
use crate::store::far::early_completions;
use crate::store::far::sealed_slot::{SealedSlot, build_index};
use crate::store::far::slot_file::SlotFile;
use crate::store::far::slot_index::SlotIndex;
use crate::store::message::Place;

impl Catalog {
    /// Returns the number of files whose completions were damaged. `recent` are the cancel records
    /// after the checkpoint.
    pub(in super::super) fn load(&mut self, recent: &[CancelRecord]) -> io::Result<u64> {
        // Retry the set-aside files. An operator may have restored, released or deleted them.
        let mut retried = std::mem::take(&mut self.checkpoint.set_aside);
        retried.retain(|state| self.dir.slot_path(state.number).exists());
        self.files.extend(retried.iter().map(|state| (state.number, *state)));
        self.report_short_files()?;
        let mut damaged = 0;
        for state in self.files.values().copied().collect::<Vec<_>>() {
            let path = completion_file_path(&self.dir, &state);
            let is_intact = self.load_file(&state)?;
            if let Some(generation) = state.completions.or_else(|| path.exists().then_some(0)) {
                self.completion_files.insert((state.number, state.sealed), generation);
            }
            if !is_intact {
                damaged += 1;
                self.rebuild_or_set_aside(&state, recent)?;
                continue;
            }
            if retried.contains(&state) {
                // Restore the completions that were only in the log when the file was set aside.
                let (places, _) = self.withdrawn_from(&state, recent)?;
                self.add_completions(&state, places)?;
            }
            let marker = self.dir.release_marker_path(state.number);
            if marker.exists() {
                self.dir.disk.unlink(&marker)?;
            }
        }
        self.reconcile_counts();
        self.checkpoint.files = self.files.values().copied().collect();
        self.publish(self.sealed.keys().copied().collect());
        Ok(damaged)
    }

    /// Reports missing and truncated files at startup, instead of when their messages are due.
    fn report_short_files(&self) -> io::Result<()> {
        let slots = self.files.values().map(|it| (self.dir.slot_path(it.number), it.len));
        let cancels = self.checkpoint.cancels.files.iter();
        let cancels = cancels.map(|it| (self.dir.cancel_file_path(it.number), it.len));
        for (path, expected) in slots.chain(cancels) {
            let len = if_exists(path.metadata())?.map_or(0, |it| it.len());
            if len < expected {
                let reason = "the file is missing, or shorter than its checkpointed length";
                self.report_corruption(&path, Corruption::new(len, expected - len, reason));
            }
        }
        Ok(())
    }

    /// Rebuilds a missing or corrupt index. Returns whether the completions are intact.
    fn load_file(&mut self, state: &FileState) -> io::Result<bool> {
        if !state.sealed {
            let listed = early_completions::read(&self.dir, state)?;
            let is_intact = listed.is_some();
            self.ownership.completions.load(state.number, listed.unwrap_or_default());
            return Ok(is_intact);
        }
        let index = match SlotIndex::open(&self.dir, state.number, state.len)? {
            Some(index) => index,
            None => {
                let file = self.dir.slot_index_path(state.number);
                tracing::warn!(file = %file.display(), "no valid slot index; rebuilding it");
                build_index(&self.dir, state, &|path, it| self.report_corruption(path, it))?
            }
        };
        let completed = CompletedSet::read(&self.dir, state, index.entries)?;
        // Without its slot file, the set cannot be checked, and must stay as it is.
        let is_intact = completed.is_some() || index.entries == 0;
        let sealed = SealedSlot::new(&self.ownership.ctx, *state, index, completed);
        self.sealed.insert(state.number, sealed);
        Ok(is_intact)
    }

    fn rebuild_or_set_aside(
        &mut self,
        state: &FileState,
        recent: &[CancelRecord],
    ) -> io::Result<()> {
        let path = completion_file_path(&self.dir, state);
        let marker = self.dir.release_marker_path(state.number);
        let (places, is_complete) = self.withdrawn_from(state, recent)?;
        let consequence = if is_complete && state.sealed {
            "rebuilt them from the cancel records; messages of this slot that were delivered are \
             delivered again"
        } else if is_complete {
            "rebuilt them from the cancel records"
        } else if marker.exists() {
            "releasing the slot file as requested; cancelled messages may be delivered"
        } else {
            tracing::error!(
                file = %path.display(),
                messages = state.messages,
                "completions are missing or corrupt, and the cancel records cannot replace them; \
                 the slot's messages are set aside. Restore the file and restart. To deliver them \
                 anyway, including cancelled ones, create the file {} and restart",
                marker.display()
            );
            self.set_aside(state);
            return Ok(());
        };
        tracing::error!(file = %path.display(), "completions are missing or corrupt; {consequence}");
        self.add_completions(state, places)
    }

    fn set_aside(&mut self, state: &FileState) {
        self.files.remove(&state.number);
        self.sealed.remove(&state.number);
        self.ownership.completions.remove_file(state.number);
        let completions = Some(state.completions.unwrap_or_default());
        self.checkpoint.set_aside.push(FileState { completions, ..*state });
    }

    /// Returns the places of the file's withdrawn messages, and whether that set is complete.
    fn withdrawn_from(
        &self,
        state: &FileState,
        recent: &[CancelRecord],
    ) -> io::Result<(BTreeSet<Place>, bool)> {
        let cancels = &self.checkpoint.cancels;
        let mut places = BTreeSet::new();
        let mut collect = |record: &CancelRecord| {
            if state.may_contain(record.place) {
                places.insert(record.place);
            }
        };
        let start_ms = state.slot.start_ms;
        let due_ms = start_ms..EpochMs::MAX;
        let all = CancelBlocks::default();
        let horizon = cancels.scan(&self.dir, recent, due_ms, &all, &mut collect)?;
        let has_all = horizon.own_ms <= start_ms && !horizon.lacks_transient;
        Ok((places, has_all && state.first_lsn >= cancels.recorded_from))
    }

    /// The next checkpoint writes the file's completions, even if there are none.
    fn add_completions(&mut self, state: &FileState, places: BTreeSet<Place>) -> io::Result<()> {
        if let Some(sealed) = self.sealed.get(&state.number) {
            sealed.set_dirty(true);
            return sealed.mark_completed(&places.into_iter().collect::<Vec<_>>());
        }
        // Messages that were never copied, or were compacted away, would distort the counts.
        let mut in_file = Vec::new();
        let file = if_exists(SlotFile::open_to_read(&self.dir, state.number))?;
        let mut is_readable = file.is_some();
        if let Some(file) = file {
            for header in file.blocks(state.split..state.len, state.len) {
                let keys = header.entries.iter().map(|entry| entry.key());
                in_file.extend(keys.filter(|key| places.contains(key)));
                is_readable &= header.corruptions.is_empty();
            }
        }
        let completed = if is_readable { in_file } else { places.into_iter().collect() };
        completed.into_iter().for_each(|key| self.ownership.completions.record(state.number, key));
        self.ownership.completions.set_dirty(state.number, true);
        Ok(())
    }
}
