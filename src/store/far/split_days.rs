//! Splits day files into hour files in one sequential pass. After each step, a checkpoint commits
//! the new lengths of the hour files together with the split offset of the day file.

use std::collections::BTreeMap;
use std::io;

use super::slot_file::{BlockBuilder, HEADER_LEN};
use super::{Far, corruption_reporter};
use crate::disk::access::if_exists;
use crate::store::level::{Level, Slot};

/// Bytes of a day file that are split per checkpoint.
const SPLIT_STEP_BYTES: u64 = 64 << 20;

impl Far {
    /// Runs one step on the first day file that needs splitting. Returns `false` if there is none.
    pub(super) fn split(&mut self) -> io::Result<bool> {
        let Some(mut state) = self.days_to_split().next().copied() else {
            return Ok(false);
        };
        // Keep the checkpoint position, because there may be uncopied messages.
        let position = self.catalog.position();
        let Some(file) = if_exists(self.catalog.file(state.number))? else {
            // Sealing reports the missing file and its messages.
            self.write_and_commit(position, |_, _| Ok((vec![state.number], ())))?;
            return Ok(true);
        };
        self.catalog.stop_sharing(state.number);
        let from = state.split.max(HEADER_LEN);
        let mut on_corruption = corruption_reporter(&self.ctx.metrics);
        let mut blocks: BTreeMap<Slot, BlockBuilder> = BTreeMap::new();
        let mut completions = Vec::new();
        let mut has_bad_record = false;
        let mut end = from;
        for header in file.blocks(from..from + SPLIT_STEP_BYTES, state.len) {
            header.corruptions.iter().for_each(|it| on_corruption(&file.path, *it));
            file.records(&header, &mut |entry, record| {
                let lane = header.lanes.lanes().get(entry.lane as usize);
                let (Some(lane), Some(record)) = (lane, record) else {
                    has_bad_record = true;
                    return on_corruption(&file.path, entry.corruption());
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
        self.write_and_commit(position, |far, delta| {
            let mut since = far.ctx.clock.monotonic();
            far.catalog.append(delta, blocks, &mut || {
                Self::throttle(&far.ctx, far.uncopied.len(), &mut since)
            })?;
            for (slot, key) in completions {
                far.catalog.record_completion_in(delta, slot, key);
            }
            if has_bad_record || (end >= state.len && state.messages > 0) {
                far.catalog.mark_loss(state.slot);
            }
            if end >= state.len {
                delta.lost += std::mem::take(&mut state.messages);
            }
            delta.set(state);
            Ok((Vec::new(), ()))
        })?;
        let day_ms = state.slot.start_ms;
        tracing::debug!(day_ms, bytes = end, total = state.len, "split day file");
        Ok(true)
    }
}
