//! Copies a queue before its messages are removed from the store. Unless another proxy has claimed
//! the queue, its entries would otherwise be the only copy, and the broker can delete them.

use anyhow::Context;

use super::replay::Replay;
use super::{Claim, Standby, Worker};
use crate::clock::since_boot;
use crate::journal::copies::Copies;
use crate::journal::host::Connection;
use crate::journal::view::{LastEntry, QueueView};

/// The standby that the worker becomes after the removal, and its position in the queue.
#[derive(Default)]
pub(super) struct NextStandby {
    standby: Standby,
    view: QueueView,
}

impl NextStandby {
    /// Continues from the copies of a claim, which reflect the entries up to `last`.
    pub(super) fn continuing(replay: Replay, last: LastEntry) -> Self {
        Self {
            standby: Standby { replay: Some(replay), ..Standby::default() },
            view: QueueView::at(last.offset + 1, Some(last), since_boot()),
        }
    }

    pub(super) fn into_standby(self) -> Standby {
        self.standby
    }

    /// Records a gap before `offset`, so that the next claim needs a forced takeover.
    pub(super) fn mark_gap_before(&mut self, offset: u64) {
        if let Some(replay) = &mut self.standby.replay {
            replay.gap = Some((offset, None));
        }
    }
}

impl Worker {
    /// Returns when the copies are durable, or the worker is done. After an error, the next call
    /// resumes the copy.
    pub(super) async fn copy_before_removal(
        &mut self,
        claim: &mut Claim,
        connection: &Connection,
    ) -> anyhow::Result<()> {
        claim.stop_load().await;
        let next = claim.next_standby.get_or_insert_default();
        // Use a separate view, because the claim's position is saved with the ownership state.
        std::mem::swap(&mut self.view, &mut next.view);
        let result = self.copy_queue(&mut next.standby, connection).await;
        std::mem::swap(&mut self.view, &mut next.view);
        result
    }

    async fn copy_queue(
        &mut self,
        standby: &mut Standby,
        connection: &Connection,
    ) -> anyhow::Result<()> {
        self.prepare_replay(standby, connection).await?;
        let mut prefetched = None;
        while !self.is_done() {
            match self.copy_page(standby, connection, &mut prefetched).await? {
                Some(true) => break,
                Some(false) => {}
                None => self.start_replay(standby, connection).await?,
            }
        }
        let replay = standby.replay.as_ref().context("the replay has stopped")?;
        replay.copies.run(Copies::flush).await.context("cannot save journal/copies")
    }

    /// Call it when the claim has ended.
    pub(super) fn take_next_standby(&mut self, claim: &mut Claim) -> Box<Standby> {
        let mut standby = Standby::default();
        if let Some(next) = claim.next_standby.take() {
            self.view = next.view;
            standby = next.standby;
        }
        // Keep the dropped copies if the broker returned before they could be set aside.
        standby.old_copies = claim.dropped_copies.old_copies.take().or(standby.old_copies);
        Box::new(standby)
    }
}
