//! Records completions and withdrawals of messages in slot files.

use std::io;
use std::path::PathBuf;

use super::Catalog;
use crate::clock::EpochMs;
use crate::store::far::checkpoint::FileState;
use crate::store::far::checkpoint_delta::Changes;
use crate::store::far::completed_set::done_path;
use crate::store::far::sealed_slot::Closed;
use crate::store::level::Slot;
use crate::store::message::{Lsn, Place};

/// The result of withdrawing a message from the slot files.
#[derive(Debug, PartialEq, Eq)]
pub(in super::super) enum Whereabouts {
    /// The message was only in this file. Unless probing, the caller now owns it.
    File(u32),
    Ended,
    /// The message is in memory, or was until it completed.
    Elsewhere,
}

impl Catalog {
    /// Withdraws a message from its slot file. An unsealed file has no index, so it is assumed to
    /// contain every message due in its slot that is not known to be completed. A probe changes
    /// nothing.
    pub(in super::super) fn take_out_one(
        &mut self,
        place: Place,
        is_probe: bool,
    ) -> io::Result<Whereabouts> {
        if self.kept.contains(&place.1) {
            return Ok(Whereabouts::Elsewhere);
        }
        let covers =
            |state: &&FileState| (state.slot.start_ms..state.slot.end_ms()).contains(&place.0);
        let numbers: Vec<_> =
            self.files.values().filter(covers).map(|state| state.number).collect();
        let mut open = None;
        for number in numbers {
            let Some(closed) = self.closed.get_mut(&number) else {
                // Mark it in every candidate file; sealing reveals which one contains it.
                let news = match is_probe {
                    true => !self.marks.contains(number, place),
                    false => self.marks.take_out(number, place),
                };
                open = Some(if news { Whereabouts::File(number) } else { Whereabouts::Ended });
                continue;
            };
            let Some(ordinal) = closed.ordinal(place)? else { continue };
            return Ok(if closed.done.contains(ordinal) || self.marks.contains(number, place) {
                Whereabouts::Ended
            } else if closed.is_out(ordinal) {
                Whereabouts::Elsewhere
            } else {
                closed.take_out((!is_probe).then_some(ordinal));
                Whereabouts::File(number)
            });
        }
        Ok(open.unwrap_or(Whereabouts::Elsewhere))
    }

    /// Undoes a withdrawal. Returns `false` if the message is only delivered after a restart.
    pub(in super::super) fn give_back(&mut self, place: Place) -> bool {
        self.marks.give_back(place)
    }

    /// Counts the pending messages that are only on disk. May undercount, because a completion in
    /// the time range of an unsealed file is assumed to belong to that file.
    pub(in super::super) fn waiting(&self) -> u64 {
        let open = self.files.keys().filter(|number| !self.closed.contains_key(number));
        let mut ended = self.marks.distinct(open);
        let mut all = 0;
        for state in self.files.values() {
            let Some(closed) = self.closed.get(&state.number) else {
                all += state.messages;
                continue;
            };
            all += closed.count_waiting();
            // A message found in a sealed file cannot be in an unsealed one.
            ended.retain(|place| {
                let covers = (state.slot.start_ms..state.slot.end_ms()).contains(&place.0);
                !covers || !matches!(closed.ordinal(*place), Ok(Some(_)))
            });
        }
        all.saturating_sub(ended.len() as u64)
    }

    /// Whether a message in an unsealed file has completed.
    pub(in super::super) fn has_ended(&self, number: u32, place: Place) -> bool {
        self.marks.contains(number, place)
    }

    /// Records the completion of a message that is being copied to the file of `slot`.
    pub(in super::super) fn note_end_in(&mut self, changes: &Changes, slot: Slot, place: Place) {
        let file = changes.states.values().find(|state| state.slot == slot && !state.closed);
        if let Some(state) = file {
            self.marks.note(state.number, [place]);
        }
    }

    /// Records each completion for every file that covers its due time. The actual file is resolved
    /// later, in bulk.
    pub(in super::super) fn note_ends(&mut self, ends: &[(EpochMs, Lsn)]) {
        self.marks.confirm(ends);
        for state in self.files.values() {
            let within = state.slot.start_ms..state.slot.end_ms();
            let here = ends.iter().filter(|(due_ms, _)| within.contains(due_ms)).copied();
            self.marks.note(state.number, here);
        }
    }

    /// Applies the recorded completions to the completed sets of sealed files.
    pub(in super::super) fn mark(&mut self) -> io::Result<()> {
        for (number, closed) in &mut self.closed {
            if self.marks.count(*number) > 0 {
                closed.mark(&self.marks.of(*number).0)?;
                self.marks.forget(*number);
            }
        }
        Ok(())
    }

    /// Persists the completions of sealed and unsealed files.
    pub(super) fn write_ends(&mut self) -> io::Result<()> {
        let changed =
            self.closed.iter().filter_map(|(number, closed)| self.done_file(*number, closed));
        self.disk.replace_all(&self.dir, changed)?;
        self.closed.values_mut().for_each(|closed| closed.dirty = false);
        let is_closed = |number| self.closed.contains_key(&number);
        self.marks.write(is_closed, (&self.dir, &self.format, &self.disk))
    }

    /// Writes a completed set if it has changed.
    pub(super) fn write_done(&self, number: u32, closed: &mut Closed) -> io::Result<()> {
        if let Some((path, bytes)) = self.done_file(number, closed) {
            self.disk.replace(&path, &bytes)?;
        }
        closed.dirty = false;
        Ok(())
    }

    /// Returns the path and contents of a completed set if it has changed.
    fn done_file(&self, number: u32, closed: &Closed) -> Option<(PathBuf, Vec<u8>)> {
        let changed = closed.dirty && closed.done.count() > 0;
        changed.then(|| (done_path(&self.dir, number), closed.done.encode(number, &self.format)))
    }
}
