//! Keeps the disk space of a standby's copies in proportion to the owner's pending messages.

use std::sync::Arc;

use anyhow::bail;
use tokio::task::JoinHandle;

use super::{Standby, Worker};
use crate::journal::host::Connection;
use crate::store::HoldError;

/// The latest attempt to free the space of completed messages.
pub(super) struct Reclaim {
    base_offset: u64,
    task: JoinHandle<()>,
}

impl Worker {
    /// Fails while the disk is low. The copies may be the cause, so they are dropped once the queue
    /// has replaced all of them.
    pub(super) async fn check_space(
        &mut self,
        standby: &mut Standby,
        connection: &Connection,
    ) -> anyhow::Result<()> {
        let Some(low @ HoldError::LowSpace { .. }) = self.context.store().rejection() else {
            return Ok(());
        };
        if self.view.header().is_none() {
            return Ok(());
        }
        let tail = self.read_tail(connection).await?;
        let is_replaced = tail.last.as_ref().is_some_and(|last| {
            let header = &last.header;
            header.base.offset >= self.view.next
                && self.view.header().is_some_and(|it| header.coverage_of(it.owner).is_some())
        });
        if is_replaced && tail.has_all_messages() {
            self.drop_replay(standby);
        }
        bail!("cannot keep copies: {low}")
    }

    /// Starts to free space in the background after each compaction pass of the owner.
    pub(super) fn reclaim_space(&mut self, standby: &mut Standby) {
        let Some((replay, header)) = standby.replay.as_ref().zip(self.view.header()) else {
            return;
        };
        let base_offset = header.base.offset;
        let is_waiting = |it: &Reclaim| it.base_offset == base_offset || !it.task.is_finished();
        if standby.reclaim.as_ref().is_some_and(is_waiting) {
            return;
        }
        let copies = Arc::clone(&replay.copies);
        let live_bytes = header.replay_bytes();
        let task = tokio::spawn(async move {
            if let Err(err) = copies.run(move |copies| copies.reclaim(live_bytes)).await {
                tracing::warn!(%err, "cannot free space in journal/copies");
            }
        });
        standby.reclaim = Some(Reclaim { base_offset, task });
    }
}
