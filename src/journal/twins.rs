//! Keeps a send from arriving if another attempt of it was cancelled during a takeover.
//!
//! A proxy that crashes or freezes can have a send on its disk or in its socket, without a
//! response. The producer sends it again, to another proxy. A standby then confirms a cancel in
//! place of this proxy, but cannot know about that twin. So the unjournaled messages, and those that
//! arrive late, are suspects: they are not delivered until every proxy has been asked.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures_util::future::join_all;
use rand::Rng;
use tokio::time::sleep;

use super::context::JournalContext;
use super::host::PeerCancels;
use super::outbox::Mode;
use super::queue::Queue;
use super::service::Journal;
use super::suspects::Suspect;
use crate::clock::EpochMs;
use crate::config::times::stamp;
use crate::store::{Completion, Found, Held, Identity};
use crate::timers::Retry;

const SUSPECTS_PER_ROUND: usize = 1_024;
const CONCURRENT_LOOKUPS: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

struct TwinCheck<'a> {
    context: &'a JournalContext,
    queue: &'a Queue,
    peers: &'a dyn PeerCancels,
}

/// Call it when another proxy turns out to have taken the queue over.
pub(super) fn watch(context: &Arc<JournalContext>, queue: &Arc<Queue>) {
    let has_sends = queue.is_own() && context.host.peer_cancels.is_some();
    if !has_sends || !queue.outbox.lock().suspects.start_watch(context.wall_ms()) {
        return;
    }
    let context = Arc::clone(context);
    let queue = Arc::clone(queue);
    tokio::spawn(async move {
        if let Some(peers) = context.host.peer_cancels.as_deref() {
            TwinCheck { context: &context, queue: &queue, peers }.run().await;
        }
    });
}

/// Lets the suspects be delivered unchecked, if their check is failing. Returns whether it is.
pub(super) fn skip(queue: &Queue) -> bool {
    let mut report = queue.report.lock();
    report.skips_twins = report.twin_problem.is_some();
    report.skips_twins
}

impl Journal {
    /// Whether a send with this born time must be held, even if it is due, so that it is checked.
    pub(crate) fn may_be_twin(&self, broker: &str, born_ms: EpochMs) -> bool {
        let queue = self.queues.of_lane(broker);
        let outbox = queue.outbox.lock();
        // A takeover may not have been discovered yet.
        let has_lost_lease = *outbox.mode() == Mode::Journaled && !outbox.is_writable();
        self.context.host.peer_cancels.is_some()
            && (has_lost_lease || outbox.suspects.is_late(born_ms))
    }
}

impl TwinCheck<'_> {
    async fn run(&self) {
        while !self.context.is_finished() {
            let suspects = {
                let mut outbox = self.queue.outbox.lock();
                // A removal may still add some.
                if !matches!(outbox.mode(), Mode::Removing(_)) && outbox.suspects.end_watch() {
                    return;
                }
                outbox.suspects.earliest(SUSPECTS_PER_ROUND)
            };
            let shares = suspects.chunks(suspects.len().div_ceil(CONCURRENT_LOOKUPS).max(1));
            let results = join_all(shares.map(|share| self.check(share))).await;
            let failure = results.into_iter().find_map(Result::err);
            self.report(failure.as_ref());
            if failure.is_some() {
                sleep(RETRY_INTERVAL).await;
            } else if suspects.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    fn report(&self, failure: Option<&anyhow::Error>) {
        let Queue { journal, broker, .. } = self.queue;
        let count = self.queue.outbox.lock().suspects.count();
        let mut report = self.queue.report.lock();
        if std::mem::take(&mut report.skips_twins) {
            report.twin_problem = None;
            drop(report);
            tracing::warn!(journal, broker, count, "not checking messages for cancelled retries");
            let mut outbox = self.queue.outbox.lock();
            let all = outbox.suspects.earliest(usize::MAX);
            return all.into_iter().for_each(|suspect| outbox.clear_suspect(suspect));
        }
        let problem = failure.map(|cause| {
            format!(
                "{count} messages may have been cancelled elsewhere during a takeover, and \
                 deliveries wait until that is known: {cause:#}. Start that proxy, or run `journal \
                 --force-takeover {journal}`, which can deliver cancelled messages"
            )
        });
        if let Some(cause) = problem.as_ref().filter(|_| report.twin_problem.is_none()) {
            tracing::warn!(journal, broker, cause, "cannot check messages for cancelled retries");
        }
        report.twin_problem = problem;
    }

    async fn check(&self, suspects: &[Suspect]) -> anyhow::Result<()> {
        let ids: Vec<_> = suspects.iter().map(|(_, id)| *id).collect();
        let results = self.peers.find_cancelled_retries(&ids).await;
        let mut unclear = Vec::new();
        let mut twins = Vec::new();
        for (record, retry) in results.map_err(|cause| anyhow!(cause))? {
            match retry {
                Retry::NotCancelled => {}
                Retry::MaybeCancelled => unclear.push(record),
                Retry::Cancelled => twins.push(record),
            }
        }
        self.set_aside(&unclear).await?;
        twins.append(&mut unclear);
        for result in join_all(twins.into_iter().map(|record| self.cancel(record))).await {
            result?;
        }
        let mut outbox = self.queue.outbox.lock();
        suspects.iter().for_each(|suspect| outbox.clear_suspect(*suspect));
        Ok(())
    }

    async fn cancel(&self, record: Found) -> anyhow::Result<()> {
        let id = record.held.id.0;
        if matches!(self.queue.mode(), Mode::Removing(_)) {
            // The new owner does not have it, and the removal waits for this.
            let now_ms = self.context.wall_ms();
            let (_, history) = Identity::of(&record.held).completion(Completion::Cancelled, now_ms);
            self.context.store().discard(&record, history).await?;
        } else {
            self.peers.cancel(record).await.map_err(|cause| anyhow!(cause))?;
        }
        tracing::info!(id, "cancelled a message whose retry was cancelled");
        Ok(())
    }

    async fn set_aside(&self, records: &[Found]) -> anyhow::Result<()> {
        let mut messages: Vec<Held> = Vec::new();
        for record in records {
            messages.extend(self.context.store().find_with_body(record.held.id).await?);
        }
        if messages.is_empty() {
            return Ok(());
        }
        let files = &self.context.host.files;
        let time = stamp(self.context.wall_ms()).replace(':', "-");
        let suffix: u32 = (self.context.host.new_rng)().random();
        let name = format!("{}-{time}-{suffix:08x}.jsonl", self.queue.journal);
        tracing::warn!(
            file = %files.set_aside_dir().join(&name).display(),
            messages = messages.len(),
            "cannot tell whether these messages are copies of cancelled ones; they are set aside"
        );
        files.set_aside(&name, messages).await.context("cannot write to journal/set-aside")
    }
}
