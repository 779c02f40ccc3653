//! The task of one queue. It reconnects after every error, and keeps its state meanwhile.
//!
//! ```text
//!            claim: load the copies
//! standby ──────────────────────────► resume ◄──► owner
//!    ▲                                  │ another proxy has written ▲
//!    │                                  ├─► follow its changes ─────┘
//!    └─── remove the queue's messages ◄─┘
//! ```

mod append;
mod context;
mod cursor;
mod full_disk;
mod link;
mod missed_changes;
mod read;
mod renamed;
mod roster;
mod slave_wait;
mod standby;
mod tenure;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use self::context::QueueContext;
use self::cursor::Cursor;
use self::link::Link;
pub(super) use self::missed_changes::ChangeApplier;
use self::missed_changes::MissedChanges;
use self::standby::Standby;
use self::tenure::{Tenure, TenureStatus};
use super::broker::facts::Denied;
use super::broker::view::QueueView;
use super::context::JournalContext;
use super::format::owner_state::OwnerState;
use super::queue::state::{Problem, ProblemKind};
use super::queue::{Queue, Queues};
use crate::clock::since_boot;
use crate::upstream::UpstreamError;
use crate::util::backoff::Backoff;

const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// How often a queue is read at its end. Long polls would expire on the broker's 5 s tick.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SET_ASIDE_CAUSE: &str = "cannot tell whether the journal's new owner has these messages";
/// How long a stopping proxy may take to apply its own entries to the copies of an unfinished load.
pub(super) const COPY_TIMEOUT: Duration = Duration::from_secs(5);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const MISSING_TOPIC_INTERVAL: Duration = Duration::from_secs(1);

/// A problem that an operator can overrule with a forced takeover.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Obstacle(String);

/// Only this loop has all parts. It lends each function the ones that it needs.
pub(super) struct Worker {
    ctx: Arc<QueueContext>,
    cursor: Cursor,
    missed: MissedChanges,
    phase: Phase,
}

/// What a worker keeps between connections. Each phase owns its data, so none outlives a change of
/// the queue's owner.
enum Phase {
    Standby(Box<Standby>),
    Tenure(Box<Tenure>),
}

impl Worker {
    /// `log_end` is where the log ended at startup.
    pub(super) async fn start(
        journal: Arc<JournalContext>,
        queues: Arc<Queues>,
        queue: Arc<Queue>,
        state: Option<OwnerState>,
        log_end: u64,
    ) -> Self {
        let metrics = journal.parts.metrics.journal.of(&queue.journal, &queue.broker);
        let rng = Mutex::new((journal.host.new_rng)());
        let full_disk_releases = Mutex::default();
        let ctx =
            Arc::new(QueueContext { journal, queue, queues, metrics, full_disk_releases, rng });
        let last = state.as_ref().map(|state| state.last.clone());
        let view = QueueView::at(last.as_ref().map_or(0, |it| it.offset + 1), last, since_boot());
        let missed = MissedChanges::new(&ctx, state.is_some(), log_end);
        let phase = match state {
            Some(state) => Phase::Tenure(Tenure::restore(&ctx, &view, state, log_end).await.into()),
            None => Phase::Standby(Box::default()),
        };
        Self { ctx, cursor: Cursor { view, ..Cursor::default() }, missed, phase }
    }

    pub(super) async fn run(mut self) {
        let ctx = Arc::clone(&self.ctx);
        let mut backoff = RECONNECT_BACKOFF;
        while !ctx.is_done() {
            let Err(err) = self.run_connection().await else { continue };
            ctx.queue.outbox.lock().revoke_lease();
            ctx.deliver_unless_replaced();
            ctx.queue.begin_waiting();
            let is_outage = self.cursor.is_verified || err.is::<UpstreamError>();
            ctx.queue.set_outage(is_outage);
            let err = self.work_offline().await.err().unwrap_or(err);
            let kind = if err.is::<Obstacle>() {
                ProblemKind::Obstacle
            } else if err.is::<Denied>() {
                ProblemKind::Denial
            } else {
                ProblemKind::Fault
            };
            ctx.report_problem(Some(Problem { cause: format!("{err:#}"), kind }));
            ctx.journal.parts.cluster.request_refresh();
            if std::mem::take(&mut self.cursor.has_caught_up) {
                backoff.reset();
            }
            sleep(backoff.next().min(ctx.journal.settings.lease / 5)).await;
        }
        if let Phase::Tenure(tenure) = &mut self.phase {
            tenure.stop_load().await;
        }
        drop(self.phase);
        ctx.queue.release_copies();
        ctx.queue.end_work();
        let failure = ctx.journal.store().has_failed().then_some(
            "the store has failed, so this proxy has released its lease; restart it, on an empty \
             directory if the disk is broken",
        );
        ctx.set_problem(failure.map(str::to_owned));
    }

    async fn run_connection(&mut self) -> anyhow::Result<()> {
        let location = self.ctx.journal.other_location(&self.ctx.queue.state().name);
        self.ctx.queue.set_renamed(location.is_some());
        self.ctx.queue.stored.lock().is_empty = false;
        if self.ctx.is_ruled_out(location.as_ref()) && self.cursor.view.last.is_none() {
            return self.idle().await;
        }
        let link = &mut Link::open(Arc::clone(&self.ctx), location).await?;
        let has_tenure = matches!(self.phase, Phase::Tenure(_));
        if !link.find_at_location(&self.cursor.view, has_tenure).await? {
            return Ok(());
        }
        link.report_facts();
        self.ensure_topic(link).await?;
        let Self { ctx, cursor, missed, phase } = self;
        cursor.view.restart_timeout(since_boot());
        cursor.is_verified = false;
        while !ctx.is_done() && !ctx.is_ruled_out(link.location.as_ref()) && link.follow_location()
        {
            match phase {
                Phase::Tenure(tenure) => {
                    if tenure.resume(link, cursor, missed).await? == TenureStatus::Ended {
                        *phase = Phase::Standby(tenure.take_next_standby(&mut cursor.view));
                    }
                }
                Phase::Standby(standby) => {
                    if let Some(takeover) = standby.run(link, cursor, missed).await? {
                        let tenure = Tenure::take_over(link, cursor, standby, takeover).await?;
                        *phase = Phase::Tenure(tenure.into());
                    }
                }
            }
        }
        Ok(())
    }

    /// A new leader may have a topic's entries without its configuration.
    async fn ensure_topic(&mut self, link: &Link) -> anyhow::Result<()> {
        let topic = self.ctx.queue.topic();
        while !self.ctx.is_done() {
            let started = since_boot();
            let max = link.connection.end_offset().await?;
            if link.connection.has_topic(max).await? {
                break;
            }
            let is_unused = max == 0 && self.cursor.view.last.is_none();
            if is_unused {
                self.ctx.queue.record_end(started, true);
                self.ctx.queue.mark_read();
            } else {
                self.ctx.queue.mark_used();
            }
            if self.ctx.queue.is_own() || !is_unused {
                link.connection.create_topic().await?;
                tracing::info!(broker = self.ctx.queue.broker, topic, "topic created");
                break;
            }
            self.ctx.set_problem(Some(format!(
                "the topic {topic} does not exist: start a proxy with --name {}, or \
                 correct --standby-for",
                self.ctx.queue.journal
            )));
            self.work_offline().await?;
            sleep(MISSING_TOPIC_INTERVAL.min(self.ctx.journal.settings.lease / 5)).await;
        }
        Ok(())
    }

    /// Waits for a change of the brokers or the redirect.
    async fn idle(&mut self) -> anyhow::Result<()> {
        self.ctx.deliver_unless_replaced();
        self.ctx.queue.begin_waiting();
        self.ctx.queue.replace_problem(None);
        self.work_offline().await?;
        sleep(IDLE_INTERVAL).await;
        Ok(())
    }

    /// Applies the skipped changes, and the operator's requests that do not need the broker.
    async fn work_offline(&mut self) -> anyhow::Result<()> {
        let Self { ctx, cursor, phase, .. } = self;
        ctx.applier().apply_skipped_changes().await?;
        match phase {
            Phase::Standby(standby) => standby.work_offline(ctx, &mut cursor.view).await?,
            Phase::Tenure(tenure) => {
                if tenure.work_offline(ctx, &mut cursor.view).await? == TenureStatus::Ended {
                    *phase = Phase::Standby(Box::default());
                }
            }
        }
        Ok(())
    }
}
