//! [`Journal`]: what sends, commits, imports and deliveries ask of the journal.

mod availability;
mod commands;
pub(super) mod reassignments;
mod scope;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep, timeout};

use super::context::JournalContext;
use super::copies::Copies;
use super::format::record::encode_cancels;
use super::group::orphans::Orphans;
use super::group::readiness::Readiness;
use super::group::roster::Roster;
use super::queue::outbox::{Confirmation, Mode};
use super::queue::unreachable::publish_last_holds;
use super::queue::{Queue, Queues, Unavailable};
use super::worker::ChangeApplier;
use crate::api::journal::Role;
use crate::clock::since_boot;
use crate::dispatch::permit::PermitSource;
use crate::peers::Extent;
use crate::remoting::code::response::SLAVE_NOT_AVAILABLE;
use crate::store::{CancelRecord, Found, HoldCallback, LaneKey, Lsn, Outcome, Replicated};
use crate::util::slowdown::RequestTimeout;

/// How long a shutdown waits for the queues to be released.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a shutdown waits for a handover in progress.
const HANDOVER_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(2);
/// The time limit for listing the last holds. The release follows, and requests wait 1.5 s for it.
const LIST_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_300);
/// How long a check-back or a retire waits for the copies to be current.
pub(super) const CATCH_UP_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_500);
/// Short, so that a cancel by name has time left for its other steps.
const FLOOR_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(300);
/// An import may be many megabytes.
const IMPORT_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const FORMER_QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Journal {
    pub(super) context: Arc<JournalContext>,
    pub(super) queues: Arc<Queues>,
    pub(super) roster: Roster,
    pub(super) readiness: Arc<Readiness>,
    pub(super) orphans: Arc<Orphans>,
    pub(super) has_set_aside_files: AtomicBool,
    /// The number of unloaded messages currently included in the gauge of pending messages.
    pub(super) reported_unloaded: AtomicI64,
}

impl Journal {
    pub(super) fn new(context: Arc<JournalContext>, queues: Arc<Queues>) -> Self {
        let roster = Roster { context: Arc::clone(&context), queues: Arc::clone(&queues) };
        Self {
            context,
            queues,
            readiness: Arc::new(Readiness::new(roster.clone())),
            orphans: Arc::new(Orphans::new(roster.clone())),
            roster,
            has_set_aside_files: false.into(),
            reported_unloaded: AtomicI64::new(0),
        }
    }

    pub(crate) fn queue_count(&self) -> usize {
        self.queues.all().len()
    }

    /// How many other proxies' journals may have messages in this store.
    pub(crate) fn journals_taken_over(&self) -> u64 {
        let mut queues = self.queues.all();
        queues.retain(|it| !it.is_own() && !matches!(it.mode(), Mode::Local | Mode::Retired));
        queues.chunk_by(|a, b| a.journal == b.journal).count() as u64
    }

    /// How often this process has become the owner of a queue.
    pub(crate) fn claims(&self) -> u64 {
        self.queues.claims.load(Ordering::Acquire)
    }

    pub(crate) fn permits(&self) -> PermitSource {
        let queues = Arc::clone(&self.queues);
        Arc::new(move |lane| Arc::clone(&queues.of_lane(&lane.broker).outbox.lock().permit))
    }

    /// Delays the outcome of a hold until its record is in the journal, or `--journal-wait` is over.
    pub(crate) fn confirm_hold(&self, broker: &str, callback: HoldCallback) -> HoldCallback {
        let queue = self.queues.of_lane(broker);
        let context = Arc::clone(&self.context);
        Box::new(move |outcome| {
            let Outcome::Held(id) = outcome else { return callback(outcome) };
            let deadline = since_boot() + context.settings.wait;
            let respond = move |confirmation| {
                let code = match confirmation {
                    Confirmation::Replicated => return callback(Outcome::Held(id)),
                    Confirmation::Unreplicated(code) => code,
                    Confirmation::Missing => SLAVE_NOT_AVAILABLE,
                };
                context.parts.metrics.journal.unreplicated_holds.inc();
                callback(Outcome::Unreplicated { id, code });
            };
            queue.outbox.lock().wait_for(id.0, deadline, Box::new(respond));
        })
    }

    /// Waits up to `--journal-wait` for a record.
    pub(crate) async fn confirm(&self, lane: &LaneKey, lsn: Lsn) -> Result<(), Unavailable> {
        self.queues.of_lane(&lane.broker).confirm(lsn.0, self.context.settings.wait).await
    }

    /// Whether the queue has the record, even if the broker has not replicated it.
    pub(crate) fn has_record(&self, broker: &str, lsn: Lsn) -> bool {
        let confirmation = self.queues.of_lane(broker).outbox.lock().confirmation(lsn.0);
        confirmation.is_some_and(|it| it != Confirmation::Missing)
    }

    /// Like [`Self::confirm`], but a message that has completed needs no copy.
    pub(crate) async fn confirm_pending(&self, record: &Found) -> Result<(), Unavailable> {
        let Err(cause) = self.confirm(&record.held.hold.lane, record.lsn).await else {
            return Ok(());
        };
        if self.context.store().has_completed(record).await { Ok(()) } else { Err(cause) }
    }

    /// Fails if a new message for this broker is not expected to get code 0.
    pub(crate) fn check_replicating(&self, broker: &str) -> Result<(), Unavailable> {
        let queue = self.queues.of_lane(broker);
        let expects_replication = queue.outbox.lock().expects_replication();
        if expects_replication { Ok(()) } else { Err(Unavailable(queue.explain_unreplicated())) }
    }

    /// Fails unless new messages for this broker are journaled and replicated at the moment.
    pub(crate) fn check_importable(&self, broker: &str) -> Result<(), Unavailable> {
        self.check_writable(broker)?;
        let queue = self.queues.of_lane(broker);
        if queue.is_slave_behind() {
            Err(Unavailable(queue.explain_unreplicated()))
        } else {
            Ok(())
        }
    }

    /// Fails unless new messages for this broker are journaled at the moment.
    pub(crate) fn check_writable(&self, broker: &str) -> Result<(), Unavailable> {
        let queue = self.queues.of_lane(broker);
        let is_writable = {
            let outbox = queue.outbox.lock();
            outbox.is_writable() || matches!(outbox.mode(), Mode::Retired | Mode::Forced)
        };
        if is_writable { Ok(()) } else { Err(Unavailable(queue.unavailable())) }
    }

    /// Like [`Self::check_writable`], but accepts a queue that this proxy has been unable to claim.
    pub(crate) fn check_not_recovering(&self, broker: &str) -> Result<(), Unavailable> {
        let queue = self.queues.of_lane(broker);
        let is_blocked = queue.mode() == Mode::Local && queue.state.read().problem.is_some();
        if is_blocked { Ok(()) } else { self.check_writable(broker) }
    }

    /// Waits until the messages that have been stored for these brokers are replicated.
    pub(crate) async fn flush(
        &self,
        brokers: impl Iterator<Item = &str>,
    ) -> Result<(), Unavailable> {
        let flush = async |broker: &str| {
            let queue = self.queues.of_lane(broker);
            if queue.outbox.lock().is_empty() {
                return self.check_importable(broker);
            }
            queue.confirm_stored(IMPORT_TIMEOUT.get()).await
        };
        join_all(brokers.map(flush)).await.into_iter().collect()
    }

    /// Appends another proxy's cancels to the queues of these brokers, and waits for the result. A
    /// queue that is not claimed yet gets them from the store with its backfill.
    pub(crate) async fn add_cancels(
        &self,
        brokers: &[String],
        cancels: &[CancelRecord],
    ) -> Result<(), Unavailable> {
        let add = async |broker: &String| {
            let queue = self.queues.of_lane(broker);
            let own: Vec<_> =
                cancels.iter().copied().filter(CancelRecord::has_broker(broker)).collect();
            if own.is_empty() {
                return Ok(());
            }
            // For records that go to every queue, one unavailable queue must not fail the request.
            let must_wait = own.iter().any(|it| it.as_cancel().is_some() || it.is_transaction())
                || (!queue.is_slave_behind() && queue.outbox.lock().is_writable());
            if must_wait {
                // This limits what waits in the outbox.
                self.check_not_recovering(broker)?;
            }
            let result = timeout(IMPORT_TIMEOUT.get(), queue.append(encode_cancels(&own))).await;
            let is_done = matches!(result, Ok(Ok(Replicated::Done | Replicated::Bypassed)))
                && !queue.is_slave_behind();
            if must_wait && !is_done {
                Err(Unavailable(queue.explain_unreplicated()))
            } else {
                Ok(())
            }
        };

        join_all(brokers.iter().map(add)).await.into_iter().collect()
    }

    /// The broker whose queue should keep new floors: the most responsive one.
    pub(crate) fn broker_for_floors(&self) -> Option<String> {
        let overrides = self.context.parts.overrides.snapshot();
        let rank = |queue: &Arc<Queue>| {
            let outbox = queue.outbox.lock();
            (!outbox.is_writable(), overrides.is_permanent(&queue.broker), outbox.lag())
        };
        let own = self.queues.of_journal(&self.context.settings.name);
        own.into_iter().min_by_key(rank).map(|queue| queue.broker.clone())
    }

    /// Appends floors, unless the broker is down. The other proxies store them too, so a frozen
    /// broker only delays this.
    pub(crate) async fn add_floors(&self, broker: &str, floors: &[CancelRecord]) {
        let queue = self.queues.of_lane(broker);
        if queue.outbox.lock().is_writable() {
            drop(timeout(FLOOR_TIMEOUT.get(), queue.append(encode_cancels(floors))).await);
        }
    }

    /// Whether a queue has cancel records that its load has not given to the store yet.
    pub(crate) fn is_loading_cancels(&self) -> bool {
        let loads = &self.queues.loads;
        loads.searchable(Extent::Cancels).len() < loads.searchable(Extent::Names).len()
    }

    /// Waits until the store has the messages and cancels of the queues that are being loaded, and
    /// of this proxy's queues on renamed brokers. An import could not recognize them before.
    pub(crate) async fn await_recovery(&self) -> Result<(), Unavailable> {
        self.queues.loads.load_all();
        let deadline = Instant::now() + IMPORT_TIMEOUT.get();
        let is_missing = |queue: &Queue| {
            queue.is_own() && !matches!(queue.role(), Role::Owner | Role::Retired | Role::Forced)
        };
        let awaited = || {
            let loading = self.queues.all().into_iter().filter(|it| it.role() == Role::Loading);
            let former = self.roster.former_queues().into_iter().map(|(queue, _)| queue);
            former.filter(|queue| is_missing(queue)).chain(loading).next()
        };
        while let Some(queue) = awaited() {
            if Instant::now() >= deadline {
                return Err(Unavailable(match queue.role() {
                    Role::Loading => format!(
                        "the messages of journal {} are being loaded; retry when `journal` shows \
                         this proxy as their owner",
                        queue.journal
                    ),
                    _ => queue.unavailable(),
                }));
            }
            sleep(FORMER_QUEUE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Whether a queue that is not in this store has had a message with one of these marks.
    pub(crate) async fn has_transaction(
        &self,
        broker: &str,
        topic: &[u8],
        marks: &[String],
    ) -> Result<bool, Unavailable> {
        let started = since_boot();
        let mut all_copies = Vec::new();
        self.roster.open_configured(broker);
        for queue in self.queues.all().into_iter().filter(|queue| queue.broker == broker) {
            all_copies.extend(self.current_copies(&queue, started).await?);
        }
        // Check these second, because reading the broker's own queues reveals its former names.
        for (queue, _) in self.roster.former_queues().iter().filter(|(_, at)| at == broker) {
            all_copies.extend(self.current_copies(queue, started).await?);
        }
        // The broker may have had any other name, if its rename has not been recognized yet.
        let others = self.queues.all().into_iter().filter(|queue| queue.broker != broker);
        all_copies.extend(others.filter_map(|queue| queue.copies.load_full()));
        for copies in all_copies {
            let topic = Bytes::copy_from_slice(topic);
            let marks = marks.to_vec();
            let found = copies.run(move |copies| copies.has_transaction(&topic, &marks)).await;
            if found.map_err(|err| Unavailable(err.to_string()))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits until the store or the copies have every entry that was stored before `since`.
    async fn current_copies(
        &self,
        queue: &Queue,
        since: Duration,
    ) -> Result<Option<Arc<Copies>>, Unavailable> {
        // A standby may be waiting for the next entry.
        queue.wakeup.notify_one();
        loop {
            // The order of these reads matters: the worker drops the copies only when the store has
            // them, or after it has cleared `caught_up_at`.
            let mode = queue.mode();
            let copies = queue.copies.load_full();
            let is_current = queue.state.read().is_current_as_of(since);
            let is_unchanged = copies.is_some() == queue.copies.load().is_some();
            match mode {
                Mode::Journaled if queue.outbox.lock().is_writable() => return Ok(copies),
                Mode::Forced | Mode::Retired => return Ok(copies),
                Mode::Local if is_current && is_unchanged => return Ok(copies),
                // Waiting for a handback would release both proxies at the same instant.
                Mode::Local if since_boot() < since + CATCH_UP_TIMEOUT.get() => {
                    sleep(POLL_INTERVAL).await;
                }
                _ => {
                    let name = &queue.journal;
                    return Err(Unavailable(format!(
                        "cannot tell yet whether {name} has held the message"
                    )));
                }
            }
        }
    }

    /// Makes the owned queues append the changed overrides now, instead of with a heartbeat.
    pub(crate) fn publish_overrides(&self) {
        self.queues.wake_all();
    }

    /// Waits up to `--journal-wait` until the current overrides are in every owned queue.
    pub(crate) async fn flush_overrides(&self) {
        let version = self.context.parts.overrides.version();
        let is_behind = |queue: &Queue| {
            let state = queue.state.read();
            state.role.is_owner() && state.tenure().is_some_and(|it| it.overrides_version < version)
        };
        self.publish_overrides();
        self.wait_while(self.context.settings.wait, is_behind).await;
    }

    /// Call it before a shutdown begins. If that interrupted a handback or a claim, the queue would
    /// have no owner until the takeover timeout.
    pub(crate) async fn finish_handovers(&self) {
        self.wait_while(HANDOVER_TIMEOUT.get(), is_in_handover).await;
    }

    /// Releases the owned queues. Call it after the last delivery, and before the store is closed.
    pub(crate) async fn stop(&self) {
        for queue in &self.queues.all() {
            // Its worker may be waiting for a connection.
            let applier = ChangeApplier { context: &self.context, queue };
            let applied = timeout(STOP_TIMEOUT, applier.apply_skipped_changes()).await;
            if let Err(err) = applied.map_err(anyhow::Error::new).flatten() {
                tracing::warn!("cannot apply a change to unjournaled messages: {err:#}");
            }
        }
        let publish = publish_last_holds(&self.context, &self.queues);
        if timeout(LIST_TIMEOUT.get(), publish).await.is_err() {
            tracing::warn!("cannot list the last messages of an unreachable broker in time");
        }
        // Collect the copies before the workers drop them.
        let oldest = |it: &Arc<Queue>| it.old_copies.lock().upgrade().or(it.latest_copies());
        let copies = self.queues.all().iter().filter_map(oldest).collect();
        self.context.is_closing.store(true, Ordering::Release);
        self.queues.wake_all();
        let release = self.wait_while(STOP_TIMEOUT, |queue| queue.role().is_owner());
        let (is_released, _) = join(release, timeout(STOP_TIMEOUT, keep_copies(copies))).await;
        if !is_released {
            tracing::warn!("cannot release the journal; the latest deliveries may be repeated");
        }
        for queue in self.describe().iter().filter(|queue| queue.unprotected > 0) {
            tracing::error!(
                journal = queue.journal,
                broker = queue.broker,
                messages = queue.unprotected,
                "some messages may be only on this disk: keep the data directory"
            );
        }
    }

    /// Returns false if `condition` still holds for a queue after `limit`.
    pub(super) async fn wait_while(
        &self,
        limit: Duration,
        condition: impl Fn(&Queue) -> bool,
    ) -> bool {
        let deadline = Instant::now() + limit;
        while self.queues.all().iter().any(|queue| condition(queue)) {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }
}

pub(super) fn is_in_handover(queue: &Queue) -> bool {
    let since = queue.state.read().handover_since;
    since.is_some_and(|since| since_boot() < since + HANDOVER_TIMEOUT.get())
}

/// Copies that the shutdown has no time to flush are kept as of their last flush.
async fn keep_copies(all: Vec<Arc<Copies>>) {
    all.iter().for_each(|copies| copies.keep());
    join_all(all.iter().map(Copies::flush_or_warn)).await;
}
