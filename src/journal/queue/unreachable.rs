//! Lets a standby respond for a queue that it cannot take over, because the broker is down.
//!
//! The standby's copies may lack the queue's latest messages, so a stopping proxy lists those in
//! its other queues. A lookup that matches neither the copies nor the list does not need that
//! proxy.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::{sleep, timeout};

use super::state::Mode;
use super::{Queue, Queues};
use crate::clock::since_boot;
use crate::journal::context::JournalContext;
use crate::journal::copies::Copies;
use crate::journal::format::last_holds::{LastHolds, OwnerPosition};
use crate::journal::format::record::put_last_holds;
use crate::store::{LookupHashes, PageOrder};
use crate::util::slowdown::RequestTimeout;

/// How far a standby may be behind, in bytes of the owner's timerlog. It reads a busy queue every 100 ms.
const MAX_LAG_BYTES: u64 = 8 << 20;
/// A broker that confirms no entry within this time counts as down.
const PROBE_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(300);
/// A standby reads an entry within this time, unless it is behind.
const STANDBY_DELAY: Duration = Duration::from_millis(200);
/// A standby that has not reached a queue's end for this long is not about to claim it.
const UNREAD_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(500);
/// The most ids and key hashes in one list. Each takes about 20 bytes.
const MAX_NAMES: usize = 500_000;

/// What this proxy knows of a queue that nobody can write.
pub(crate) struct UnreachableQueue {
    pub(crate) queue: Arc<Queue>,
    copies: Arc<Copies>,
    last_holds: Arc<LastHolds>,
}

impl UnreachableQueue {
    /// `None` if the queue can be claimed instead, or if the copies end before the list begins.
    fn new(queue: Arc<Queue>, last_holds: Arc<LastHolds>) -> Option<Self> {
        let recently = since_boot().saturating_sub(UNREAD_TIMEOUT.get());
        // A standby in a long poll is at the end too.
        let state = queue.state();
        let is_waiting = state.applied_until > Some(since_boot());
        let is_at_end = is_waiting || state.is_current_as_of(recently);
        if last_holds.was_writable && is_at_end {
            return None;
        }
        let copies = queue.latest_copies()?;
        let is_complete =
            state.mode() == Mode::Local && copies.position()?.has_reached(last_holds.from);
        is_complete.then_some(Self { queue, copies, last_holds })
    }

    /// Whether the copies have been replaced or become unusable, so a lookup may have missed them.
    pub(crate) fn has_changed(&self) -> bool {
        let current = Self::new(Arc::clone(&self.queue), Arc::clone(&self.last_holds));
        current.is_none_or(|it| !Arc::ptr_eq(&it.copies, &self.copies))
    }

    /// The `names` that may match a message of the queue. Returns all of them after a read error.
    async fn find(&self, names: Arc<LookupHashes>) -> Vec<u64> {
        let wanted = Arc::clone(&names);
        let copied = self.copies.run(move |copies| copies.names_in_use(&wanted)).await;
        let is_copied = |name: &u64| copied.as_ref().map_or(true, |found| found.contains(name));
        let all = names.ids.iter().map(|id| id.0).chain(names.hashes.iter().copied());
        all.filter(|name| self.last_holds.names.contains(name) || is_copied(name)).collect()
    }
}

impl Queues {
    /// A list of last holds is valid while this proxy has the lease on the queue that contained it.
    /// The stopped proxy resumes no queue until it gets that one back; see `tenure/resume.rs`.
    pub(crate) fn unreachable(&self) -> Vec<UnreachableQueue> {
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

    /// See [`crate::store::Replicator::find_unreachable`].
    pub(crate) fn find_in_unreachable(
        &self,
        names: &dyn Fn() -> LookupHashes,
    ) -> Option<BoxFuture<'static, HashSet<u64>>> {
        let queues = Some(self.unreachable()).filter(|queues| !queues.is_empty())?;
        let names = Arc::new(names());
        let find = async move {
            let found = join_all(queues.iter().map(|it| it.find(Arc::clone(&names)))).await;
            found.into_iter().flatten().collect()
        };
        Some(find.boxed())
    }
}

/// Whether the broker confirms an entry now.
async fn responds(queue: &Queue) -> bool {
    let is_writable = queue.outbox.lock().is_writable();
    is_writable && timeout(PROBE_TIMEOUT.get(), queue.append(Vec::new())).await.is_ok()
}

/// Returns the queue's position if the broker has stayed up long enough for a standby to reach it.
async fn readable_position(queue: &Queue) -> Option<OwnerPosition> {
    if !responds(queue).await {
        return None;
    }
    let position = queue.state().last_entry.position?;
    sleep(STANDBY_DELAY).await;
    responds(queue).await.then_some(position)
}

fn publish(queue: &Queue, last_holds: &LastHolds) {
    let mut record = Vec::new();
    put_last_holds(&mut record, last_holds);
    // No need to wait: the release is appended after this record.
    drop(queue.append(record));
}

/// Call it after the last response to a send, and before the queues are released.
pub(crate) async fn publish_last_holds(context: &JournalContext, all: &Queues) {
    let process = context.process.id;
    for queue in all.taken_over() {
        // Pass the lists on, because the next owner responds for the same stopped proxy.
        for inherited in queue.last_holds.lock().clone() {
            publish(&queue, &LastHolds { process, ..LastHolds::clone(&inherited) });
        }
    }
    let mut queues = all.of_journal(&context.settings.name);
    queues.retain(|queue| queue.mode() == Mode::Journaled);
    if queues.len() < 2 || !context.host.has_peers {
        return;
    }
    let positions = join_all(queues.iter().map(|queue| readable_position(queue))).await;
    let queues: Vec<_> = queues.iter().zip(positions).collect();
    let writable: Vec<_> = queues.iter().filter(|it| it.1.is_some()).map(|it| it.0).collect();
    if writable.is_empty() {
        return;
    }
    for (queue, position) in &queues {
        let broker = queue.broker.clone();
        let list = match *position {
            // The broker may still fail before a standby has claimed the queue.
            Some(from) => {
                Ok(LastHolds { broker, process, from, was_writable: true, names: BTreeSet::new() })
            }
            None => list_last_holds(context, queue).await,
        };
        let others = writable.iter().filter(|other| !Arc::ptr_eq(other, queue));
        match list {
            Ok(list) => others.for_each(|other| publish(other, &list)),
            Err(err) => {
                tracing::warn!(broker = queue.broker, %err, "cannot list the last messages");
            }
        }
    }
}

async fn list_last_holds(context: &JournalContext, queue: &Queue) -> anyhow::Result<LastHolds> {
    let position = queue.state().last_entry.position;
    let mut from = position.context("this proxy has written no entry to the queue")?;
    from.lsn = from.lsn.saturating_sub(MAX_LAG_BYTES);
    let store = context.store();
    store.sync().await?;
    let mut names = BTreeSet::new();
    let mut next = Some(from.lsn);
    while let Some(start) = next {
        let page = store.scan(queue.page(PageOrder::Lsn(start..u64::MAX))).await?;
        names.extend(page.messages.iter().flat_map(|(_, held)| LookupHashes::of_message(held)));
        ensure!(names.len() <= MAX_NAMES, "there are more than {MAX_NAMES} ids and keys");
        next = page.next.map(|(_, lsn)| lsn.0 + 1);
    }
    // Add the messages that have completed in the store, but are still pending in the queue.
    let (ids, cancelled) = {
        let outbox = queue.outbox.lock();
        (outbox.changed_ids(), outbox.cancels.names())
    };
    names.extend(cancelled.context(
        "the keys of a message that was cancelled before this process started are unknown",
    )?);
    let completed = store.find_by_ids(&ids).await?;
    names.extend(completed.iter().flat_map(|it| LookupHashes::of_message(&it.held)));
    let process = context.process.id;
    Ok(LastHolds { broker: queue.broker.clone(), process, from, was_writable: false, names })
}
