//! What has ended in the files, before their time or after it.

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

/// What the files know of a message.
#[derive(Debug, PartialEq, Eq)]
pub(in super::super) enum Whereabouts {
    /// Only this file had it; now nobody does.
    File(u32),
    Ended,
    /// Memory has it, or had.
    Elsewhere,
}

impl Catalog {
    /// Takes a message out of the file that has it. Where that has no index yet, one that was accepted for
    /// its time and is not known to have ended must be in it. A probe changes nothing.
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
                // Which of several it is in shows when they are closed.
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

    /// One that was taken out has not ended; whether it comes without a restart.
    pub(in super::super) fn give_back(&mut self, place: Place) -> bool {
        self.marks.give_back(place)
    }

    /// Messages that only the files have. Of a file that is not closed it is not known whether what ended
    /// in its time was in it, so there may be some more.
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
            // What a closed file has was in no other.
            ended.retain(|place| {
                let covers = (state.slot.start_ms..state.slot.end_ms()).contains(&place.0);
                !covers || !matches!(closed.ordinal(*place), Ok(Some(_)))
            });
        }
        all.saturating_sub(ended.len() as u64)
    }

    /// Whether a message in a file that is not closed has ended.
    pub(in super::super) fn has_ended(&self, number: u32, place: Place) -> bool {
        self.marks.contains(number, place)
    }

    /// A message that is being copied into the file of a slot has ended.
    pub(in super::super) fn note_end_in(&mut self, changes: &Changes, slot: Slot, place: Place) {
        let file = changes.states.values().find(|state| state.slot == slot && !state.closed);
        if let Some(state) = file {
            self.marks.note(state.number, [place]);
        }
    }

    /// Notes ends. Which of the files of that time a message is in is looked up later, for many at
    /// once.
    pub(in super::super) fn note_ends(&mut self, ends: &[(EpochMs, Lsn)]) {
        self.marks.confirm(ends);
        for state in self.files.values() {
            let within = state.slot.start_ms..state.slot.end_ms();
            let here = ends.iter().filter(|(due_ms, _)| within.contains(due_ms)).copied();
            self.marks.note(state.number, here);
        }
    }

    /// Marks the ends noted in the completed sets.
    pub(in super::super) fn mark(&mut self) -> io::Result<()> {
        for (number, closed) in &mut self.closed {
            if self.marks.count(*number) > 0 {
                closed.mark(&self.marks.of(*number).0)?;
                self.marks.forget(*number);
            }
        }
        Ok(())
    }

    /// Writes what has ended in closed files, and in the others.
    pub(super) fn write_ends(&mut self) -> io::Result<()> {
        let changed =
            self.closed.iter().filter_map(|(number, closed)| self.done_file(*number, closed));
        self.disk.replace_all(&self.dir, changed)?;
        self.closed.values_mut().for_each(|closed| closed.dirty = false);
        let is_closed = |number| self.closed.contains_key(&number);
        self.marks.write(is_closed, (&self.dir, &self.format, &self.disk))
    }

    /// Writes a completed set that has changed.
    pub(super) fn write_done(&self, number: u32, closed: &mut Closed) -> io::Result<()> {
        if let Some((path, bytes)) = self.done_file(number, closed) {
            self.disk.replace(&path, &bytes)?;
        }
        closed.dirty = false;
        Ok(())
    }

    /// The file of a completed set that has changed.
    fn done_file(&self, number: u32, closed: &Closed) -> Option<(PathBuf, Vec<u8>)> {
        let changed = closed.dirty && closed.done.count() > 0;
        changed.then(|| (done_path(&self.dir, number), closed.done.encode(number, &self.format)))
    }
}
