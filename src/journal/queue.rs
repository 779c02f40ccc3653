//! The shared state of each journal queue, and the table in which the store finds it.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use dashmap::DashMap;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{Notify, oneshot};
use xxhash_rust::xxh3::xxh3_64;

use super::broker_facts::BrokerFacts;
use super::connection::topic_of;
use super::copies::{Copies, SavedCopies};
use super::header::{EntryHeader, EntryKind};
use super::last_holds::{LastHolds, OwnerPosition};
use super::outbox::{Confirmation, Mode, Outbox};
use super::running_loads::RunningLoads;
use super::superseded::{SkippedChanges, Superseded};
use crate::api::journal::{Replication, Role};
use crate::clock::{EpochMs, since_boot};
use crate::store::KeyChange;
use crate::store::{
    BrokerTotals, CancelFallback, CancelRecord, ChangeConfirmation, DueHistogram, Filter, Held,
    HistoryRecord, LaneKey, LookupHashes, MessageKey, PageCheck, Replicated, ReplicatedCallback,
    Replicator, StoredRecord, UnreplicatedCancels,
};
use crate::sync::Mutex;

const FORCED: &str = "the new time applies at this proxy, but during a forced redirect it is not \
    journaled: after a takeover, the message would have its old due time";

/// Queue 0 of one proxy's journal topic on one broker.
pub(super) struct Queue {
    /// The name of the proxy that accepts the queue's messages.
    pub(super) journal: String,
    pub(super) broker: String,
    /// The value of [`LaneKey::broker`] for its messages in this store.
    pub(super) lane_broker: String,
    pub(super) outbox: Mutex<Outbox>,
    /// Wakes the worker.
    pub(super) wakeup: Notify,
    pub(super) report: Mutex<Report>,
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
    /// Operators' requests to the worker.
    pub(super) wants_retire: AtomicBool,
    pub(super) wants_compaction: AtomicBool,
    pub(super) skips_unreadable: AtomicBool,
    /// The proxy may become ready without complete copies.
    pub(super) skips_readiness_wait: AtomicBool,
}

/// A broker that may host a queue that was created under another broker name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) broker: String,
    /// True for a recorded rename or move; false if the broker is only the target of a redirect.
    pub(super) is_recorded: bool,
    /// The time of the queue's last move. A new move triggers a new search.
    pub(super) moved_ms: Option<EpochMs>,
}

/// What the worker and the sampler report about a queue.
#[derive(Debug, Clone, Default)]
pub(super) struct Report {
    pub(super) role: Role,
    /// The name of the proxy that wrote the last entry.
    pub(super) owner: Option<String>,
    pub(super) facts: Option<BrokerFacts>,
    /// Why the worker makes no progress.
    pub(super) problem: Option<String>,
    /// The problem is one that an operator can overrule with a forced takeover.
    pub(super) has_obstacle: bool,
    /// The topic does not exist or was retired, so no other proxy has its messages.
    pub(super) is_unused: bool,
    /// The broker cannot be read, and the name servers show that it does not have the topic.
    pub(super) lacks_topic: bool,
    /// The last connection failed because the broker is down, or after the queue had been read.
    pub(super) is_outage: bool,
    pub(super) has_name_conflict: bool,
    /// The worker uses a broker whose name differs from [`Queue::broker`].
    pub(super) is_on_other_broker: bool,
    /// The other brokers on which the queue was not found or has ended, oldest first.
    pub(super) ruled_out: Vec<Location>,
    /// This process has read the queue to its end as a standby, or has found it unused.
    pub(super) has_been_read: bool,
    /// The kind of the last entry, if an earlier process on this directory wrote it.
    pub(super) resumes_after: Option<EntryKind>,
    /// This process has owned the queue, so the store has had all of its messages.
    pub(super) has_been_owned: bool,
    /// The queue had newer entries than the directory, so the directory is an outdated copy.
    pub(super) was_ahead_of_directory: bool,
    /// No stored message from before this time was also held by a later owner of the queue. Reset
    /// when this process owns the queue again.
    pub(super) checked_until_ms: Option<EpochMs>,
    /// The last count found no messages while this proxy owned the queue on another broker.
    pub(super) is_empty: bool,
    pub(super) load_problem: Option<String>,
    /// See [`super::running_loads::RunningLoad::is_deferred`].
    pub(super) is_load_deferred: bool,
    /// The load did not finish, and the queue cannot be read to recover the remaining messages.
    pub(super) is_load_interrupted: bool,
    /// The result of the last attempt to take the messages to the target of a permanent redirect.
    pub(super) reassignment: Option<Result<(), String>>,
    /// Why compaction or the backfill is paused.
    pub(super) rewrite_problem: Option<String>,
    /// The broker has deleted entries that a recovery would need.
    pub(super) has_expired_base: bool,
    pub(super) is_compacting: bool,
    pub(super) compacted_ms: Option<EpochMs>,
    pub(super) replay_bytes: u64,
    /// When the last entry that this proxy knows was written.
    pub(super) last_entry_ms: Option<EpochMs>,
    /// The position in the last entry that this proxy knows.
    pub(super) position: Option<OwnerPosition>,
    /// A standby has read every entry that was stored before this time.
    pub(super) caught_up_at: Option<Duration>,
    /// Like `caught_up_at`, but it also advances while a standby is behind. Only for display.
    pub(super) applied_until: Option<Duration>,
    /// Entries are missing, so the owner may have more messages than this standby has copies.
    pub(super) lacks_copies: bool,
    /// The last entry shows that its writer's backfill is unfinished.
    pub(super) lacks_backfill: bool,
    /// The former owner, if its backfill was unfinished at the takeover and has not ended since.
    pub(super) awaits_backfill_of: Option<String>,
    /// This process has set copies aside because the broker lost their entries.
    pub(super) has_set_copies_aside: bool,
    /// A standby has seen no entry for the takeover timeout.
    pub(super) is_abandoned: bool,
    /// When this process requested a handback or appended a claim. Cleared after the backfill.
    pub(super) handover_since: Option<Duration>,
    /// When this process last recorded a change for the queue's proxy.
    pub(super) last_change_at: Option<Duration>,
    /// The former owner had acknowledged messages with code 0 that are not in the queue.
    pub(super) lacks_acknowledged: bool,
    pub(super) skew_ms: Option<i64>,
    pub(super) invalid_entries: u64,
    pub(super) last_invalid_offset: u64,
    pub(super) overrides_version: u64,
    /// The store's messages, of which the unprotected ones are selected.
    pub(super) totals: BrokerTotals,
    /// `replay_bytes` before `totals` was counted.
    pub(super) sampled_replay_bytes: u64,
}

impl Report {
    /// Reports a deferred load as `Owner`, because it is a steady state that nobody must wait for.
    pub(super) fn public_role(&self) -> Role {
        match self.role {
            Role::Loading if self.is_load_deferred => Role::Owner,
            role => role,
        }
    }

    /// Call it with the last valid header.
    pub(super) fn follow(&mut self, header: &EntryHeader) {
        self.replay_bytes = header.replay_bytes();
        self.last_entry_ms = Some(header.wall_ms);
        self.position = Some(OwnerPosition::of(header));
        self.lacks_backfill = !header.coverage.is_backfilled();
        self.awaits_backfill_of.take_if(|name| !self.lacks_backfill && *name == header.writer);
        if self.owner.as_ref() != Some(&header.writer) {
            self.owner = Some(header.writer.clone());
        }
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
        let report = self.report.lock();
        !report.is_unused && report.owner.as_ref().is_some_and(|owner| *owner != self.journal)
    }

    fn may_lose_entries(&self) -> bool {
        self.report.lock().facts.is_none_or(|facts| facts.replication == Replication::None)
    }

    pub(super) fn latest_copies(&self) -> Option<Arc<Copies>> {
        let saved = || Some(Arc::clone(&self.saved_copies.lock().as_ref()?.copies));
        self.copies.load_full().or_else(saved)
    }

    pub(super) fn mode(&self) -> Mode {
        self.outbox.lock().mode().clone()
    }

    pub(super) fn role(&self) -> Role {
        self.report.lock().role
    }

    /// Queues records that change no message. The receiver gets the result of their append.
    pub(super) fn append(&self, records: Vec<u8>) -> oneshot::Receiver<Replicated> {
        let (sender, appended) = oneshot::channel();
        self.outbox.lock().add_records(records, Box::new(|result| drop(sender.send(result))));
        self.wakeup.notify_one();
        appended
    }

    /// Waits up to `wait` for the record at `lsn`.
    pub(super) async fn confirm(&self, lsn: u64, wait: Duration) -> Confirmation {
        let (sender, receiver) = oneshot::channel();
        let callback = Box::new(move |confirmation| _ = sender.send(confirmation));
        self.outbox.lock().wait_for(lsn, since_boot() + wait, callback);
        receiver.await.unwrap_or(Confirmation::Missing)
    }

    /// Waits up to `wait` for the last record that the store has reported.
    pub(super) async fn confirm_stored(&self, wait: Duration) -> Confirmation {
        let last = self.outbox.lock().stored_end().saturating_sub(1);
        self.confirm(last, wait).await
    }

    /// Whether the broker has responded to the last entry with code 10, 11 or 12.
    pub(super) fn is_slave_behind(&self) -> bool {
        self.outbox.lock().code() != 0
    }

    pub(super) fn require_replicated(&self, confirmation: Confirmation) -> Result<(), String> {
        match confirmation {
            Confirmation::Replicated => Ok(()),
            Confirmation::Unreplicated(code) => Err(self.explain_code(code)),
            Confirmation::Missing => Err(self.unavailable()),
        }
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
        let report = self.report.lock();
        let cause = match (&report.problem, report.role, &report.owner) {
            (Some(problem), ..) => problem.clone(),
            (None, Role::Standby | Role::Removing, Some(owner)) => format!("{owner} owns it"),
            (None, Role::Owner | Role::Loading, _) => "the broker has not responded".to_owned(),
            (None, ..) => "this proxy is waiting for its lease".to_owned(),
        };
        format!("journal {} on {} is not writable: {cause}", self.journal, self.broker)
    }
}

/// All queues, by [`Queue::lane_broker`].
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
        Self {
            name,
            wait,
            by_lane: DashMap::new(),
            log_end: AtomicU64::new(0),
            loads: RunningLoads::default(),
            claims: AtomicU64::new(0),
        }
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
            outbox: Mutex::default(),
            wakeup: Notify::new(),
            report: Mutex::default(),
            superseded: Superseded::default(),
            skipped_changes: Mutex::default(),
            copies: ArcSwapOption::empty(),
            old_copies: Mutex::default(),
            saved_copies: Mutex::default(),
            last_holds: Mutex::default(),
            wants_retire: false.into(),
            wants_compaction: false.into(),
            skips_unreadable: false.into(),
            skips_readiness_wait: false.into(),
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

    fn begin_change(&self, message: &Held) -> Result<ChangeConfirmation, String> {
        let queue = self.of_lane(&message.hold.lane.broker);
        let wait = self.wait;
        let outbox = queue.outbox.lock();
        let needs_queue = matches!(outbox.mode(), Mode::Journaled | Mode::Removing(_));
        let is_forced = *outbox.mode() == Mode::Forced;
        let is_blocked = needs_queue && !outbox.is_writable();
        let mode_changes = outbox.mode_changes;
        drop(outbox);
        if is_blocked {
            return Err(queue.unavailable());
        }
        let confirmation = async move {
            if is_forced {
                return Err(FORCED.to_owned());
            }
            if needs_queue {
                queue.require_replicated(queue.confirm_stored(wait).await)?;
            }
            let is_same_mode = queue.outbox.lock().mode_changes == mode_changes;
            if is_same_mode { Ok(()) } else { Err(queue.unavailable()) }
        };
        Ok(confirmation.boxed())
    }

    fn record_changes(
        &self,
        changes: &dyn Fn() -> Vec<KeyChange>,
    ) -> Option<BoxFuture<'static, ()>> {
        self.record_in_taken_over(changes)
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
