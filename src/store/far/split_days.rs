//! Splits day files into hour files in one sequential pass. After each step, a checkpoint commits
//! the new lengths of the hour files together with the split offset of the day file.

use std::collections::BTreeMap;
use std::io;

use super::slot_file::{Block, HEADER_LEN, Head};
use super::{Far, noting};
use crate::store::level::{Level, Slot};
use crate::store::log::record::Codec;

/// Bytes of a day file that are split per checkpoint.
const STRETCH: u64 = 64 << 20;

impl Far {
    /// Runs one step on the first day file that needs splitting. Returns `false` if there is none.
    pub(super) fn split(&mut self) -> io::Result<bool> {
        let Some(mut state) = self.days_to_split().next().copied() else {
            return Ok(false);
        };
        // Keep the checkpoint position, because there may be uncopied messages.
        let position = self.catalog.position();
        let codec = Codec::new(self.parts.format.store_id);
        let file = match self.catalog.file(state.number) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => {
                // Sealing reports the missing file and its messages.
                self.refile(position, |_, _| Ok((vec![state.number], ())))?;
                return Ok(true);
            }
            file => file?,
        };
        let from = state.split.max(HEADER_LEN);
        let mut note = noting(&self.parts.metrics);
        let mut blocks: BTreeMap<Slot, Block> = BTreeMap::new();
        let mut ended = Vec::new();
        let mut block = |head: Head| {
            file.records(&head, &codec, &mut |entry, record| {
                let lane = head.lanes.lanes().get(entry.lane as usize);
                let (Some(lane), Some(record)) = (lane, record) else {
                    return note(&file.path, entry.bad());
                };
                let slot = Slot::of(Level::Hour, entry.due_ms);
                if self.catalog.has_ended(state.number, entry.key()) {
                    // Carry the completion over to the hour file.
                    ended.push((slot, entry.key()));
                }
                let hour = blocks.entry(slot).or_default();
                hour.add(entry.due_ms, lane, record);
            });
            Ok(())
        };
        let mut bad = noting(&self.parts.metrics);
        let mut bad = |found| bad(&file.path, found);
        let end = file.walk(from, from + STRETCH, state.len, &codec, &mut block, &mut bad)?;
        let moved: u64 = blocks.values().map(Block::count).sum();
        state.split = end;
        state.messages = state.messages.saturating_sub(moved);
        self.refile(position, |far, changes| {
            let mut since = far.parts.clock.monotonic();
            far.catalog.append(changes, blocks, &mut || {
                Self::pace(&far.parts, far.fresh.len(), &mut since)
            })?;
            for (slot, place) in ended {
                far.catalog.note_end_in(changes, slot, place);
            }
            if end >= state.len {
                changes.lost += std::mem::take(&mut state.messages);
            }
            changes.set(state);
            Ok((Vec::new(), ()))
        })?;
        tracing::debug!(
            day_ms = state.slot.start_ms,
            bytes = end,
            total = state.len,
            "split day file"
        );
        Ok(true)
    }
}
