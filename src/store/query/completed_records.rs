//! Tells from the indexes which records of a much-used key have completed, so that they are not read.

use std::collections::{BTreeSet, HashSet};

use super::Finder;
use super::key_index::SlotLocation;
use crate::store::far::completed_in_sealed;
use crate::store::message::Lsn;

/// Reading a record costs about as much as scanning this many entries of a list.
const ENTRIES_PER_READ: usize = 256;

impl Finder {
    /// Returns those of `records` that are known to be neither pending nor withdrawn. `in_slots`
    /// has the locations of those in slot files.
    pub(super) fn completed_among(
        &self,
        records: &BTreeSet<Lsn>,
        in_slots: &[SlotLocation],
    ) -> HashSet<Lsn> {
        let is_completed_in_log = |lsn: &Lsn| {
            let (seq, offset) = self.files.format.locate(*lsn);
            self.files.segments.get(seq).is_some_and(|it| it.completed.lock().contains(offset))
        };
        let mut completed: HashSet<_> =
            records.iter().copied().filter(is_completed_in_log).collect();
        let rest = in_slots.iter().filter(|it| !completed.contains(&it.lsn)).copied().collect();
        completed.extend(
            self.completed_in_same_slots(rest).into_iter().filter(|it| records.contains(it)),
        );
        // Check this last, because a message stays withdrawn until its completion is durable.
        let Some(withdrawn) = self.withdrawn.records() else { return HashSet::new() };
        for lsn in &withdrawn {
            completed.remove(lsn);
        }
        completed
    }

    /// Completed records that are due at about the same time as one of `locations`.
    fn completed_in_same_slots(&self, mut locations: Vec<SlotLocation>) -> Vec<Lsn> {
        locations.sort_unstable_by_key(|it| it.ten_minutes);
        let mut completed = Vec::new();
        for group in locations.chunk_by(|a, b| a.ten_minutes == b.ten_minutes) {
            let limit = group.len() * ENTRIES_PER_READ;
            completed.extend(self.unsealed.lock().completed_from(group[0].start_ms()).take(limit));
        }
        for state in self.key_index.latest().iter().flat_map(|it| &it.files).filter(|it| it.sealed)
        {
            let limit = SlotLocation::in_slot(&locations, &state.slot).len() * ENTRIES_PER_READ;
            if state.messages < limit as u64 {
                let read = completed_in_sealed(&self.files.far_dir, state, &self.files.format);
                completed.extend(read.unwrap_or_default());
            }
        }
        completed
    }
}
