//! Keeps a send from arriving if its retry was cancelled while a standby had this proxy's queue.
//!
//! A proxy that crashes or freezes can have a send on its disk or in its socket, without a
//! response. The producer sends it again, to another proxy. A standby then confirms a cancel in
//! place of this proxy, but cannot know about the first attempt. So the unjournaled messages, and
//! those that arrive late, are not delivered until every proxy has been asked.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::context::JournalContext;
use super::host::PeerCancels;
use super::outbox::Mode;
use super::queue::Queue;
use super::service::Journal;
use super::unchecked_sends::{Search, UncheckedSend, UncheckedSends, may_have_retry};
use crate::api::cancelled_keys::MAX_KEY_HASHES;
use crate::clock::{EpochMs, since_boot};
use crate::store::{Found, Held, LookupError, MessagePage, PageOrder};
use crate::timers::Retry;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Each check reads all cancel files, so late arrivals wait this long to share one.
const LATE_ARRIVAL_INTERVAL: Duration = Duration::from_millis(200);
/// Once the check has been failing for this long, each send is set aside when it is due.
const MAX_DELAY: Duration = Duration::from_secs(60);
const SET_ASIDE_CAUSE: &str = "cannot tell whether these messages are copies of cancelled ones";

struct RetryCheck<'a> {
    context: &'a JournalContext,
    queue: &'a Queue,
    peers: &'a dyn PeerCancels,
    /// Earlier messages were accepted without a journal.
    first_id: u64,
}

/// The task of one queue. `log_end` is where the log ended at startup.
pub(super) async fn run(context: Arc<JournalContext>, queue: Arc<Queue>, log_end: u64) {
    let first_id = context.host.first_log_end.unwrap_or(log_end);
    let is_enabled = queue.outbox.lock().unchecked().is_enabled();
    if let Some(peers) = context.host.peer_cancels.as_deref().filter(|_| is_enabled) {
        RetryCheck { context: &context, queue: &queue, peers, first_id }.run().await;
    }
}

/// Lets the messages be delivered unchecked, if their check is failing. Returns whether it is.
pub(super) fn skip(queue: &Queue) -> bool {
    let mut report = queue.report.lock();
    report.skips_retry_check = report.retry_check_problem.is_some();
    report.skips_retry_check
}

impl Journal {
    /// For how long the directory has had every cancel that this proxy has made. `None` unless a
    /// queue has shown that it is not an older copy.
    pub(crate) fn directory_age_ms(&self) -> Option<i64> {
        let queues = self.queues.of_journal(&self.context.settings.name);
        let reports: Vec<_> = queues.iter().map(|queue| queue.report.lock().clone()).collect();
        let is_current = reports.iter().any(|it| it.has_been_owned || it.has_been_read)
            && !reports.iter().any(|it| it.was_ahead_of_directory);
        is_current.then(|| self.context.wall_ms().saturating_sub(self.context.host.first_start_ms))
    }

    /// Call it for each held send. A clock that is ahead makes a late send look recent.
    pub(crate) fn record_born_time(&self, born_ms: EpochMs, arrival_ms: EpochMs) {
        let lead_ms = born_ms.saturating_sub(arrival_ms);
        if lead_ms > self.clock_lead_ms.load(Ordering::Relaxed) {
            self.clock_lead_ms.fetch_max(lead_ms, Ordering::Relaxed);
        }
    }

    /// Whether a send with this born time must be held, even if it is due, so that it is checked.
    pub(crate) fn needs_retry_check(&self, broker: &str, born_ms: EpochMs) -> bool {
        let queue = self.queues.of_lane(broker);
        let outbox = queue.outbox.lock();
        // A takeover may not have been discovered yet.
        let has_lost_lease = *outbox.mode() == Mode::Journaled && !outbox.is_writable();
        let unchecked = outbox.unchecked();
        let is_late = unchecked.is_late(born_ms, self.context.wall_ms(), since_boot());
        unchecked.is_enabled() && (has_lost_lease || is_late)
    }
}

impl RetryCheck<'_> {
    async fn run(&self) {
        let mut failing_since: Option<Duration> = None;
        while !self.context.is_finished() {
            let result = self.step().await;
            self.report(result.as_ref().err());
            failing_since = result.is_err().then(|| failing_since.unwrap_or_else(since_boot));
            if failing_since.is_some_and(|since| since_boot() >= since + MAX_DELAY)
                && let Err(err) = self.set_due_sends_aside().await
            {
                tracing::debug!(cause = format!("{err:#}"), "cannot set unchecked sends aside");
            }
            sleep(result.unwrap_or(RETRY_INTERVAL)).await;
        }
    }

    /// Lists a page or checks some messages. Returns how long to wait before the next step.
    async fn step(&self) -> anyhow::Result<Duration> {
        let (search, sends, silent_ms) = {
            let outbox = self.queue.outbox.lock();
            // Nothing is delivered, and nothing can be cancelled, during a removal.
            if matches!(outbox.mode(), Mode::Removing(_)) {
                return Ok(POLL_INTERVAL);
            }
            let unchecked = outbox.unchecked();
            (unchecked.search(), unchecked.earliest(MAX_KEY_HASHES), unchecked.silent_ms())
        };
        if !sends.is_empty() {
            let ids: Vec<_> = sends.iter().map(|(_, id)| *id).collect();
            let results = self.peers.find_cancelled_retries(&ids, silent_ms).await;
            self.apply(&sends, results.map_err(|cause| anyhow!(cause))?).await?;
        }
        match search {
            _ if sends.len() == MAX_KEY_HASHES => Ok(Duration::ZERO),
            Some(search) if search.is_listed => {
                self.queue.outbox.lock().update_unchecked(|it| it.end_search(search));
                self.queue.wakeup.notify_one();
                Ok(POLL_INTERVAL)
            }
            Some(search) => self.list_page(search).await,
            None if sends.is_empty() => Ok(POLL_INTERVAL),
            None => Ok(LATE_ARRIVAL_INTERVAL),
        }
    }

    /// Lets the other messages be delivered while the check fails.
    async fn set_due_sends_aside(&self) -> anyhow::Result<()> {
        let now_ms = self.context.wall_ms();
        let mut sends = self.queue.outbox.lock().unchecked().earliest(MAX_KEY_HASHES);
        sends.retain(|(due_ms, _)| *due_ms <= now_ms);
        if sends.is_empty() {
            return Ok(());
        }
        let ids: Vec<_> = sends.iter().map(|(_, id)| *id).collect();
        let records = self.peers.find_held(&ids).await.map_err(|cause| anyhow!(cause))?;
        let results = records.into_iter().map(|record| (record, Retry::MaybeCancelled));
        self.apply(&sends, results.collect()).await
    }

    async fn list_page(&self, search: Search) -> anyhow::Result<Duration> {
        let store = self.context.store();
        let order = PageOrder::Due(search.after);
        let ids = self.first_id..search.end;
        let page = match ids.is_empty() {
            true => Ok(MessagePage::default()),
            false => store.list(&self.queue.lane_broker, order, false).await,
        };
        let page = match page {
            Err(LookupError::NotReady) => return Ok(POLL_INTERVAL),
            page => page.context("cannot list the unjournaled messages")?,
        };
        let needs_check = |held: &&Held| ids.contains(&held.id.0) && may_have_retry(&held.hold);
        let messages = page.messages.iter().map(|(_, held)| held).filter(needs_check);
        let sends = messages.map(|held| (held.hold.due_ms, held.id)).collect();
        self.queue.outbox.lock().update_unchecked(|it| it.add_page(search, sends, page.next));
        Ok(Duration::ZERO)
    }

    fn report(&self, failure: Option<&anyhow::Error>) {
        let Queue { journal, broker, .. } = self.queue;
        let count = self.queue.outbox.lock().unchecked().count();
        let mut report = self.queue.report.lock();
        if std::mem::take(&mut report.skips_retry_check) {
            report.retry_check_problem = None;
            drop(report);
            tracing::warn!(journal, broker, count, "not checking messages for cancelled retries");
            return self.queue.outbox.lock().update_unchecked(UncheckedSends::clear);
        }
        let problem = failure.map(|cause| {
            format!(
                "unjournaled messages may have been cancelled elsewhere during a takeover: \
                 {cause:#}. Deliveries wait for them for up to a minute, and then the due ones are \
                 set aside. Start that proxy or broker, or run `journal --force-takeover \
                 {journal}`, which can deliver cancelled messages"
            )
        });
        if let Some(cause) = problem.as_ref().filter(|_| report.retry_check_problem.is_none()) {
            tracing::warn!(journal, broker, cause, "cannot check messages for cancelled retries");
        }
        report.retry_check_problem = problem;
    }

    /// Ends the wait of `sends`. Those that may be pending have a result.
    async fn apply(
        &self,
        sends: &[UncheckedSend],
        results: Vec<(Found, Retry)>,
    ) -> anyhow::Result<()> {
        let mut unclear = Vec::new();
        let mut cancelled = Vec::new();
        for (record, retry) in results {
            match retry {
                Retry::NotCancelled => {}
                Retry::MaybeCancelled => unclear.push(record),
                Retry::Cancelled => cancelled.push(record),
            }
        }
        self.set_aside(&unclear).await?;
        let copies = cancelled.iter().map(|record| record.held.id.0).collect::<Vec<_>>();
        let cancels = cancelled.into_iter().chain(unclear).map(|record| self.peers.cancel(record));
        for result in join_all(cancels).await {
            result.map_err(|cause| anyhow!(cause))?;
        }
        for id in copies {
            tracing::info!(id, "cancelled a message whose retry was cancelled");
        }
        self.queue.outbox.lock().update_unchecked(|it| it.remove(sends));
        Ok(())
    }

    async fn set_aside(&self, records: &[Found]) -> anyhow::Result<()> {
        let mut messages = Vec::new();
        for record in records {
            messages.extend(self.context.store().find_with_body(record.held.id).await?);
        }
        self.context.set_aside(self.queue, messages, SET_ASIDE_CAUSE).await
    }
}
