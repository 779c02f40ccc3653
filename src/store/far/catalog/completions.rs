//! Records completions and withdrawals of messages in slot files.

use std::io;
use std::io::ErrorKind::{InvalidData, UnexpectedEof};
use std::path::PathBuf;

use super::Catalog;
use super::CheckpointDelta;
use crate::clock::EpochMs;
use crate::store::counts::PendingCounts;
use crate::store::far::checkpoint::FileState;
use crate::store::far::early_completions;
use crate::store::far::sealed_slot::SealedSlot;
use crate::store::level::Slot;
use crate::store::message::{Lsn, Place};

/// Completions are recorded in chunks of this size, because requests need the same lock.
const COMPLETIONS_PER_LOCK: usize = 1_024;

/// The result of withdrawing a message from the slot files.
#[derive(Debug, PartialEq, Eq)]
pub(in super::super) enum SlotWithdrawal {
    /// The message was only in this file. Unless probing, the caller now owns it.
    File(u32),
    Completed,
    /// The message is in memory, or was until it completed.
    Elsewhere,
}

impl Catalog {
    /// Withdraws a message from its slot file. A probe changes nothing.
    ///
    /// An unsealed file has no index, so it is matched by its slot and LSN range. A matching record
    /// was either copied to a slot file or retained. This holds because the far thread seals a file
    /// before the next append once its slot has had a near message or a delivery.
    pub(in super::super) fn withdraw(
        &mut self,
        key: Place,
        is_probe: bool,
    ) -> io::Result<SlotWithdrawal> {
        if self.retained.contains(&key.1) {
            return Ok(SlotWithdrawal::Elsewhere);
        }
        if self.checkpoint.set_aside.iter().any(|state| state.may_contain(key)) {
            return Err(io::Error::other("its slot file is set aside"));
        }
        let numbers = self.unsealed.lock().files.containing(key);
        let mut unsealed = Vec::new();
        let mut is_file_missing = false;
        for number in numbers {
            let ordinal = self.search_index(number, |sealed| sealed.ordinal(key))?;
            let Some(sealed) = self.sealed.get_mut(&number) else {
                unsealed.push(number);
                continue;
            };
            is_file_missing |= sealed.index.is_file_missing;
            let Some(ordinal) = ordinal.flatten() else { continue };
            if sealed.has_lost_completions {
                return Err(io::Error::other("its slot file is corrupt; restart the proxy"));
            }
            return Ok(
                if sealed.completed.contains(ordinal)
                    || self.unsealed.lock().completions.contains(number, key)
                {
                    SlotWithdrawal::Completed
                } else if sealed.is_loaded(ordinal) {
                    SlotWithdrawal::Elsewhere
                } else {
                    sealed.mark_loaded((!is_probe).then_some(ordinal));
                    SlotWithdrawal::File(number)
                },
            );
        }
        if is_file_missing {
            return Err(io::Error::other("its slot file was missing; restore it and restart"));
        }
        if unsealed.is_empty() {
            return Ok(SlotWithdrawal::Elsewhere);
        }
        let file = self.unsealed.lock().withdraw(&unsealed, key, is_probe);
        Ok(file.map_or(SlotWithdrawal::Completed, SlotWithdrawal::File))
    }

    /// Sends the file's withdrawals to the far thread until the next checkpoint. Call it before its
    /// completions are copied, because the copy would lack a later withdrawal.
    pub(in super::super) fn stop_sharing(&self, number: u32) {
        self.unsealed.lock().shared.remove(&number);
    }

    /// See [`early_completions::EarlyCompletions::for_file`].
    pub(super) fn completions_of(&self, number: u32) -> (Vec<Place>, Vec<Place>) {
        self.unsealed.lock().completions.for_file(number)
    }

    /// Undoes a withdrawal. Returns `false` if the message is only delivered after a restart.
    pub(in super::super) fn undo_withdrawal(&mut self, key: Place) -> bool {
        self.unsealed.lock().completions.undo_withdrawal(key)
    }

    /// Counts the pending messages that are only on disk. May undercount, because a completion in
    /// the time range of an unsealed file is assumed to belong to that file.
    pub(in super::super) fn recount(&self, counts: &PendingCounts) {
        let open = self.files.keys().filter(|number| !self.sealed.contains_key(number));
        let (mut completed, earlier_withdrawals) = {
            let unsealed = self.unsealed.lock();
            (unsealed.completions.of_files(open), unsealed.withdrawals)
        };
        // The stable sort merges sorted runs.
        completed.sort();
        completed.dedup();
        let mut total = 0;
        for state in self.files.values() {
            let Some(sealed) = self.sealed.get(&state.number) else {
                total += state.messages;
                continue;
            };
            total += sealed.count_unloaded();
            // A message found in a sealed file cannot be in an unsealed one.
            completed.retain(|key| {
                let covers = (state.slot.start_ms..state.slot.end_ms()).contains(&key.0);
                !covers || !matches!(sealed.ordinal(*key), Ok(Some(_)))
            });
        }
        let unsealed = self.unsealed.lock();
        let gone = completed.len() as u64 + (unsealed.withdrawals - earlier_withdrawals);
        counts.set_far(total.saturating_sub(gone));
    }

    /// The length of an unsealed file's completion list.
    pub(in super::super) fn completion_count(&self, number: u32) -> u64 {
        self.unsealed.lock().completions.count(number)
    }

    /// The durable completions in an unsealed file's list whose messages precede `before`, sorted.
    pub(in super::super) fn completed_before(&self, number: u32, before: Lsn) -> Vec<Place> {
        let unsealed = self.unsealed.lock();
        unsealed.completions.confirmed(number).filter(|(_, lsn)| *lsn < before).collect()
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
        self.stop_sharing(source.number);
        for other in self.files.values().filter(overlaps) {
            self.unsealed.lock().completions.forget(other.number, omitted);
        }
        if let Some(copy) = copy {
            self.unsealed.lock().completions.copy_file(source.number, copy, completed);
        }
        self.unsealed.lock().purged.add(completed);
    }

    pub(in super::super) fn abandon_replacement(&mut self, copy: Option<u32>) {
        copy.into_iter().for_each(|copy| self.unsealed.lock().completions.remove_file(copy));
    }

    /// Whether a message in an unsealed file has completed.
    pub(in super::super) fn is_completed(&self, number: u32, key: Place) -> bool {
        self.unsealed.lock().completions.contains(number, key)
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
            self.unsealed.lock().completions.record(state.number, [key]);
        }
    }

    /// Records each completion for every file that covers its due time. The actual file is resolved
    /// later, in bulk.
    pub(in super::super) fn record_completions(&mut self, completions: &[(EpochMs, Lsn)]) {
        for chunk in completions.chunks(COMPLETIONS_PER_LOCK) {
            let unsealed = &mut *self.unsealed.lock();
            unsealed.completions.confirm(chunk);
            for key in chunk {
                let files = unsealed.files.covering(key.0).map(|state| state.number);
                for number in files.filter(|number| self.files.contains_key(number)) {
                    unsealed.completions.record(number, [*key]);
                }
            }
        }
    }

    /// Applies the recorded completions to the completed sets of sealed files.
    pub(in super::super) fn apply_completions(&mut self) -> io::Result<()> {
        for number in self.sealed_files() {
            if self.completion_count(number) > 0 {
                let (keys, _) = self.completions_of(number);
                self.search_index(number, |sealed| sealed.mark_completed(&keys))?;
                self.unsealed.lock().completions.remove_file(number);
            }
        }
        Ok(())
    }

    /// Runs `search` on a sealed file, and again after rebuilding its index if that is corrupt.
    /// Returns `None` if the file is not sealed.
    fn search_index<T>(
        &mut self,
        number: u32,
        search: impl Fn(&mut SealedSlot) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        let result = self.sealed.get_mut(&number).map(&search).transpose();
        if result.as_ref().is_err_and(|err| matches!(err.kind(), InvalidData | UnexpectedEof)) {
            self.rebuild_and_read(number, 0);
            return self.sealed.get_mut(&number).map(search).transpose();
        }
        result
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
        match sealed.is_some_and(|sealed| sealed.has_lost_completions) {
            true => Some(self.next_generation()),
            false => self.completion_files.get(&(state.number, state.sealed)).copied(),
        }
    }

    /// Persists the completions of sealed and unsealed files.
    pub(super) fn write_completions(&mut self) -> io::Result<()> {
        let generation = self.next_generation();
        let changed = self.sealed.iter().filter(|(number, it)| self.needs_write(**number, it));
        let sets: Vec<_> = changed.clone().map(|(number, _)| (*number, true)).collect();
        let encoded = changed.map(|(number, sealed)| self.encode_completed_set(*number, sealed));
        self.dir.disk.replace_all(&self.dir.far, encoded)?;
        self.sealed.values_mut().for_each(|sealed| sealed.dirty = false);
        self.completion_files.extend(sets.into_iter().map(|file| (file, generation)));
        let mut lists = self.unsealed.lock().completions.changed_files();
        lists.retain(|number| !self.is_sealed(*number));
        let encode = |number: &u32| {
            let keys = self.completed_before(*number, Lsn(u64::MAX));
            let bytes = early_completions::encode(&keys, *number, generation, &self.dir.format);
            (self.dir.completion_list_path(*number), bytes)
        };
        self.dir.disk.replace_all(&self.dir.far, lists.iter().map(encode))?;
        self.unsealed.lock().completions.mark_written(&lists);
        self.completion_files.extend(lists.into_iter().map(|it| ((it, false), generation)));
        Ok(())
    }

    /// Writes a completed set if it has changed.
    pub(super) fn write_completed_set(
        &mut self,
        number: u32,
        sealed: &mut SealedSlot,
    ) -> io::Result<()> {
        // A failed round may have written a set, which has been discarded since.
        self.completion_files.remove(&(number, true));
        if self.needs_write(number, sealed) {
            let (path, bytes) = self.encode_completed_set(number, sealed);
            self.dir.disk.replace(&path, &bytes)?;
            self.completion_files.insert((number, true), self.next_generation());
        }
        sealed.dirty = false;
        Ok(())
    }

    fn needs_write(&self, number: u32, sealed: &SealedSlot) -> bool {
        let has_file = self.completion_files.contains_key(&(number, true));
        sealed.dirty && !sealed.has_lost_completions && (sealed.completed.count() > 0 || has_file)
    }

    fn encode_completed_set(&self, number: u32, sealed: &SealedSlot) -> (PathBuf, Vec<u8>) {
        let bytes = sealed.completed.encode(number, self.next_generation(), &self.dir.format);
        (self.dir.completed_set_path(number), bytes)
    }
}
