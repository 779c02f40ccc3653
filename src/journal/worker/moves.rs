//! Keeps an outdated copy of a queue from restoring completed messages.
//!
//! A slave or a snapshot can pass for a renamed broker, and the original may return later. So an
//! owner records a move in the overrides before it continues a queue under another broker name.
//! Its next entry has the overrides: a copy of the queue without that move is outdated.

use std::sync::atomic::Ordering;

use anyhow::Context;

use super::Worker;
use crate::dispatch::overrides::{Overrides, QueueMove};
use crate::journal::connection::Connection;
use crate::journal::header::EntryKind;
use crate::journal::outbox::Mode;
use crate::journal::queue::Queue;

impl Worker {
    pub(super) fn last_move(&self) -> Option<QueueMove> {
        let overrides = self.context.parts.overrides.snapshot();
        overrides.last_move(&self.queue.journal, &self.queue.broker).cloned()
    }

    /// Records a move if the queue was last written under another broker name, or if an operator
    /// has chosen this copy over the one that another owner has continued.
    pub(super) async fn record_move(&self) -> anyhow::Result<()> {
        let Some(state) = &self.state else { return Ok(()) };
        let to = self.location.as_ref().map_or(&self.queue.broker, |it| &it.broker).clone();
        let from = self.last_move().map_or_else(|| self.queue.broker.clone(), |it| it.to);
        let has_moved = match self.move_by_successor() {
            Some(_) => self.queue.skips_unreadable.load(Ordering::Acquire),
            None => from != to,
        };
        if !has_moved {
            return Ok(());
        }
        let next = QueueMove { at_ms: self.context.wall_ms(), to, owner: state.owner() };
        let journal = self.queue.journal.clone();
        let broker = self.queue.broker.clone();
        let change = move |all: &mut Overrides| all.record_move(&journal, &broker, next);
        self.context.parts.overrides.change(change).await.context("cannot write steering.json")
    }

    /// The move of an owner that has taken the queue from this directory.
    pub(super) fn move_by_successor(&self) -> Option<QueueMove> {
        let own = &self.state.as_ref()?.last.header;
        self.last_move().filter(|it| it.at_ms > own.wall_ms && own.coverage_of(it.owner).is_none())
    }

    /// A move that a standby's copies lack. Without a pending message, they restore nothing.
    pub(super) fn missed_move(&self) -> Option<QueueMove> {
        let replay = self.replay.as_ref().filter(|replay| replay.copies.len() > 0)?;
        let copied = replay.overrides.last_move(&self.queue.journal, &self.queue.broker);
        self.last_move().filter(|known| Some(known) > copied)
    }

    /// Shares what the queue says about renames with the other queues. Call it at the queue's end.
    pub(super) async fn adopt_locations(&self) -> anyhow::Result<()> {
        let Some(replay) = &self.replay else { return Ok(()) };
        let locations = replay.overrides.locations();
        if locations != Overrides::default() {
            let overrides = &self.context.parts.overrides;
            overrides.merge(&[locations]).await.context("cannot write steering.json")?;
        }
        self.report(|it| it.has_been_read = true);
        Ok(())
    }

    /// After the loss of a disk, only the journal's queue on another broker may tell of a move.
    pub(super) fn awaits_other_queues(&self) -> bool {
        let has_copies = self.replay.as_ref().is_some_and(|replay| replay.copies.len() > 0);
        let mut queues = self.queues.all();
        queues.retain(|it| it.journal == self.queue.journal && it.mode() == Mode::Local);
        queues.retain(|it| self.context.parts.cluster.master(&it.broker).is_some());
        (has_copies || self.view.last.is_none())
            && queues.iter().any(|queue| {
                let report = queue.report.lock();
                !report.has_been_read && report.problem.is_none()
            })
    }

    /// A new broker may have taken the name of a renamed one that still has the queue. A claim of
    /// the new broker's empty queue would hide those messages.
    pub(super) async fn explain_reused_name(&self) -> anyhow::Result<Option<String>> {
        let Queue { journal, broker, skips_unreadable, .. } = &*self.queue;
        let is_unknown = self.queue.is_own() && self.view.last.is_none() && self.location.is_none();
        let has_returned = self.last_move().is_some_and(|it| it.to == *broker);
        if !is_unknown || has_returned || skips_unreadable.load(Ordering::Acquire) {
            return Ok(None);
        }
        let parts = &self.context.parts;
        let overrides = parts.overrides.snapshot();
        let mut others = overrides.recorded_locations(journal, broker);
        others.retain(|it| *it != broker && parts.cluster.master(it).is_some());
        others.dedup();
        for other in others {
            let connection = Connection::open(
                (&parts.pool, &parts.cluster, &parts.clock),
                (&self.queue.topic(), other),
                None,
                self.context.keys.is_encrypting(),
            )
            .await?;
            let tail = self.read_tail(&connection).await?;
            if tail.last.is_some_and(|it| it.header.kind != EntryKind::Retire) {
                return Ok(Some(format!(
                    "{other} had the name {broker}, and still has this queue: stop the new \
                     {broker} until the queue is recovered. To give its messages up, run `journal \
                     --force-takeover {journal}`"
                )));
            }
        }
        Ok(None)
    }

    pub(super) fn explain_outdated(&self, missed: &QueueMove) -> String {
        format!(
            "this copy of the queue is outdated: it was continued on {}, where its messages may \
             have been delivered or cancelled. To restore them anyway, run `journal \
             --force-takeover {}`; pause their topics first to review them",
            missed.to, self.queue.journal
        )
    }
}
