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
mod missed_changes;
mod read;
mod renamed;
mod roster;
mod standby;
pub(super) mod state;
mod tenure;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rand::rngs::StdRng;
use tokio::time::sleep;

pub(super) use self::missed_changes::ChangeApplier;
use self::missed_changes::MissedChanges;
use self::standby::Standby;
use self::state::{Location, Problem};
use self::tenure::{Tenure, TenureStatus};
use super::broker_facts::BrokerFacts;
use super::context::JournalContext;
use super::entry::EntryCodec;
use super::host::Connection;
use super::outbox::Mode;
use super::owner_state::OwnerState;
use super::queue::{Queue, Queues};
use super::view::QueueView;
use crate::api::journal::{Replication, Role};
use crate::clock::since_boot;
use crate::metrics::journal::QueueMetrics;
use crate::upstream::UpstreamError;
use crate::upstream::broker_config::BrokerConfig;
use crate::util::backoff::Backoff;

const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// How often a queue is read at its end. Long polls would expire on the broker's 5 s tick.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SET_ASIDE_CAUSE: &str = "cannot tell whether the journal's new owner has these messages";
const MISSING_TOPIC_INTERVAL: Duration = Duration::from_secs(1);

/// A problem that an operator can overrule with a forced takeover.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Obstacle(String);

pub(super) struct Worker {
    context: Arc<JournalContext>,
    queue: Arc<Queue>,
    queues: Arc<Queues>,
    /// `None` between connections.
    connection: Option<Connection>,
    /// Set while the queue is looked for or continued on a broker with another name.
    location: Option<Location>,
    metrics: QueueMetrics,
    codec: EntryCodec,
    rng: StdRng,
    view: QueueView,
    /// Whether the view has been checked against the queue on this connection.
    is_verified: bool,
    /// The id of the last owner that has been asked to hand the queue back.
    asked_owner: Option<u64>,
    /// Set for one of this proxy's own queues while another proxy may own it.
    missed_changes: Option<MissedChanges>,
    /// Where the log ended at startup.
    recovered_end: u64,
    /// The owner id of a claim whose response or ownership file is missing. It had no lease, so
    /// the next claim need not wait.
    unfinished_claim: Option<u64>,
    backoff: Backoff,
}

/// What a worker keeps between connections. Each phase owns its data, so none outlives a change of
/// the queue's owner.
enum Phase {
    Standby(Box<Standby>),
    Tenure(Box<Tenure>),
}

impl Phase {
    /// Applies the skipped changes, and the operator's requests that do not need the broker.
    async fn work_offline(&mut self, worker: &mut Worker) -> anyhow::Result<()> {
        worker.applier().apply_skipped_changes().await?;
        match self {
            Self::Standby(standby) => standby.work_offline(worker).await?,
            Self::Tenure(tenure) => {
                if tenure.work_offline(worker).await? == TenureStatus::Ended {
                    *self = Self::Standby(Box::default());
                }
            }
        }
        Ok(())
    }
}

impl Worker {
    pub(super) fn new(
        context: Arc<JournalContext>,
        queues: Arc<Queues>,
        queue: Arc<Queue>,
        state: Option<&OwnerState>,
    ) -> Self {
        let last = state.map(|state| state.last.clone());
        Self {
            metrics: context.parts.metrics.journal.of(&queue.journal, &queue.broker),
            codec: EntryCodec::new(&queue.topic(), &queue.broker),
            rng: (context.host.new_rng)(),
            view: QueueView::at(last.as_ref().map_or(0, |it| it.offset + 1), last, since_boot()),
            is_verified: false,
            asked_owner: None,
            missed_changes: None,
            recovered_end: 0,
            unfinished_claim: None,
            backoff: RECONNECT_BACKOFF,
            connection: None,
            location: None,
            context,
            queue,
            queues,
        }
    }

    /// `log_end` is where the log ended at startup.
    pub(super) async fn run(mut self, state: Option<OwnerState>, log_end: u64) {
        self.recovered_end = log_end;
        if state.is_none() && self.queue.is_own() {
            let first = self.context.host.first_log_end.unwrap_or(log_end);
            self.missed_changes = Some(MissedChanges::from_base(first.min(log_end)..log_end));
        }
        let mut phase = match state {
            Some(state) => Phase::Tenure(Tenure::restore(&self, state, log_end).await.into()),
            None => Phase::Standby(Box::default()),
        };
        while !self.is_done() {
            let result = self.run_connection(&mut phase).await;
            self.connection = None;
            let Err(err) = result else { continue };
            self.queue.outbox.lock().revoke_lease();
            self.deliver_unless_replaced();
            self.set_role(Role::Waiting);
            self.queue
                .state
                .update(|it| it.broker.is_outage = self.is_verified || err.is::<UpstreamError>());
            let err = phase.work_offline(&mut self).await.err().unwrap_or(err);
            self.report_problem(Some(format!("{err:#}")), err.is::<Obstacle>());
            self.context.parts.cluster.request_refresh();
            sleep(self.backoff.next().min(self.context.settings.lease / 5)).await;
        }
        if let Phase::Tenure(tenure) = &mut phase {
            tenure.stop_load().await;
        }
        drop(phase);
        self.release_copies();
        let is_retired = self.queue.mode() == Mode::Retired;
        self.set_role(if is_retired { Role::Retired } else { Role::Waiting });
        let failure = self.context.store().has_failed().then_some(
            "the store has failed, so this proxy has released its lease; restart it, on an empty \
             directory if the disk is broken",
        );
        self.set_problem(failure.map(str::to_owned));
    }

    /// Lets unjournaled messages be delivered while the queue cannot be read, unless another proxy
    /// is known to own it.
    fn deliver_unless_replaced(&self) {
        if !self.queue.has_other_owner() {
            self.queue.outbox.lock().deliver_unjournaled_until(Duration::MAX);
        }
    }

    /// Extends the fence deadline after a request to the queue that began at `contact`. The
    /// deadline is halfway between the end of a lease and the takeover timeout of 1.6 leases.
    fn extend_fence(&self, contact: Duration) {
        if self.queue.is_own() && self.context.host.has_peers {
            self.context.fence.extend(contact + self.context.settings.lease * 13 / 10);
        }
    }

    fn is_done(&self) -> bool {
        self.context.is_finished() || self.queue.mode() == Mode::Retired
    }

    async fn run_connection(&mut self, phase: &mut Phase) -> anyhow::Result<()> {
        self.location = self.context.other_location(&self.queue);
        self.queue.state.update(|it| it.broker.is_renamed = self.location.is_some());
        self.queue.stored.lock().is_empty = false;
        if self.is_ruled_out() && self.view.last.is_none() {
            self.deliver_unless_replaced();
            return self.idle(phase).await;
        }
        let topic = self.queue.topic();
        let other_broker = self.location.as_ref().map(|it| it.broker.as_str());
        let connection = self.context.connect(&topic, &self.queue.broker, other_broker).await?;
        self.connection = Some(connection);
        if !self.find_at_location(phase).await? {
            return Ok(());
        }
        self.report_facts();
        self.ensure_topic(phase).await?;
        self.view.restart_timeout(since_boot());
        self.is_verified = false;
        while !self.is_done() && !self.is_ruled_out() && self.follow_location() {
            match phase {
                Phase::Tenure(tenure) => {
                    if tenure.resume(self).await? == TenureStatus::Ended {
                        *phase = Phase::Standby(tenure.take_next_standby(self));
                    }
                }
                Phase::Standby(standby) => {
                    if let Some(takeover) = standby.run(self).await? {
                        let tenure = Tenure::take_over(self, standby, takeover).await?;
                        *phase = Phase::Tenure(tenure.into());
                    }
                }
            }
        }
        Ok(())
    }

    fn connection(&self) -> anyhow::Result<&Connection> {
        self.connection.as_ref().context("there is no connection to the broker")
    }

    /// The broker's current settings. Without a connection, it is assumed not to replicate.
    fn facts(&self) -> BrokerFacts {
        let unknown = || BrokerFacts::of(&BrokerConfig::default());
        self.connection.as_ref().map_or_else(unknown, |it| it.facts())
    }

    fn report_facts(&self) {
        let facts = self.facts();
        let previous = self.queue.state.update(|it| it.broker.facts.replace(facts));
        if facts.replication == Replication::None && previous != Some(facts) {
            let topic = self.queue.topic();
            tracing::warn!(broker = self.queue.broker, topic, "{}", Replication::NONE_WARNING);
        }
    }

    /// A new leader may have a topic's entries without its configuration.
    async fn ensure_topic(&mut self, phase: &mut Phase) -> anyhow::Result<()> {
        let topic = self.queue.topic();
        while !self.is_done() {
            let started = since_boot();
            let (_, max) = self.connection()?.bounds().await?;
            if self.connection()?.has_topic(max).await? {
                break;
            }
            let is_unused = max == 0 && self.view.last.is_none();
            if is_unused {
                self.report_unused(is_unused, started);
            } else {
                self.queue.state.update(|it| it.is_unused = false);
            }
            self.queue.state.update(|it| it.history.has_been_read |= is_unused);
            if self.queue.is_own() || !is_unused {
                self.connection()?.create_topic().await?;
                tracing::info!(broker = self.queue.broker, topic, "topic created");
                break;
            }
            self.set_problem(Some(format!(
                "the topic {topic} does not exist: start a proxy with --journal --name {}, or \
                 correct --standby-for",
                self.queue.journal
            )));
            phase.work_offline(self).await?;
            sleep(MISSING_TOPIC_INTERVAL.min(self.context.settings.lease / 5)).await;
        }
        Ok(())
    }

    fn forget_queue(&mut self, mode: Mode) {
        self.view = QueueView::at(0, None, since_boot());
        if mode == Mode::Retired && self.queue.is_own() {
            self.context.fence.clear_deadline();
        }
        self.queue.outbox.lock().set_mode(mode);
        self.queue.saved_copies.lock().take();
    }

    /// Reports that messages may be missing, until an operator acknowledges it.
    async fn record_loss(&self) -> anyhow::Result<()> {
        let overrides = &self.context.parts.overrides;
        let queue = Arc::clone(&self.queue);
        let now_ms = overrides.now_ms();
        let saved =
            overrides.change(move |all| all.record_loss(&queue.journal, &queue.broker, now_ms));
        saved.await.context("cannot write steering.json")
    }

    fn set_role(&self, role: Role) {
        self.queue.state.update(|it| it.role = role);
    }

    fn set_problem(&self, problem: Option<String>) {
        self.report_problem(problem, false);
    }

    fn set_obstacle(&self, cause: String) {
        self.report_problem(Some(cause), true);
    }

    /// Logs the problem when it changes.
    fn report_problem(&self, problem: Option<String>, is_obstacle: bool) {
        let latest = problem.clone().map(|cause| Problem { cause, is_obstacle });
        let previous = self.queue.state.update(|it| std::mem::replace(&mut it.problem, latest));
        let Queue { journal, broker, .. } = &*self.queue;
        match problem {
            _ if problem == previous.map(|it| it.cause) => {}
            Some(cause) => tracing::warn!(journal, broker, cause, "the journal is not available"),
            None => tracing::info!(journal, broker, "the journal is available again"),
        }
    }

    /// Reports whether the queue has neither messages nor an owner.
    fn report_unused(&self, is_unused: bool, caught_up_at: Duration) {
        self.queue.state.update(|it| it.is_unused = is_unused);
        self.queue.state.update_standby(|it| it.caught_up_at = Some(caught_up_at));
    }

    /// Stops requests from searching the copies.
    fn release_copies(&self) {
        self.queue.state.update_standby(|it| it.caught_up_at = None);
        self.queue.copies.store(None);
    }
}
