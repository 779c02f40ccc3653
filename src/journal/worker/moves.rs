//! Keeps an outdated copy of a queue from restoring completed messages.
//!
//! A slave or a snapshot can pass for a renamed broker, and the original may return later. So an
//! owner records a move in the overrides before it continues a queue under another broker name.
//! Its next entry has the overrides: a copy of the queue without that move is outdated.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use anyhow::Context;

use super::{Claim, Standby, Worker};
use crate::dispatch::overrides::{Overrides, QueueMove};
use crate::journal::queue::Queue;

impl Worker {
    pub(super) fn last_move(&self) -> Option<QueueMove> {
        let overrides = self.context.parts.overrides.snapshot();
        overrides.last_move(&self.queue.journal, &self.queue.broker).cloned()
    }

    /// Records a move if the queue was last written under another broker name, or if an operator
    /// has chosen this copy over the one that another owner has continued.
    pub(super) async fn record_move(&self, claim: &Claim) -> anyhow::Result<()> {
        let to = self.connected_broker().to_owned();
        let from = self.last_move().map_or_else(|| self.queue.broker.clone(), |it| it.to);
        let has_moved = match self.move_by_successor(claim) {
            Some(_) => self.queue.skips_unreadable.load(Ordering::Acquire),
            None => from != to,
        };
        if !has_moved {
            return Ok(());
        }
        let next = QueueMove { at_ms: self.context.wall_ms(), to, owner: claim.state.owner() };
        let journal = self.queue.journal.clone();
        let broker = self.queue.broker.clone();
        let change = move |all: &mut Overrides| all.record_move(&journal, &broker, next);
        self.context.parts.overrides.change(change).await.context("cannot write steering.json")
    }

    /// The move of an owner that has taken the queue from this directory.
    pub(super) fn move_by_successor(&self, claim: &Claim) -> Option<QueueMove> {
        let own = &claim.state.last.header;
        self.last_move().filter(|it| it.at_ms > own.wall_ms && own.coverage_of(it.owner).is_none())
    }

    /// A move that a standby's copies lack. Without a pending message, they restore nothing.
    pub(super) fn missed_move(&self, standby: &Standby) -> Option<QueueMove> {
        let replay = standby.replay.as_ref().filter(|replay| replay.copies.len() > 0)?;
        let copied = replay.overrides.last_move(&self.queue.journal, &self.queue.broker);
        self.last_move().filter(|known| Some(known) > copied)
    }

    /// Shares what the queue says about renames with the other queues. Call it at the queue's end.
    pub(super) async fn adopt_locations(&self, standby: &Standby) -> anyhow::Result<()> {
        let Some(replay) = &standby.replay else { return Ok(()) };
        let locations = replay.overrides.locations();
        if locations != Overrides::default() {
            let overrides = &self.context.parts.overrides;
            overrides.merge(&[locations]).await.context("cannot write steering.json")?;
        }
        let is_readable = self.view.unreadable.is_none() && !replay.has_unreadable_gap();
        self.report(|it| it.has_been_read |= is_readable);
        Ok(())
    }

    /// The current names of the other brokers that have had this queue.
    pub(super) fn former_holders(&self) -> BTreeSet<String> {
        let Queue { journal, broker, .. } = &*self.queue;
        let parts = &self.context.parts;
        let overrides = parts.overrides.snapshot();
        let ruled_out = self.report(|it| it.ruled_out.clone());
        let mut names = BTreeSet::new();
        for name in overrides.recorded_locations(journal, broker) {
            if parts.cluster.master(name).is_some() {
                names.insert(name.clone());
            } else if let Some(current) = overrides.renamed.get(name) {
                names.insert(current.clone());
            } else if ruled_out.iter().all(|it| it.broker != *name) {
                names.insert(name.clone());
            }
        }
        names.remove(broker);
        names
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
