//! The one way of waiting messages into slot files, wherever they come from: written, closed where nothing
//! more will come, and made last by a checkpoint. Only behind that may their source let go of them.

use std::io;

use super::checkpoint_delta::Changes;
use super::compact::Emptied;
use super::{Far, ROUND_WITHIN_MS, noting};
use crate::store::message::Lsn;

impl Far {
    /// Has `fill` append messages and name the files to close, and commits that with the log's new position.
    /// If any of it fails, all is as it was.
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
        // Only the next checkpoint lets go of what this one has made needless.
        let again = changed || !self.catalog.leaving().is_empty();
        self.round_at = again.then(|| self.parts.clock.wall_ms().saturating_add(ROUND_WITHIN_MS));
        Ok(())
    }
}
