//! Keeps a send from arriving if its retry was cancelled while a standby had this proxy's queue.
//!
//! A proxy that crashes or freezes can have a send on its disk or in its socket, without a
//! response. The producer sends it again, to another proxy. A standby then confirms a cancel in
//! place of this proxy, but cannot know about the first attempt. So after an absence, the
//! unjournaled messages are not delivered, journaled or moved until every proxy has been asked.
//! [`crate::timers::LateSendChecker`] checks those that arrive later.

use std::sync::Arc;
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
use crate::clock::since_boot;
use crate::store::{Found, Held, LookupError, MessagePage, PageOrder};
use crate::timers::Retry;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Once the check has been failing for this long, each send is set aside when it is due.
const MAX_DELAY: Duration = Duration::from_secs(60);
const SET_ASIDE_CAUSE: &str =
    "a cancel or reschedule during a takeover may have missed these messages";
const SET_ASIDE_POLICY: &str = "Start that proxy or broker. After a minute, the due messages are \
    set aside";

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
    let is_failing = {
        let report = queue.report.lock();
        report.retry_check_problem.is_some() || report.presence_problem.is_some()
    };
    if is_failing {
        let Queue { journal, broker, .. } = queue;
        tracing::warn!(journal, broker, "not checking messages for cancelled retries");
        queue.outbox.lock().update_unchecked(UncheckedSends::skip);
    }
    is_failing
}

impl Journal {
    /// For how long the directory has had every cancel that this proxy has made. `None` unless a
    /// queue has shown that it is not an older copy.
    pub(crate) fn directory_age_ms(&self) -> Option<i64> {
        let queues = self.queues.of_journal(&self.context.settings.name);
        let is_known = |queue: &Arc<Queue>| {
            let report = queue.report.lock();
            report.has_been_owned || report.has_been_read || report.has_been_compared
        };
        let is_current = queues.iter().any(is_known)
            && !queues.iter().any(|queue| queue.report.lock().was_ahead_of_directory);
        is_current.then(|| self.context.wall_ms().saturating_sub(self.context.host.first_start_ms))
    }
}

impl RetryCheck<'_> {
    async fn run(&self) {
        let wakeup = Arc::clone(&self.queue.outbox.lock().unchecked().wakeup);
        let mut failing_since: Option<Duration> = None;
        while !self.context.is_finished() {
            let asks_peers = !self.queue.outbox.lock().unchecked().earliest(1).is_empty();
            let Err(mut failure) = self.step().await else {
                let is_done = !self.queue.outbox.lock().unchecked().is_checking();
                // Listing another page does not show that the peers are back.
                if asks_peers || is_done {
                    failing_since = None;
                    self.report(None);
                }
                if is_done {
                    wakeup.notified().await;
                }
                continue;
            };
            if since_boot() >= *failing_since.get_or_insert_with(since_boot) + MAX_DELAY
                && let Err(err) = self.set_due_sends_aside().await
            {
                failure = anyhow!("{failure:#}; cannot set the due ones aside: {err:#}");
            }
            self.report(Some(&failure));
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Lists a page or checks some messages.
    async fn step(&self) -> anyhow::Result<()> {
        // Nothing is delivered, and nothing can be cancelled, during a removal.
        while matches!(self.queue.mode(), Mode::Removing(_)) {
            sleep(POLL_INTERVAL).await;
        }
        let (search, sends, absent_ms) = {
            let outbox = self.queue.outbox.lock();
            let unchecked = outbox.unchecked();
            (unchecked.search(), unchecked.earliest(MAX_KEY_HASHES), unchecked.checked_since_ms())
        };
        if !sends.is_empty() {
            let ids: Vec<_> = sends.iter().map(|(_, id)| *id).collect();
            let results = self.peers.find_cancelled_retries(&ids, absent_ms).await;
            let results = results.map_err(|cause| anyhow!("{cause}. {SET_ASIDE_POLICY}"))?;
            self.apply(&sends, results).await?;
        }
        match search.filter(|_| sends.len() < MAX_KEY_HASHES) {
            Some(search) if search.is_listed => {
                self.queue.outbox.lock().update_unchecked(|it| it.end_search(search));
            }
            Some(search) => self.list_page(search).await?,
            None => {}
        }
        self.queue.wakeup.notify_one();
        Ok(())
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

    async fn list_page(&self, search: Search) -> anyhow::Result<()> {
        let store = self.context.store();
        let order = PageOrder::Due(search.after);
        let ids = self.first_id.max(search.start)..search.end;
        let page = match ids.is_empty() {
            true => Ok(MessagePage::default()),
            false => store.list(&self.queue.lane_broker, order, false).await,
        };
        let page = match page {
            Err(LookupError::NotReady) => {
                sleep(POLL_INTERVAL).await;
                return Ok(());
            }
            page => page.context("cannot list the unjournaled messages")?,
        };
        let needs_check = |held: &&Held| ids.contains(&held.id.0) && may_have_retry(&held.hold);
        let messages = page.messages.iter().map(|(_, held)| held).filter(needs_check);
        let sends = messages.map(|held| (held.hold.due_ms, held.id)).collect();
        self.queue.outbox.lock().update_unchecked(|it| it.add_page(search, sends, page.next));
        Ok(())
    }

    fn report(&self, failure: Option<&anyhow::Error>) {
        let Queue { journal, broker, .. } = self.queue;
        let mut report = self.queue.report.lock();
        let problem = failure.map(|cause| {
            format!(
                "deliveries wait for unjournaled messages that may have been cancelled elsewhere \
                 during a takeover: {cause:#}. `journal --force-takeover {journal}` ends the wait, \
                 but can deliver cancelled messages"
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
