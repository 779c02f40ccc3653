//! The single write path to slot files, shared by copying, splitting and compaction: append, seal,
//! then commit a checkpoint. The source may release its messages only after the commit.

use std::io;

use super::checkpoint_delta::Changes;
use super::compact::Emptied;
use super::{Far, ROUND_WITHIN_MS, noting};
use crate::store::message::Lsn;

impl Far {
    /// Calls `fill`, which appends messages and returns the files to seal, then commits with the
    /// new timerlog `position`. Nothing takes effect if a step fails.
    pub(super) fn refile<T>(
        &mut self,
        position: Lsn,
        fill: impl FnOnce(&mut Self, &mut Changes) -> io::Result<(Vec<u32>, T)>,
    ) -> io::Result<T> {
        let mut changes = self.catalog.begin();
        let (complete, filled) = fill(self, &mut changes)?;
        for number in complete {
            self.catalog.close(&mut changes, number, &mut noting(&self.parts.metrics))?;
        }
        self.commit(changes, position)?;
        Ok(filled)
    }

    fn commit(&mut self, changes: Changes, position: Lsn) -> io::Result<()> {
        self.parts.metrics.store_far_bytes.inc_by(changes.bytes);
        let changed = changes.bytes > 0 || position != self.catalog.position();
        self.catalog.now_ms = self.parts.clock.wall_ms();
        let safe = self.catalog.commit(changes, position, self.oldest)?;
        self.recount = true;
        (self.parts.follower)(&self.catalog.checkpoint);
        self.parts.queue.checkpointed(safe);
        if let Some(Emptied { upto, unread }) = self.emptied.take() {
            self.parts.queue.moved(upto, unread);
        }
        self.parts.moved.forget(self.catalog.leaving());
        self.parts.metrics.store_checkpoints.inc();
        self.parts.metrics.store_slot_files.set(self.catalog.files().count() as i64);
        // Data made obsolete by this checkpoint is only released by the next, so schedule one.
        let again = changed || !self.catalog.leaving().is_empty();
        self.round_at = again.then(|| self.parts.clock.wall_ms().saturating_add(ROUND_WITHIN_MS));
        Ok(())
    }
}
