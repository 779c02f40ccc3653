//! Handles a queue that lacks changes from an unfinished load. The store has them, but lacks other
//! messages, so it cannot refill the queue. An operator must decide.

use std::time::Duration;

use super::read::QueueTail;
use super::{Claim, Worker};
use crate::api::journal::Replication;
use crate::clock::since_boot;
use crate::journal::header::EntryHeader;
use crate::journal::host::Connection;
use crate::journal::view::{LastEntry, QueueView, takeover_timeout};

impl Worker {
    /// Returns whether changes are missing. If this directory has written the last entry, a refill
    /// announcement then keeps every proxy from claiming the queue without force.
    pub(super) async fn report_lost_changes(
        &mut self,
        claim: &mut Claim,
        connection: &Connection,
        tail: &mut QueueTail,
    ) -> anyhow::Result<bool> {
        let replication = connection.facts().replication;
        let last =
            tail.last.clone().filter(|it| self.lacks_changes(claim, &it.header, replication));
        let Some(last) = last else { return Ok(false) };
        self.record_loss().await?;
        if let Some(next) = &mut claim.next_standby {
            next.distrust(tail.max);
        }
        if !last.header.is_refilling
            && tail.unreadable.is_none()
            && self.is_from_stopped_writer(claim, &last)
        {
            self.view = QueueView::at(tail.max, Some(last), since_boot());
            // So that a restart finds the same result.
            claim.state.needs_reset = true;
            self.save(claim).await?;
            // The announcement registers this process, although it journals no message.
            claim.limit_before_announcement.get_or_insert(claim.state.log_limit());
            self.announce_refill(claim, connection).await?;
            *tail = self.read_tail(connection).await?;
        }
        Ok(true)
    }

    fn lacks_changes(&self, claim: &Claim, last: &EntryHeader, replication: Replication) -> bool {
        let state = &claim.state;
        let known = self.view.header().unwrap_or(&state.last.header);
        // A broker that replicates loses only entries that it has not acknowledged with 0.
        let is_behind = replication == Replication::None
            && known.coverage_of(last.owner).is_some()
            && last.changes < known.changes;
        let needs_refill = last.owner == state.owner() && (last.is_refilling || state.needs_reset);
        !state.is_loaded && (is_behind || needs_refill)
    }

    /// Whether the entry is this directory's, and not that of a running original.
    fn is_from_stopped_writer(&self, claim: &Claim, last: &LastEntry) -> bool {
        let header = &last.header;
        let own = &self.context.process;
        let age = Duration::from_millis(self.context.wall_ms().abs_diff(header.wall_ms));
        claim.state.writer_of(header).is_some_and(|writer| {
            (writer.lock.is_some() && writer.lock == own.lock)
                || age >= takeover_timeout(header.lease())
        })
    }
}
