//! Continues a queue on a broker that has returned under a new name.
//!
//! The topic then has the entries of two queues. Each entry's tag covers its broker name, so each
//! queue skips the other's, and keeps its own owner and lease. A clone has such entries too, so a
//! proxy that knows the queue needs its last entry there, or a recorded rename.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use tokio::time::sleep;

use super::POLL_INTERVAL;
use super::context::QueueContext;
use super::link::Link;
use super::read::QueueTail;
use crate::journal::broker::view::QueueView;
use crate::journal::format::entry::{Entry, EntryCodec, digest};
use crate::journal::queue::Queue;
use crate::journal::queue::state::Location;
use crate::overrides::{Overrides, QueueMove};

/// How long a queue stays in use after a move. A retire entry makes standbys forget which
/// transactions were held, so it must wait until brokers have stopped checking back, which takes
/// about 15 minutes.
const MIN_CONTINUATION_MS: i64 = 3_600_000;

impl Link {
    /// The current name of the broker on which this worker uses the queue.
    pub(super) fn connected_broker(&self) -> &str {
        self.location.as_ref().map_or(&self.ctx.queue.broker, |it| &it.broker)
    }

    pub(super) fn rule_out(&self) {
        if let Some(location) = &self.location {
            self.ctx.queue.rule_out(location);
        }
    }

    /// Updates the location from the current overrides. Returns false if the queue must be looked
    /// for on another broker.
    pub(super) fn follow_location(&mut self) -> bool {
        let Some(used) = &self.location else { return true };
        let latest = self.ctx.journal.other_location(&self.ctx.queue.state().name);
        let Some(latest) = latest.filter(|it| it.broker == used.broker) else { return false };
        self.location = Some(latest);
        true
    }

    /// Returns whether the other broker has the queue. A missing queue is an error if this proxy
    /// has seen any of its entries.
    pub(super) async fn find_at_location(
        &self,
        view: &QueueView,
        has_tenure: bool,
    ) -> anyhow::Result<bool> {
        let Some(location) = self.location.clone() else { return Ok(true) };
        let is_unknown = view.last.is_none();
        let may_search =
            (is_unknown || location.is_recorded) && !self.ctx.is_ruled_out(Some(&location));
        if !(self.has_last_entry(view).await?
            || (may_search && self.has_any_entry(has_tenure).await?))
        {
            self.rule_out();
            let other = &location.broker;
            ensure!(is_unknown, "the broker has no master, and {other} does not have its journal");
            return Ok(false);
        }
        self.ctx.queue.mark_found_at(&location.broker);
        if is_unknown {
            self.ctx.clear_warnings_of(&location.broker);
        }
        Ok(true)
    }

    async fn has_last_entry(&self, view: &QueueView) -> anyhow::Result<bool> {
        let Some(last) = &view.last else { return Ok(false) };
        let (min, max) = self.connection.bounds().await?;
        if !(min..max).contains(&last.offset) {
            return Ok(false);
        }
        let pulled = self.connection.pull(last.offset, 1).await?;
        Ok(pulled.bodies.first().is_some_and(|body| digest(body) == last.digest))
    }

    /// An unreadable entry may be this queue's, so it counts. The search may read the whole topic,
    /// so a forced redirect does not wait for it.
    async fn has_any_entry(&self, has_tenure: bool) -> anyhow::Result<bool> {
        let is_forced =
            || self.ctx.journal.parts.overrides.current().is_forced(&self.ctx.queue.broker);
        let forced = async {
            while !is_forced() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = forced, if has_tenure => bail!("the broker has no master"),
            tail = self.read_tail() => {
                tail.map(|it| it.last.is_some() || it.unreadable.is_some())
            }
        }
    }

    /// Whether the queue has a former name, and is no longer needed. A requested compaction would
    /// drop the completed transactions from it anyway.
    pub(super) fn should_auto_retire(&self) -> bool {
        if self.location.is_none() || !self.ctx.queue.stored.lock().is_empty {
            return false;
        }
        let age_ms =
            self.ctx.last_move().map(|it| self.ctx.journal.wall_ms().saturating_sub(it.at_ms));
        age_ms >= Some(MIN_CONTINUATION_MS)
            || self.ctx.queue.commands.wants_compaction.load(Ordering::Acquire)
    }

    /// Whether the entry belongs to this journal's queue under another known broker name.
    pub(super) fn is_of_other_queue(&self, offset: u64, body: &Bytes) -> bool {
        let topic = self.ctx.queue.topic();
        let is_valid_for = |name: &str| {
            let entry = EntryCodec::new(&topic, name).open(offset, body, &self.ctx.journal.keys);
            matches!(entry, Entry::Valid(_) | Entry::HandbackRequest(_))
        };
        let queues = self.ctx.queues.of_journal(&self.ctx.queue.journal);
        let names = queues.iter().map(|queue| queue.broker.as_str());
        let others = names.filter(|name| *name != self.ctx.queue.broker);
        let unlisted = self.connection.unlisted_name();
        others.chain(unlisted).any(is_valid_for)
    }

    /// Whether the topic has been used only under other broker names.
    pub(super) fn is_new_name(&self, tail: &QueueTail) -> bool {
        let Some((offset, body)) = &tail.tag_mismatch else { return false };
        tail.last.is_none() && self.is_of_other_queue(*offset, body)
    }

    /// Records a move if the queue was last written under another broker name.
    pub(super) async fn record_move(&self, owner: u64) -> anyhow::Result<()> {
        let to = self.connected_broker().to_owned();
        let from = self.ctx.last_move().map_or_else(|| self.ctx.queue.broker.clone(), |it| it.to);
        if from == to {
            return Ok(());
        }
        let next = QueueMove { at_ms: self.ctx.journal.wall_ms(), to, owner };
        let journal = self.ctx.queue.journal.clone();
        let broker = self.ctx.queue.broker.clone();
        let change = move |all: &mut Overrides| all.record_move(&journal, &broker, next);
        self.ctx.journal.parts.overrides.change(change).await.context("cannot write steering.json")
    }
}

impl QueueContext {
    /// Whether the queue has ended on the other broker, or was not found there.
    pub(super) fn is_ruled_out(&self, location: Option<&Location>) -> bool {
        location.is_some_and(|it| self.queue.state().broker.ruled_out.contains(it))
    }

    /// Resets the invalid entry counts of the topic's other queues. They counted this queue's
    /// entries as invalid until it was known.
    fn clear_warnings_of(&self, broker: &str) {
        for queue in &self.queues.of_journal(&self.queue.journal) {
            let location = self.journal.other_location(&queue.state().name);
            if location.is_some_and(|it| it.broker == broker) {
                queue.diagnostics.lock().invalid_entries = 0;
            }
        }
        self.queues.get(&self.queue.journal, broker).diagnostics.lock().invalid_entries = 0;
    }

    pub(super) fn last_move(&self) -> Option<QueueMove> {
        let overrides = self.journal.parts.overrides.snapshot();
        overrides.last_move(&self.queue.journal, &self.queue.broker).cloned()
    }

    /// The current names of the other brokers that have had this queue.
    pub(super) fn former_brokers(&self) -> BTreeSet<String> {
        let Queue { journal, broker, .. } = &*self.queue;
        let parts = &self.journal.parts;
        let overrides = parts.overrides.snapshot();
        let ruled_out = self.queue.state().broker.ruled_out.clone();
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
}
