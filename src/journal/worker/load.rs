//! Moves a claimed queue's copies into the store. The earliest go first, so deliveries start at
//! once, however many messages follow.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::Worker;
use crate::clock::EpochMs;
use crate::dispatch::overrides::Overrides;
use crate::journal::context::JournalContext;
use crate::journal::copies::{CANCEL_TTL_MS, Copies, MESSAGES, TOMBSTONES, cancels_from};
use crate::journal::header::EntryHeader;
use crate::journal::queue::Queue;
use crate::journal::record::Record;
use crate::store::{
    CancelRecord, Completion, Held, HistoryRecord, Hold, Identity, MessageKey, Outcome, Replicated,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) enum Load {
    Running(AbortOnDropHandle<anyhow::Result<()>>),
    /// The load is over once the queue's coverage reaches this position.
    Stored(u64),
}

/// For a copy that is not loaded, because the store has cancelled it.
struct Tombstone {
    key: MessageKey,
    record: HistoryRecord,
    appended: oneshot::Receiver<Replicated>,
}

struct Loader {
    context: Arc<JournalContext>,
    queue: Arc<Queue>,
    copies: Arc<Copies>,
    /// The current name of the broker that has the queue.
    current_name: String,
    /// The former owner may have delivered the messages that were due by then.
    delivered_until_ms: EpochMs,
    /// The queue has the cancels of the messages that were due from then on. `None` if it is new.
    base_ms: Option<EpochMs>,
}

impl Worker {
    /// `previous`: the last header of the former owner.
    pub(super) fn start_load(&mut self, previous: Option<&EntryHeader>) {
        let delivered_until_ms = previous.map_or(EpochMs::MIN, EntryHeader::delivered_until_ms);
        let base_ms = previous.map(|header| header.base.wall_ms);
        let Some(replay) = self.replay.take() else { return };
        let (context, queue) = (Arc::clone(&self.context), Arc::clone(&self.queue));
        let current_name = self.connected_broker().to_owned();
        let loader = Loader {
            context,
            queue,
            copies: replay.copies,
            current_name,
            delivered_until_ms,
            base_ms,
        };
        let task = tokio::spawn(async move {
            let result = loader.run(replay.overrides).await;
            loader.queue.wakeup.notify_one();
            result
        });
        self.load = Some(Load::Running(AbortOnDropHandle::new(task)));
    }

    /// Tells the store if the queue lacks cancels, because an earlier release wrote its base. That
    /// release may also have made the claim.
    pub(super) async fn record_missing_cancels(&mut self) -> anyhow::Result<()> {
        if let Some(header) = self.view.header().filter(|header| header.lacks_former_cancels()) {
            let record = CancelRecord::unrecorded_before(header.delivered_until_ms());
            self.context.store().add_cancels(vec![record]).await?;
        }
        Ok(())
    }

    /// On return, the load submits no further message.
    pub(super) async fn stop_load(&mut self) {
        if let Some(Load::Running(task)) = self.load.take() {
            task.abort();
            drop(task.await);
        }
    }

    /// Records the end of the load. After an error, the queue is read again.
    pub(super) async fn poll_load(&mut self) -> anyhow::Result<()> {
        match self.load.take() {
            Some(Load::Running(task)) if task.is_finished() => {
                task.await?.context("cannot load the copies")?;
                self.load = Some(Load::Stored(self.queue.outbox.lock().stored_end()));
            }
            unfinished => self.load = unfinished,
        }
        if let Some(Load::Stored(end)) = self.load
            && self.view.header().is_some_and(|header| header.coverage.end >= end)
            && let Some(state) = &mut self.state
        {
            (state.is_loaded, self.load) = (true, None);
            self.drop_replay();
            self.save().await?;
        }
        Ok(())
    }
}

impl Loader {
    /// A queue tells which other names its broker has had. After the loss of a disk, nothing else
    /// leads to their queues.
    async fn restore_overrides(&self, restored: &Overrides) -> std::io::Result<()> {
        let overrides = &self.context.parts.overrides;
        let cluster = &self.context.parts.cluster;
        overrides.merge(std::slice::from_ref(restored)).await?;
        let new = self.current_name.clone();
        let Queue { journal, broker, .. } = &*self.queue;
        let mut names = earlier_names(restored, journal, broker, &new);
        let known = overrides.snapshot();
        names.retain(|it| cluster.master(it).is_none() && known.renamed.get(it) != Some(&new));
        if names.is_empty() {
            return Ok(());
        }
        let now_ms = overrides.now_ms();
        let change = move |all: &mut Overrides| {
            names.iter().for_each(|old| all.follow_rename(old, &new, now_ms));
        };
        overrides.change(change).await
    }

    async fn run(&self, overrides: Overrides) -> anyhow::Result<()> {
        let (started, store) = (Instant::now(), self.context.store());
        // A paused topic must stay paused.
        while let Err(err) = self.restore_overrides(&overrides).await {
            self.wait_after(&format!("cannot write steering.json: {err}")).await;
        }
        let cancelled = self.cancelled_here().await?;
        let mut tombstones = Vec::new();
        let (mut page, mut cursor) = self.copies.next_page(vec![MESSAGES]).await?;
        while !page.is_empty() {
            let holds = page.into_iter().filter_map(|record| match record {
                Record::Hold(key, hold) => {
                    let applies = |it: &&CancelRecord| !hold.is_restored_since(it.origins);
                    let cancel = cancelled.get(&key).filter(applies);
                    match cancel.and_then(CancelRecord::as_requested_cancel) {
                        Some(completion) => {
                            tombstones.push(self.append_tombstone(key, hold, completion));
                            None
                        }
                        None => Some(self.localize(key, hold)),
                    }
                }
                _ => None,
            });
            let (stored, next) =
                tokio::join!(self.store_all(holds.collect()), self.copies.next_page(cursor));
            (page, cursor) = stored.and(next)?;
        }
        self.record_tombstones(tombstones).await?;
        self.load_cancels().await?;
        (page, cursor) = self.copies.next_page(vec![TOMBSTONES]).await?;
        while !page.is_empty() {
            for record in page {
                if let Record::Tombstone(key, record) = record {
                    store.insert_history(&record.into_foreign(key));
                }
            }
            // The history drops what exceeds its buffer.
            store.flush_history().await;
            (page, cursor) = self.copies.next_page(cursor).await?;
        }
        store.sync().await?;
        let (journal, broker, messages) =
            (&self.queue.journal, &self.queue.broker, self.copies.len());
        tracing::info!(journal, broker, messages, took = ?started.elapsed(), "journal loaded");
        Ok(())
    }

    /// The copies that this store has cancelled, for example while the journal was not writable.
    async fn cancelled_here(&self) -> anyhow::Result<HashMap<MessageKey, CancelRecord>> {
        if self.copies.len() == 0 {
            return Ok(HashMap::new());
        }
        let copies = Arc::clone(&self.copies);
        // An unreadable copy fails the load later.
        let is_copied = move |record: &CancelRecord| {
            record.as_requested_cancel().is_some() && copies.contains(record.key).unwrap_or(true)
        };
        let mut records = self.context.store().find_cancels(Box::new(is_copied)).await?;
        // The latest cancel of a message has the most origins, and replaces the others.
        records.sort_unstable_by_key(|record| record.origins);
        Ok(records.into_iter().map(|record| (record.key, record)).collect())
    }

    /// Completes a message in the queue instead of loading it.
    fn append_tombstone(&self, key: MessageKey, hold: Hold, completion: Completion) -> Tombstone {
        let held = Held { id: key.foreign_id(), hold: self.localize(key, hold) };
        let completion =
            if held.hold.is_maybe_sent() { Completion::MaybeDelivered } else { completion };
        let (key, record) = Identity::of(&held).completion(completion, self.context.wall_ms());
        let (sender, appended) = oneshot::channel();
        let then = Box::new(|replicated| drop(sender.send(replicated)));
        self.queue.outbox.lock().add_completion((key, record.clone()), None, then);
        self.queue.wakeup.notify_one();
        Tombstone { key, record, appended }
    }

    /// Gives the store the result of each cancel, once the queue has it.
    async fn record_tombstones(&self, tombstones: Vec<Tombstone>) -> anyhow::Result<()> {
        let store = self.context.store();
        let mut cancels = Vec::new();
        for Tombstone { key, record, appended } in tombstones {
            if appended.await == Ok(Replicated::Done) {
                store.insert_history(&record);
                cancels.extend(record.to_cancel_record(key, &self.queue.lane_broker));
            }
        }
        if !cancels.is_empty() {
            store.add_cancels(cancels).await?;
        }
        Ok(())
    }

    /// Gives the store a cancel record for each cancel in the queue.
    async fn load_cancels(&self) -> anyhow::Result<()> {
        let Some(base_ms) = self.base_ms else { return Ok(()) };
        let store = self.context.store();
        let from_ms = self.context.wall_ms().saturating_sub(CANCEL_TTL_MS);
        let (mut page, mut cursor) = self.copies.next_page(cancels_from(from_ms)).await?;
        while !page.is_empty() {
            let broker = &self.queue.lane_broker;
            let records = page.iter().filter_map(|record| {
                let Record::Tombstone(key, it) = record else { return None };
                it.to_cancel_record(*key, broker)
            });
            store.add_cancels(records.collect()).await?;
            (page, cursor) = self.copies.next_page(cursor).await?;
        }
        let expired_ms = self.context.wall_ms().saturating_sub(CANCEL_TTL_MS);
        Ok(store.add_cancels(vec![CancelRecord::forgotten(base_ms.max(expired_ms))]).await?)
    }

    fn localize(&self, key: MessageKey, mut hold: Hold) -> Hold {
        hold.lane.broker.clone_from(&self.queue.lane_broker);
        hold.set_original_id(Some(key.id));
        hold.ensure_origin(key.id);
        hold.set_journal_id(Some(key.id));
        if hold.due_ms <= self.delivered_until_ms {
            hold.set_maybe_sent();
        }
        self.context.keys.authenticated(hold)
    }

    /// Retries the messages that the store rejects for lack of memory or disk space.
    async fn store_all(&self, mut holds: Vec<Hold>) -> anyhow::Result<()> {
        while !holds.is_empty() {
            let submit = |hold: &Hold| self.context.store().submit(hold.clone());
            let outcomes: Vec<_> = holds.iter().map(submit).collect();
            let mut rejection = None;
            for (hold, outcome) in std::mem::take(&mut holds).into_iter().zip(outcomes) {
                match outcome.await {
                    Some(Outcome::Refused(cause)) => {
                        holds.push(hold);
                        rejection = Some(cause);
                    }
                    Some(_) => {}
                    None => bail!("the store has closed"),
                }
            }
            if let Some(cause) = rejection {
                self.wait_after(&cause.to_string()).await;
            }
        }
        self.queue.report.lock().load_problem = None;
        Ok(())
    }

    async fn wait_after(&self, cause: &str) {
        self.queue.report.lock().load_problem = Some(cause.to_owned());
        sleep(RETRY_INTERVAL).await;
    }
}

/// The names under which the queue was written, except `current`. That broker may be without a
/// master for a moment, and must not be redirected to itself.
fn earlier_names(restored: &Overrides, journal: &str, broker: &str, current: &str) -> Vec<String> {
    let recorded = restored.recorded_locations(journal, broker).into_iter().map(String::as_str);
    recorded.chain([broker]).filter(|name| *name != current).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_never_its_own_earlier_name() {
        let mut restored = Overrides::default();
        assert!(earlier_names(&restored, "a", "old", "old").is_empty());
        restored.record_rename("old", "new", 1);
        assert_eq!(earlier_names(&restored, "a", "old", "new"), ["old"]);
        assert_eq!(earlier_names(&restored, "a", "old", "old"), ["new"]);
        assert_eq!(earlier_names(&restored, "a", "old", "newer"), ["new", "old"]);
    }
}
