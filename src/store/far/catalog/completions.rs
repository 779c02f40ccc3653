//! Records the completions of messages in slot files.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::Catalog;
use super::CheckpointDelta;
use crate::store::far::checkpoint::FileState;
use crate::store::far::early_completions;
use crate::store::far::sealed_slot::SealedSlot;
use crate::store::level::Slot;
use crate::store::message::{Lsn, Place};

impl Catalog {
    /// Counts the pending messages that are only on disk. May undercount, because a completion in
    /// the time and LSN range of an unsealed file is assumed to belong to that file, until a
    /// measurement or a compaction has read the file.
    pub(in super::super) fn recount(&self) {
        // The next commit reports a failure.
        drop(self.apply_completions());
        let unsealed = || self.files().filter(|state| !self.is_sealed(state.number));
        let own_completions = |state: &FileState| {
            let mut places = self.ownership.completions.of(state.number);
            places.retain(|place| state.may_contain(*place));
            places
        };
        let mut completed: Vec<_> = unsealed().flat_map(own_completions).collect();
        // The stable sort merges sorted runs.
        completed.sort();
        completed.dedup();
        // A message found in a sealed file cannot be in an unsealed one.
        let elsewhere =
            self.sealed.values().flat_map(|it| it.ordinals(&completed)).flatten().count();
        let gone = completed.len().saturating_sub(elsewhere) as u64;
        let messages: u64 = unsealed().map(|state| state.messages).sum();
        self.ownership.recount(messages.saturating_sub(gone));
    }

    /// The length of an unsealed file's completion list.
    pub(in super::super) fn completion_count(&self, number: u32) -> u64 {
        self.ownership.completions.count(number)
    }

    /// The durable completions in an unsealed file's list whose messages precede `before`, sorted.
    pub(in super::super) fn completed_before(&self, number: u32, before: Lsn) -> Vec<Place> {
        self.ownership.completions.of(number).into_iter().filter(|(_, lsn)| *lsn < before).collect()
    }

    /// Gives `copy` the completions of `source` other than `completed`, and removes the `omitted`
    /// ones from the lists of overlapping files. The source keeps its list, because it stays valid
    /// until both checkpoints have dropped it.
    pub(in super::super) fn prepare_replacement(
        &mut self,
        source: &FileState,
        copy: Option<u32>,
        completed: &[Place],
        omitted: &[Place],
    ) {
        let overlaps = |other: &&FileState| {
            other.number != source.number
                && other.slot.start_ms < source.slot.end_ms()
                && source.slot.start_ms < other.slot.end_ms()
        };
        for other in self.files.values().filter(overlaps) {
            self.ownership.completions.forget(other.number, omitted);
        }
        if let Some(copy) = copy {
            self.ownership.completions.copy_file(source.number, copy, completed);
        }
        self.ownership.purged.add(completed);
    }

    /// Removes completions from the list of a file that has no record of them. `absent` must be
    /// sorted, and their records must have left the timerlog.
    pub(in super::super) fn forget_completions(&self, number: u32, absent: &[Place]) {
        self.ownership.purged.add(absent);
        self.ownership.completions.forget(number, absent);
    }

    pub(in super::super) fn abandon_replacement(&mut self, copy: Option<u32>) {
        copy.into_iter().for_each(|copy| self.ownership.completions.remove_file(copy));
    }

    /// Whether a message in an unsealed file has completed.
    pub(in super::super) fn is_completed(&self, number: u32, key: Place) -> bool {
        self.ownership.completions.contains(number, key)
    }

    /// Records the completion of a message that is being copied to the file of `slot`.
    pub(in super::super) fn record_completion_in(
        &mut self,
        delta: &CheckpointDelta,
        slot: Slot,
        key: Place,
    ) {
        let file = delta.states.values().find(|state| state.slot == slot && !state.sealed);
        if let Some(state) = file {
            self.ownership.completions.record(state.number, key);
        }
    }

    /// Applies the recorded completions to the completed sets of sealed files.
    pub(in super::super) fn apply_completions(&self) -> io::Result<()> {
        for (number, sealed) in &self.sealed {
            sealed.mark_completed(&self.ownership.completions.of(*number))?;
            self.ownership.completions.remove_file(*number);
        }
        Ok(())
    }

    /// The low bits of the next checkpoint's generation.
    fn next_generation(&self) -> u32 {
        (self.checkpoint.generation + 1) as u32
    }

    /// The generation that the file's completions must have at the next start.
    pub(super) fn required_completions(
        &self,
        delta: &CheckpointDelta,
        state: &FileState,
    ) -> Option<u32> {
        let newly_sealed = delta.sealed.iter().find(|(number, _)| *number == state.number);
        let sealed = newly_sealed.map(|(_, sealed)| sealed).or(self.sealed.get(&state.number));
        match sealed.is_some_and(|sealed| sealed.has_lost_completions()) {
            true => Some(self.next_generation()),
            false => self.completion_files.get(&(state.number, state.sealed)).copied(),
        }
    }

    /// Persists the completions of sealed and unsealed files.
    pub(super) fn write_completions(&mut self) -> io::Result<()> {
        let generation = self.next_generation();
        let encode = |(number, sealed): (&u32, &Arc<SealedSlot>)| {
            Some(((*number, true), self.encode_changed_set(sealed)?))
        };
        let (sets, encoded): (Vec<_>, Vec<_>) = self.sealed.iter().filter_map(encode).unzip();
        self.dir.disk.replace_all(&self.dir.far, encoded)?;
        self.sealed.values().for_each(|sealed| sealed.set_dirty(false));
        self.completion_files.extend(sets.into_iter().map(|file| (file, generation)));
        let mut lists = self.ownership.completions.changed_files();
        lists.retain(|number| !self.is_sealed(*number));
        let encode = |number: &u32| {
            let keys = self.ownership.completions.of(*number);
            let bytes = early_completions::encode(&keys, *number, generation, &self.dir.format);
            (self.dir.completion_list_path(*number), bytes)
        };
        self.dir.disk.replace_all(&self.dir.far, lists.iter().map(encode))?;
        lists.iter().for_each(|number| self.ownership.completions.set_dirty(*number, false));
        self.completion_files.extend(lists.into_iter().map(|it| ((it, false), generation)));
        Ok(())
    }

    /// Writes a completed set if it has changed.
    pub(super) fn write_completed_set(&mut self, sealed: &SealedSlot) -> io::Result<()> {
        let file = (sealed.number(), true);
        // A failed cycle may have written a set, which has been discarded since.
        self.completion_files.remove(&file);
        if let Some((path, bytes)) = self.encode_changed_set(sealed) {
            self.dir.disk.replace(&path, &bytes)?;
            self.completion_files.insert(file, self.next_generation());
        }
        sealed.set_dirty(false);
        Ok(())
    }

    fn encode_changed_set(&self, sealed: &SealedSlot) -> Option<(PathBuf, Vec<u8>)> {
        let number = sealed.number();
        let has_file = self.completion_files.contains_key(&(number, true));
        let set = sealed.unwritten_completions().filter(|set| set.count() > 0 || has_file)?;
        let bytes = set.encode(number, self.next_generation(), &self.dir.format);
        Some((self.dir.completed_set_path(number), bytes))
    }
}
