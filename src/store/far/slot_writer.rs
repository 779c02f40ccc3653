//! The single write path to slot files, shared by copying, splitting and compaction: append, seal,
//! then commit a checkpoint. The source may release its messages only after the commit.

use std::io;

use super::checkpoint_delta::CheckpointDelta;
use super::compact_log::CompactionResult;
use super::{Far, MAX_ROUND_DELAY_MS, corruption_reporter};
use crate::store::message::Lsn;

impl Far {
    /// Calls `fill`, which appends messages and returns the files to seal, then commits with the
    /// new timerlog `position`. Nothing takes effect if a step fails.
    pub(super) fn write_and_commit<T>(
        &mut self,
        position: Lsn,
        fill: impl FnOnce(&mut Self, &mut CheckpointDelta) -> io::Result<(Vec<u32>, T)>,
    ) -> io::Result<T> {
        let mut delta = self.catalog.begin();
        let (to_seal, result) = fill(self, &mut delta)?;
        for number in to_seal {
            self.catalog.seal(&mut delta, number, &mut corruption_reporter(&self.ctx.metrics))?;
        }
        self.commit(delta, position)?;
        Ok(result)
    }

    fn commit(&mut self, mut delta: CheckpointDelta, position: Lsn) -> io::Result<()> {
        self.ctx.metrics.store_far_bytes.inc_by(delta.bytes);
        let changed = delta.bytes > 0 || position != self.catalog.position();
        self.catalog.now_ms = self.ctx.clock.wall_ms();
        delta.cancels.extend(self.ctx.inbox.cancels.before(position));
        let safe_position = self.catalog.commit(delta, position, self.oldest)?;
        self.needs_recount = true;
        self.compactor.schedule(self.catalog.now_ms);
        (self.ctx.on_checkpoint)(&self.catalog.checkpoint);
        self.ctx.inbox.cancels.remove_before(position);
        self.ctx.queue.report_checkpoint(safe_position);
        if let Some(CompactionResult { upto, unreadable: unread }) = self.compaction.take() {
            self.ctx.queue.report_compacted(upto, unread);
        }
        self.ctx.relocations.remove_files(self.catalog.obsolete_files());
        self.ctx.metrics.store_checkpoints.inc();
        self.ctx.metrics.store_slot_files.set(self.catalog.files().count() as i64);
        // Data made obsolete by this checkpoint is only released by the next, so schedule one.
        let needs_another = changed || !self.catalog.obsolete_files().is_empty();
        self.round_at =
            needs_another.then(|| self.ctx.clock.wall_ms().saturating_add(MAX_ROUND_DELAY_MS));
        Ok(())
    }
}
