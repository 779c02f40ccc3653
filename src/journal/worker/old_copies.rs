//! The copies from before a replay started again. If the broker has lost the entries and their owner
//! its disk, no other copy exists, so they are kept until the queue is known to be complete.

use std::sync::Arc;

use tokio::task::spawn_blocking;

use super::Worker;
use crate::journal::copies::{Copies, MESSAGES};
use crate::journal::record::Record;
use crate::store::Held;

pub(super) struct OldCopies {
    copies: Arc<Copies>,
    lineage: u64,
}

impl Worker {
    /// Call it before the replay is dropped. Older copies take precedence, as the more complete ones.
    pub(super) fn keep_old_copies(&mut self) {
        if let Some((replay, header)) = self.replay.as_ref().zip(self.view.header())
            && replay.copies.len() > 0
            && self.old_copies.is_none()
        {
            let (copies, lineage) = (Arc::clone(&replay.copies), header.lineage);
            self.old_copies = Some(OldCopies { copies, lineage });
        }
    }

    /// Call it at the end of the queue.
    pub(super) async fn resolve_old_copies(&mut self) -> anyhow::Result<()> {
        let Some((old, header)) = self.old_copies.as_ref().zip(self.view.header()) else {
            return Ok(());
        };
        if header.lineage != old.lineage {
            // A proxy without a directory has found the queue empty.
            return self.set_old_copies_aside().await;
        } else if self.replay.as_ref().is_some_and(|it| it.is_complete()) && !header.is_refilling {
            self.old_copies = None;
        }
        Ok(())
    }

    /// They may be outdated, so an operator must decide about them.
    pub(super) async fn set_old_copies_aside(&mut self) -> anyhow::Result<()> {
        let Some(copies) = self.old_copies.as_ref().map(|it| Arc::clone(&it.copies)) else {
            return Ok(());
        };
        let mut cursor = vec![MESSAGES];
        loop {
            let copies = Arc::clone(&copies);
            let read = move || anyhow::Ok((copies.read_page(&mut cursor)?, cursor));
            let (page, next) = spawn_blocking(read).await??;
            cursor = next;
            if page.is_empty() {
                break;
            }
            let messages = page.into_iter().filter_map(|record| {
                let Record::Hold(key, mut hold) = record else { return None };
                hold.lane.broker.clone_from(&self.queue.broker);
                Some(Held { id: key.id, hold: self.context.keys.authenticated(hold) })
            });
            self.set_aside(messages.collect(), true).await?;
        }
        self.old_copies = None;
        self.report(|it| it.is_incomplete = true);
        Ok(())
    }
}
