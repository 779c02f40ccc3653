//! Lets a standby respond for a queue that it cannot take over, because the broker is down.
//!
//! Its copies have the queue's messages, except for those in the last entries. A proxy that stops
//! lists these in its other queues. A lookup that matches neither is complete without that proxy.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, ensure};
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};

use super::copies::Copies;
use super::header::EntryHeader;
use super::outbox::Mode;
use super::queue::{Queue, Queues};
use super::record::put_last_holds;
use super::service::Journal;
use crate::clock::since_boot;
use crate::store::{Held, LookupCheck, LookupError, LookupNames, PageOrder};

/// How far a standby may be behind, in bytes of the owner's timerlog. It polls every 100 ms.
const MAX_LAG_BYTES: u64 = 8 << 20;
/// Each takes about 20 bytes in an entry.
const MAX_NAMES: usize = 500_000;

/// How far a queue's entries have got in the timerlog of their owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OwnerPosition {
    owner: u64,
    lsn: u64,
}

impl OwnerPosition {
    pub(super) fn of(header: &EntryHeader) -> Self {
        Self { owner: header.owner, lsn: header.coverage.end }
    }

    /// `None` while the entries lack the messages from before the claim.
    pub(super) fn if_backfilled(header: &EntryHeader) -> Option<Self> {
        header.coverage.is_backfilled().then(|| Self::of(header))
    }

    fn has_reached(self, other: Self) -> bool {
        self.owner == other.owner && self.lsn >= other.lsn
    }
}

/// The messages of one queue from a position on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastHolds {
    pub(super) broker: String,
    /// The process that has stopped. The list is outdated once a later one has written.
    pub(super) process: u64,
    from: OwnerPosition,
    /// Their ids, and the hashes of their lookup keys.
    names: BTreeSet<u64>,
}

impl LastHolds {
    fn contains_any(&self, names: &LookupNames) -> bool {
        let ids = names.ids.iter().map(|id| &id.0);
        ids.chain(&names.hashes).any(|name| self.names.contains(name))
    }
}

fn names_of(held: &Held) -> impl Iterator<Item = u64> {
    LookupNames::hashes_of(&held.hold).chain([held.public_id().0])
}

/// What this proxy knows of a queue that nobody can write.
pub(super) struct UnreachableQueue {
    pub(super) queue: Arc<Queue>,
    copies: Arc<Copies>,
    last_holds: Arc<LastHolds>,
}

impl UnreachableQueue {
    /// `None` unless the copies and the list have all messages between them.
    fn new(queue: Arc<Queue>, last_holds: Arc<LastHolds>) -> Option<Self> {
        let copies = queue.latest_copies()?;
        let is_complete =
            queue.mode() == Mode::Local && copies.position()?.has_reached(last_holds.from);
        is_complete.then_some(Self { queue, copies, last_holds })
    }

    /// Whether a lookup may have gone on without these copies.
    pub(super) fn has_changed(&self) -> bool {
        let current = Self::new(Arc::clone(&self.queue), Arc::clone(&self.last_holds));
        current.is_none_or(|it| !Arc::ptr_eq(&it.copies, &self.copies))
    }

    async fn check_no_match(&self, names: Arc<LookupNames>) -> Result<(), LookupError> {
        let is_listed = self.last_holds.contains_any(&names);
        // A search fails beyond its limit.
        if is_listed || self.copies.run(move |copies| copies.find(&names, 0)).await.is_err() {
            let Queue { journal, broker, .. } = &*self.queue;
            return Err(LookupError::Unreachable(format!("journal {journal} on {broker}")));
        }
        Ok(())
    }
}

impl Queues {
    /// The lease on another queue of the journal shows that its proxy has not returned.
    pub(super) fn unreachable(&self) -> Vec<UnreachableQueue> {
        let mut unreachable = Vec::<UnreachableQueue>::new();
        for taken_over in self.taken_over() {
            let lists = taken_over.last_holds.lock().clone();
            for last_holds in lists {
                let queue = self.get(&taken_over.journal, &last_holds.broker);
                if !unreachable.iter().any(|it| Arc::ptr_eq(&it.queue, &queue)) {
                    unreachable.extend(UnreachableQueue::new(queue, last_holds));
                }
            }
        }
        unreachable
    }

    /// See [`crate::store::Replicator::check_reachable`].
    pub(super) fn search_unreachable(
        &self,
        names: &dyn Fn() -> LookupNames,
    ) -> Option<LookupCheck> {
        let queues = Some(self.unreachable()).filter(|queues| !queues.is_empty())?;
        let names = Arc::new(names());
        let check = async move {
            for queue in queues {
                queue.check_no_match(Arc::clone(&names)).await?;
            }
            Ok(())
        };
        Some(check.boxed())
    }
}

impl Journal {
    /// Call it after the last response to a send, and before the queues are released.
    pub(super) async fn publish_last_holds(&self) {
        // An owner renews its lease five times in each one.
        let renewed_until = since_boot() + self.context.settings.lease * 3 / 5;
        let mut queues = self.queues.of_journal(&self.context.settings.name);
        queues.retain(|queue| queue.mode() == Mode::Journaled);
        let (writable, stalled): (Vec<_>, Vec<_>) =
            queues.iter().partition(|queue| queue.outbox.lock().expiry() > Some(renewed_until));
        if writable.is_empty() {
            return;
        }
        for queue in stalled {
            let mut record = Vec::new();
            match self.list_last_holds(queue).await {
                Ok(last_holds) => put_last_holds(&mut record, &last_holds),
                Err(err) => {
                    tracing::warn!(broker = queue.broker, %err, "cannot list the last messages");
                    continue;
                }
            }
            for other in &writable {
                other.outbox.lock().add_records(record.clone(), Box::new(drop));
            }
        }
    }

    async fn list_last_holds(&self, queue: &Queue) -> anyhow::Result<LastHolds> {
        let position = queue.report.lock().position;
        let mut from = position.context("the queue has no entry of this proxy")?;
        from.lsn = from.lsn.saturating_sub(MAX_LAG_BYTES);
        let store = self.context.store();
        store.sync().await?;
        let mut names = BTreeSet::new();
        let mut next = Some(from.lsn);
        while let Some(start) = next {
            let order = PageOrder::Lsn(start..u64::MAX);
            let page = store.list(&queue.lane_broker, order, false).await?;
            names.extend(page.messages.iter().flat_map(|(_, held)| names_of(held)));
            ensure!(names.len() <= MAX_NAMES, "there are more than {MAX_NAMES} ids and keys");
            next = page.next.map(|(_, lsn)| lsn.0 + 1);
        }
        // These have left the store, but are still pending in the queue.
        let ids = queue.outbox.lock().changed_ids();
        names.extend(store.find_by_ids(&ids).await?.iter().flat_map(|it| names_of(&it.held)));
        let process = self.context.process.id;
        Ok(LastHolds { broker: queue.broker.clone(), process, from, names })
    }
}
