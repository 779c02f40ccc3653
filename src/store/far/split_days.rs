//! Splits day files into hour files in one sequential pass. After each step, a checkpoint commits
//! the new lengths of the hour files together with the split offset of the day file.

use std::collections::BTreeMap;
use std::io;

use super::Far;
use super::slot_file::{BlockBuilder, HEADER_LEN};
use crate::disk::access::if_exists;
use crate::store::level::{Level, Slot};

/// Bytes of a day file that are split per checkpoint.
const SPLIT_STEP_BYTES: u64 = 64 << 20;

impl Far {
    /// Runs one step on the first day file that needs splitting.
    pub(super) fn split(&mut self) -> io::Result<()> {
        let Some(mut state) = self.days_to_split().next().copied() else {
            return Ok(());
        };
        // Keep the checkpoint position, because there may be uncopied messages.
        let position = self.catalog.position();
        let mut delta = self.catalog.begin();
        let Some(file) = if_exists(self.catalog.file(state.number))? else {
            // Sealing reports the missing file and its messages.
            self.catalog.seal(&mut delta, state.number)?;
            return self.commit(delta, position);
        };
        let from = state.split.max(HEADER_LEN);
        let mut blocks: BTreeMap<Slot, BlockBuilder> = BTreeMap::new();
        let mut completions = Vec::new();
        let mut has_bad_record = false;
        let mut end = from;
        for header in file.blocks(from..from + SPLIT_STEP_BYTES, state.len) {
            header
                .corruptions
                .iter()
                .for_each(|it| self.catalog.report_corruption(&file.path, *it));
            file.records(&header, &mut |entry, record| {
                let lane = header.lanes.lanes().get(entry.lane as usize);
                let (Some(lane), Some(record)) = (lane, record) else {
                    has_bad_record = true;
                    return self.catalog.report_corruption(&file.path, entry.corruption());
                };
                let slot = Slot::of(Level::Hour, entry.due_ms);
                if self.catalog.is_completed(state.number, entry.key()) {
                    // Carry the completion over to the hour file.
                    completions.push((slot, entry.key()));
                }
                let hour = blocks.entry(slot).or_default();
                hour.add(entry.due_ms, lane, record);
            });
            end = header.end;
        }
        let moved: u64 = blocks.values().map(BlockBuilder::count).sum();
        state.split = end;
        state.messages = state.messages.saturating_sub(moved);
        self.catalog.append(&mut delta, blocks, &mut self.throttle())?;
        for (slot, key) in completions {
            self.catalog.record_completion_in(&delta, slot, key);
        }
        if has_bad_record || (end >= state.len && state.messages > 0) {
            self.catalog.mark_loss(state.slot);
        }
        if end >= state.len {
            delta.lost += std::mem::take(&mut state.messages);
        }
        delta.states.insert(state.number, state);
        self.commit(delta, position)?;
        let day_ms = state.slot.start_ms;
        tracing::debug!(day_ms, bytes = end, total = state.len, "split day file");
        Ok(())
    }
}
