//! The shared state of each journal queue, and the table in which the store finds it.

pub(super) mod outbox;
pub(super) mod superseded;
pub(super) mod unreachable;
mod waiting_cancels;

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use arc_swap::ArcSwapOption;
use dashmap::DashMap;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use self::outbox::{Confirmation, Mode, Outbox};
use self::superseded::{SkippedChanges, Superseded};
use super::broker::connection::topic_of;
use super::copies::running_loads::RunningLoads;
use super::copies::{Copies, SavedCopies};
use super::format::header::EntryHeader;
use super::format::last_holds::LastHolds;
use super::format::owner_state::file_stem;
use super::format::record::put_change;
use super::worker::state::SharedState;
use crate::api::journal::{Replication, Role};
use crate::clock::{EpochMs, since_boot};
use crate::overrides::{Listing, Overrides};
use crate::store::KeyChange;
use crate::store::{
    BrokerTotals, CancelFallback, CancelRecord, ChangeConfirmation, DueHistogram, Filter, Held,
    HistoryQuery, HistoryRecord, HistorySearch, LaneKey, LookupHashes, MessageKey, PageCheck,
    PageOrder, Replicated, ReplicatedCallback, Replicator, Scan, StoredRecord, UnreplicatedCancels,
};
use crate::sync::Mutex;

/// A queue that lags by this fraction of `--journal-wait` is not waited for.
const WAIT_DIVISOR: u32 = 4;
const FORCED: &str = "the new time applies at this proxy, but during a forced redirect it is not \
    journaled: after a takeover, the message would have its old due time";

/// Why a queue cannot confirm or decide a request now. A retry may succeed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unavailable(pub(super) String);

/// Queue 0 of one proxy's journal topic on one broker.
#[derive(Default)]
pub(super) struct Queue {
    /// The name of the proxy that accepts the queue's messages.
    pub(super) journal: String,
    pub(super) broker: String,
    /// The value of [`LaneKey::broker`] for its messages in this store.
    pub(super) lane_broker: String,
    pub(super) outbox: Mutex<Outbox>,
    /// Wakes the worker.
    pub(super) wakeup: Notify,
    pub(super) state: SharedState,
    pub(super) stored: Mutex<StoredMessages>,
    pub(super) diagnostics: Mutex<Diagnostics>,
    /// The broker cannot be read, and the name servers show that it does not have the topic.
    pub(super) lacks_topic: AtomicBool,
    /// Why the load is paused.
    pub(super) load_problem: Mutex<Option<String>>,
    /// The result of the last attempt to take the messages to the target of a permanent redirect.
    pub(super) reassignment: Mutex<Option<Result<(), String>>>,
    /// When this process last recorded a change for the queue's proxy.
    pub(super) last_change_at: Mutex<Option<Duration>>,
    pub(super) superseded: Superseded,
    pub(super) skipped_changes: Mutex<SkippedChanges>,
    /// Set while this proxy follows or loads the queue.
    pub(super) copies: ArcSwapOption<Copies>,
    /// The copies from before the queue lost entries, while the worker keeps them.
    pub(super) old_copies: Mutex<Weak<Copies>>,
    /// The copies of an earlier process, kept here until the queue can be read.
    pub(super) saved_copies: Mutex<Option<SavedCopies>>,
    /// The previous owner's lists of the latest messages in the journal's other queues.
    pub(super) last_holds: Mutex<Vec<Arc<LastHolds>>>,
    pub(super) commands: Commands,
}

/// What operators have asked for.
#[derive(Default)]
pub(super) struct Commands {
    pub(super) wants_retire: AtomicBool,
    /// A retire waits for the pass that takes the queue's series.
    pub(super) awaits_reassignment: AtomicBool,
    pub(super) wants_compaction: AtomicBool,
    /// The worker may overrule an obstacle.
    pub(super) skips_unreadable: AtomicBool,
    /// The proxy may become ready without complete copies.
    pub(super) skips_readiness_wait: AtomicBool,
}

/// The store's messages of one queue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StoredMessages {
    /// The latest count, in which the unprotected messages are selected.
    pub(super) totals: BrokerTotals,
    /// The size of a replay before that count, or 0 if this proxy was not the owner.
    pub(super) replay_bytes: u64,
    /// The count found no messages while this proxy owned the queue on a renamed broker.
    pub(super) is_empty: bool,
    /// No message from before this time was also held by a later owner of the queue. Reset when
    /// this process owns the queue again.
    pub(super) checked_until_ms: Option<EpochMs>,
}

/// What is only shown to operators.
#[derive(Debug, Clone, Default)]
pub(super) struct Diagnostics {
    /// The last entry that the worker has written, or has applied to its copies.
    pub(super) applied_offset: Option<u64>,
    /// How far the owner's clock is ahead of this standby's.
    pub(super) skew_ms: Option<i64>,
    /// The skipped entries since the base.
    pub(super) invalid_entries: u64,
    pub(super) last_invalid_offset: u64,
    /// Why compaction or the backfill is paused.
    pub(super) rewrite_problem: Option<String>,
    pub(super) is_compacting: bool,
    pub(super) compacted_ms: Option<EpochMs>,
}

impl Diagnostics {
    /// Call it with the last valid header.
    pub(super) fn follow(&mut self, header: &EntryHeader) {
        if header.base.offset > self.last_invalid_offset {
            // The invalid entries precede the base, so no recovery reads them.
            self.invalid_entries = 0;
        }
    }
}

impl Queue {
    pub(super) fn topic(&self) -> String {
        topic_of(&self.journal)
    }

    /// Identifies the queue within its journal in a [`crate::api::journal::JournalScope`].
    pub(super) fn hash(&self) -> u64 {
        xxh3_64(self.broker.as_bytes())
    }

    pub(super) fn is_own(&self) -> bool {
        self.lane_broker == self.broker
    }

    /// Whether the owner is not the proxy that the journal is named for.
    pub(super) fn has_other_owner(&self) -> bool {
        let state = self.state.read();
        !state.is_unused
            && state.last_entry.owner.as_ref().is_some_and(|owner| *owner != self.journal)
    }

    fn may_lose_entries(&self) -> bool {
        self.state.read().broker.facts.is_none_or(|facts| facts.replication == Replication::None)
    }

    pub(super) fn latest_copies(&self) -> Option<Arc<Copies>> {
        let saved = || Some(Arc::clone(&self.saved_copies.lock().as_ref()?.copies));
        self.copies.load_full().or_else(saved)
    }

    /// Selects a page of the queue's messages in the store, without their bodies. The scan is
    /// urgent, because a queue's worker can neither confirm requests nor take over while it waits.
    pub(super) fn page(&self, order: PageOrder) -> Scan {
        Scan::of_broker(self.lane_broker.clone(), order).with_urgency(true)
    }

    pub(super) fn mode(&self) -> Mode {
        self.outbox.lock().mode().clone()
    }

    /// The store's messages at the latest count.
    pub(super) fn totals(&self) -> BrokerTotals {
        self.stored.lock().totals
    }

    pub(super) fn role(&self) -> Role {
        self.state.read().role
    }

    /// Queues records that change no message. The receiver gets the result of their append.
    pub(super) fn append(&self, records: Vec<u8>) -> oneshot::Receiver<Replicated> {
        let (sender, appended) = oneshot::channel();
        self.outbox.lock().add_records(records, Box::new(|result| drop(sender.send(result))));
        self.wakeup.notify_one();
        appended
    }

    /// Waits up to `wait` until the record at `lsn` is replicated.
    pub(super) async fn confirm(&self, lsn: u64, wait: Duration) -> Result<(), Unavailable> {
        let (sender, receiver) = oneshot::channel();
        let callback = Box::new(move |confirmation| _ = sender.send(confirmation));
        self.outbox.lock().wait_for(lsn, since_boot() + wait, callback);
        match receiver.await.unwrap_or(Confirmation::Missing) {
            Confirmation::Replicated => Ok(()),
            Confirmation::Unreplicated(code) => Err(Unavailable(self.explain_code(code))),
            Confirmation::Missing => Err(Unavailable(self.unavailable())),
        }
    }

    /// Waits up to `wait` for the last record that the store has reported.
    pub(super) async fn confirm_stored(&self, wait: Duration) -> Result<(), Unavailable> {
        let last = self.outbox.lock().stored_end().saturating_sub(1);
        self.confirm(last, wait).await
    }

    /// Whether the broker has responded to the last entry with code 10, 11 or 12.
    pub(super) fn is_slave_behind(&self) -> bool {
        self.outbox.lock().code() != 0
    }

    /// Why a change does not get code 0 now.
    pub(super) fn explain_unreplicated(&self) -> String {
        let code = self.outbox.lock().code();
        if code == 0 { self.unavailable() } else { self.explain_code(code) }
    }

    fn explain_code(&self, code: i32) -> String {
        format!(
            "{} has not replicated the journal (code {code}): its slave is down or slow",
            self.broker
        )
    }

    /// Why a request cannot be decided now.
    pub(super) fn unavailable(&self) -> String {
        let state = self.state.read();
        let cause = match (&state.problem, state.role, &state.last_entry.owner) {
            (Some(problem), ..) => problem.cause.clone(),
            (None, Role::Standby | Role::Removing, Some(owner)) => format!("{owner} owns it"),
            (None, Role::Owner | Role::Loading, _) => "the broker has not responded".to_owned(),
            (None, ..) => "this proxy is waiting for its lease".to_owned(),
        };
        format!("journal {} on {} is not writable: {cause}", self.journal, self.broker)
    }

    /// The name of the table of its copies.
    pub(super) fn table_name(&self) -> String {
        file_stem(&self.journal, &self.broker)
    }

    /// Whether the queue's broker may be stopped: its owner has emptied it for a permanent redirect.
    pub(super) fn is_vacated(&self, overrides: &Overrides) -> bool {
        let is_empty = self.totals().messages == 0
            && self.copies.load().as_ref().is_none_or(|copies| copies.len() == 0);
        let has_ended = match overrides.listing(&self.journal, &self.broker) {
            Some(listing) => listing == Listing::Ended,
            None => self.state.read().is_unused,
        };
        overrides.is_permanent(&self.broker) && has_ended && is_empty
    }
}

/// All queues, by [`Queue::lane_broker`].
#[derive(Default)]
pub(super) struct Queues {
    /// This proxy's name.
    name: String,
    /// `--journal-wait`.
    pub(super) wait: Duration,
    pub(super) by_lane: DashMap<String, Arc<Queue>>,
    /// The outboxes have been told of every record before this position.
    log_end: AtomicU64,
    pub(super) loads: RunningLoads,
    /// How often this process has become the owner of a queue.
    pub(super) claims: AtomicU64,
}

impl Queues {
    pub(super) fn new(name: String, wait: Duration) -> Self {
        Self { name, wait, ..Self::default() }
    }

    /// Extends the queue's next coverage over the log records of the other queues. Any queue can
    /// then detect an outdated copy of the directory, whichever broker got the later messages.
    pub(super) fn extend_coverage(&self, queue: &Queue) {
        let log_end = self.log_end.load(Ordering::Acquire);
        queue.outbox.lock().skip_to(log_end);
    }

    pub(super) fn of_lane(&self, lane_broker: &str) -> Arc<Queue> {
        if let Some(queue) = self.by_lane.get(lane_broker) {
            return Arc::clone(&queue);
        }
        let (broker, journal) = LaneKey::split_broker(lane_broker);
        let create = || Queue {
            journal: journal.unwrap_or(&self.name).to_owned(),
            broker: broker.to_owned(),
            lane_broker: lane_broker.to_owned(),
            ..Queue::default()
        };
        Arc::clone(&self.by_lane.entry(lane_broker.to_owned()).or_insert_with(|| create().into()))
    }

    pub(super) fn get(&self, journal: &str, broker: &str) -> Arc<Queue> {
        match journal == self.name {
            true => self.of_lane(broker),
            false => self.of_lane(&LaneKey::taken_over(broker, journal)),
        }
    }

    pub(super) fn of_journal(&self, journal: &str) -> Vec<Arc<Queue>> {
        let mut queues = self.all();
        queues.retain(|queue| queue.journal == journal);
        queues
    }

    /// The queues of other proxies on which this one has a lease.
    pub(super) fn taken_over(&self) -> Vec<Arc<Queue>> {
        let is_leased = |queue: &Queue| queue.outbox.lock().lease_period().is_some();
        let foreign = self.by_lane.iter().filter(|queue| !queue.is_own());
        let mut queues: Vec<_> = foreign.map(|queue| Arc::clone(&queue)).collect();
        queues.retain(|queue| is_leased(queue));
        queues.sort_unstable_by(|a, b| a.lane_broker.cmp(&b.lane_broker));
        queues
    }

    /// Sorted by journal and broker.
    pub(super) fn all(&self) -> Vec<Arc<Queue>> {
        let mut all: Vec<_> = self.by_lane.iter().map(|queue| Arc::clone(&queue)).collect();
        all.sort_unstable_by(|a, b| (&a.journal, &a.broker).cmp(&(&b.journal, &b.broker)));
        all
    }

    pub(super) fn wake_all(&self) {
        self.all().iter().for_each(|queue| queue.wakeup.notify_one());
    }
}

impl Replicator for Queues {
    fn on_stored(&self, records: &[StoredRecord<'_>]) {
        for run in records.chunk_by(|a, b| a.hold.lane.broker == b.hold.lane.broker) {
            let queue = self.of_lane(&run[0].hold.lane.broker);
            queue.outbox.lock().add_stored(run);
            if !queue.is_own()
                && run.iter().any(|it| it.id.0 != it.lsn.0)
                && queue.may_lose_entries()
            {
                // Only a complete store can restore a reschedule that the broker has lost.
                self.loads.load_all_of(&queue.lane_broker);
            }
            queue.wakeup.notify_one();
        }
        if let Some(last) = records.last() {
            self.log_end.store(last.lsn.0 + 1, Ordering::Release);
        }
    }

    fn on_completion(
        &self,
        lane: &LaneKey,
        completion: (MessageKey, HistoryRecord),
        extra_cancels: &[CancelRecord],
        then: ReplicatedCallback,
    ) {
        let queue = self.of_lane(&lane.broker);
        queue.outbox.lock().add_completion(completion, extra_cancels, then);
        queue.wakeup.notify_one();
    }

    fn on_cancel(
        &self,
        lane: &LaneKey,
        completion: (MessageKey, HistoryRecord),
        extra_cancels: &[CancelRecord],
        fallback: CancelFallback,
        then: ReplicatedCallback,
    ) {
        let queue = self.of_lane(&lane.broker);
        queue.outbox.lock().add_cancel(completion, extra_cancels, fallback, then);
        queue.wakeup.notify_one();
    }

    fn begin_change(&self, message: &Held) -> anyhow::Result<ChangeConfirmation> {
        let queue = self.of_lane(&message.hold.lane.broker);
        let wait = self.wait;
        let outbox = queue.outbox.lock();
        let needs_queue = matches!(outbox.mode(), Mode::Journaled | Mode::Removing(_));
        let is_forced = *outbox.mode() == Mode::Forced;
        let is_blocked = needs_queue && !outbox.is_writable();
        let mode_changes = outbox.mode_changes;
        drop(outbox);
        ensure!(!is_blocked, "{}", queue.unavailable());
        let confirmation = async move {
            ensure!(!is_forced, "{FORCED}");
            if needs_queue {
                queue.confirm_stored(wait).await?;
            }
            let is_same_mode = queue.outbox.lock().mode_changes == mode_changes;
            if is_same_mode { Ok(()) } else { Err(anyhow!(queue.unavailable())) }
        };
        Ok(confirmation.boxed())
    }

    /// Records the changes in the queues that this proxy has taken over. Their original owner may
    /// have unjournaled messages that match; see `worker/missed_changes.rs`.
    ///
    /// A queue without a lease is skipped. The response then says that this proxy does not own it.
    ///
    /// A slow or frozen broker must not fail the changes of other brokers' messages. Its queue gets
    /// the record later, which only matters for sends that did not get code 0.
    fn record_changes(
        &self,
        changes: &dyn Fn() -> Vec<KeyChange>,
    ) -> Option<BoxFuture<'static, ()>> {
        for queue in self.by_lane.iter().filter(|queue| queue.superseded.is_set()) {
            let stored_end = queue.outbox.lock().stored_end();
            queue.skipped_changes.lock().record(changes, stored_end);
        }
        let queues = self.taken_over();
        if queues.is_empty() {
            return None;
        }
        let mut records = Vec::new();
        changes().into_iter().for_each(|change| put_change(&mut records, change));
        let appends = queues.iter().map(|queue| {
            *queue.last_change_at.lock() = Some(since_boot());
            let wait = (self.wait / WAIT_DIVISOR).saturating_sub(queue.outbox.lock().lag());
            timeout(wait, queue.append(records.clone()))
        });
        Some(join_all(appends).map(drop).boxed())
    }

    fn unreplicated_cancels(&self) -> Vec<UnreplicatedCancels> {
        let of_queue = |queue: &Arc<Queue>| {
            let from_ms = queue.outbox.lock().unreplicated_from_ms()?;
            Some(UnreplicatedCancels {
                lane_broker: queue.lane_broker.clone(),
                from_ms,
                is_forced: queue.mode() == Mode::Forced,
                cause: queue.explain_unreplicated(),
            })
        };
        self.all().iter().filter(|it| !it.superseded.is_set()).filter_map(of_queue).collect()
    }

    fn is_superseded(&self, lane_broker: &str) -> bool {
        self.by_lane.get(lane_broker).is_some_and(|queue| queue.superseded.is_set())
    }

    fn load_matches(&self, names: &dyn Fn() -> LookupHashes) -> Option<BoxFuture<'static, ()>> {
        self.loads.load_matches(names)
    }

    fn is_loading_history(&self) -> bool {
        self.loads.is_loading_history()
    }

    fn find_history(&self, query: &HistoryQuery) -> HistorySearch {
        self.loads.find_history(query)
    }

    fn find_unreachable(
        &self,
        names: &dyn Fn() -> LookupHashes,
    ) -> Option<BoxFuture<'static, HashSet<u64>>> {
        self.find_in_unreachable(names)
    }

    fn load_page(&self, filter: &Filter, limit: usize) -> Option<BoxFuture<'static, PageCheck>> {
        self.loads.load_page(filter, limit)
    }

    fn load_all(&self) {
        self.loads.load_all();
    }

    fn has_unloaded(&self) -> bool {
        self.loads.remaining() > 0
    }

    fn unloaded_counts(&self) -> Option<DueHistogram> {
        self.loads.unloaded_counts()
    }
}
