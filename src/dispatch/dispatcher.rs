//! Owns all lanes. Passes due messages to broker workers, requeues failed ones, and reports
//! completions to the store.
//!
//! Runs as one task, started by [`crate::app`]. It never waits for I/O, so no lane blocks another.

mod admin_commands;
mod lane_state;
mod results;
mod route_lookup;
mod routing;
mod wake_queue;
mod withdrawals;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::{JoinError, JoinSet};
use tokio_util::task::AbortOnDropHandle;

use self::admin_commands::DeliveryCounts;
use self::lane_state::{LaneState, QueueChoice};
use self::route_lookup::RouteCache;
use self::wake_queue::WakeQueue;
pub use super::admin_handle::{Controls, ParkedMessage};
use super::admin_handle::{DispatchCommand, admin_channel};
use super::attempt_bound::{AttemptBound, AttemptGate};
use super::batch_support::BatchSupport;
use super::body_budget::BodyBudget;
use super::broker_context::BrokerContext;
use super::broker_state::DispatchBroker;
use super::broker_table::{BrokerIndex, BrokerTable};
use super::broker_worker::BrokerWorker;
use super::delivery_gates::{DeliveryGates, Gate};
pub use super::event::DispatchError;
use super::event::DispatchEvent;
use super::lane::{Lane, LaneConfig};
use super::parked_lanes::ParkedLanes;
use super::permit::PermitSource;
use super::poison_suspects::PoisonSuspects;
use super::send_checks::SendChecks;
use super::source::Source;
use super::startup_gate::StartupGate;
use crate::clock::Clock;
use crate::config::failover::FailoverAfter;
use crate::config::topic_scope::TopicScope;
use crate::metrics::Metrics;
use crate::overrides::Overrides;
use crate::shutdown::{Stage, Stopping};
use crate::store::{Due, LaneId, Lsn, Notice, OrderGate, Withdrawal};
use crate::task::{JoinSetExt, spawn_long_lived};
use crate::upstream::broker_clock::Clocks;
use crate::upstream::broker_metadata::BrokersWithoutAcl;
use crate::upstream::cluster::Cluster;
use crate::upstream::nameservers::NameServers;
use crate::upstream::pool::Pool;
use crate::upstream::probe::new_topics::NewTopics;
use crate::util::log_limit::LogLimiter;
use crate::util::random::new_rng;

/// Memory budget for the bodies of in-flight messages.
const BODY_BUDGET_BYTES: usize = 64 << 20;
/// Maximum number of messages owned by one broker worker.
const BROKER_WINDOW: usize = 1_024;
/// Unbatched messages that a lane may start before it yields to the broker's next lane.
const MAX_SINGLES_PER_TURN: usize = 16;
/// A wave exceeds `MIN_WAVE` messages only while the broker has fewer than this many in flight.
/// Other topics wait behind them in the broker's queue.
const WAVE_BUDGET: usize = 512;
const MIN_WAVE: usize = 64;
/// How long parked messages wait for an automatic retry.
const REDRIVE_AFTER: Duration = Duration::from_secs(3600);
/// How long a graceful shutdown waits for outstanding responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The dispatcher's dependencies and settings.
pub struct Parts<S> {
    /// Reads messages and records their completion.
    pub source: S,
    /// Due messages and other notices from the store.
    pub due: UnboundedReceiver<Notice>,
    /// Broker addresses.
    pub cluster: Cluster,
    /// Broker connections.
    pub pool: Pool,
    /// Name servers for route lookups.
    pub nameservers: NameServers,
    /// Wall and monotonic time.
    pub clock: Arc<dyn Clock>,
    /// The dispatcher updates the `dispatch` metrics.
    pub metrics: Metrics,
    /// The shutdown signal.
    pub stopping: Stopping,
    /// Lane window and retry settings.
    pub pace: LaneConfig,
    /// Failover settings.
    pub failover: Failover,
}

/// The saved state and the other components that deliveries depend on.
pub struct Services {
    pub(crate) checks: SendChecks,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) parked_lanes: ParkedLanes,
    /// Signed messages for these brokers can be batched.
    pub(crate) without_acl: BrokersWithoutAcl,
    /// The topics that a delivery may create.
    pub(crate) new_topics: NewTopics,
    pub(crate) overrides: Overrides,
    pub(crate) startup: StartupGate,
    /// `None` without a journal.
    pub(crate) permits: Option<PermitSource>,
    /// Records the wall time of delivery attempts.
    pub(crate) attempts: Arc<AttemptBound>,
}

/// Controls when messages fail over from their home broker, the one that the producer chose.
#[derive(Debug, Clone)]
pub struct Failover {
    /// How long the home broker must have been failing, by topic.
    pub after: FailoverAfter,
    /// Maximum age of a cached route.
    pub refresh: Duration,
}

impl Failover {
    /// Uses the route refresh interval of RocketMQ clients, 30 s.
    pub fn new(after: FailoverAfter) -> Self {
        Self { after, refresh: Duration::from_secs(30) }
    }
}

/// Schedules the delivery of due messages across all lanes and brokers.
pub struct Dispatcher<S> {
    parts: Parts<S>,
    commands: mpsc::Receiver<DispatchCommand>,
    lanes: HashMap<LaneId, LaneState>,
    brokers: BrokerTable,
    wakeups: WakeQueue,
    events: UnboundedReceiver<DispatchEvent>,
    events_tx: UnboundedSender<DispatchEvent>,
    tasks: JoinSet<Result<(), DispatchError>>,
    body_budget: Arc<BodyBudget>,
    without_acl: BrokersWithoutAcl,
    new_topics: NewTopics,
    parked_lanes: ParkedLanes,
    checks: Arc<SendChecks>,
    clocks: Arc<Clocks>,
    suspects: PoisonSuspects,
    /// The messages that a broker may have stored without confirming them. They are never spilled,
    /// so `--near-memory` limits their number.
    unconfirmed: HashSet<Lsn>,
    /// The messages that broker workers own, each with the withdrawals that wait for it.
    in_flight: HashMap<Lsn, (Due, Vec<Withdrawal>)>,
    routes: RouteCache,
    /// Brokers to dispatch to because their lanes changed without a worker event.
    changed_brokers: BTreeSet<BrokerIndex>,
    /// Brokers that failed to respond while lanes were waiting for capacity.
    unresponsive: BTreeSet<BrokerIndex>,
    order_gate: OrderGate,
    /// Lanes that wait for the store to load earlier messages from disk.
    blocked_lanes: BTreeSet<LaneId>,
    gates: DeliveryGates,
    attempts: AttemptGate,
    delivered: DeliveryCounts,
    /// Topic and broker pairs with messages parked after a topic-level rejection.
    rejected_topics: HashSet<(Bytes, BrokerIndex)>,
    /// When the fast polling of name servers for new masters ends.
    fast_poll_until: Duration,
    /// The next automatic retry of parked messages, in monotonic time.
    redrive_at: Option<Duration>,
    log: LogLimiter,
    rng: StdRng,
    draining: bool,
}

impl<S: Source> Dispatcher<S> {
    /// Creates the dispatcher and its admin handle. [`Dispatcher::run`] starts deliveries.
    pub fn new(parts: Parts<S>, services: Services) -> (Self, Controls) {
        let (events_tx, events) = mpsc::unbounded_channel();
        let (controls, commands) = admin_channel();
        let dispatcher = Self {
            routes: RouteCache::new(parts.failover.refresh),
            parts,
            commands,
            lanes: HashMap::new(),
            brokers: BrokerTable::default(),
            wakeups: WakeQueue::default(),
            events,
            events_tx,
            tasks: JoinSet::new(),
            body_budget: BodyBudget::new(BODY_BUDGET_BYTES),
            without_acl: services.without_acl,
            new_topics: services.new_topics,
            parked_lanes: services.parked_lanes,
            checks: Arc::new(services.checks),
            clocks: services.clocks,
            suspects: PoisonSuspects::default(),
            unconfirmed: HashSet::new(),
            in_flight: HashMap::new(),
            changed_brokers: BTreeSet::new(),
            unresponsive: BTreeSet::new(),
            order_gate: OrderGate::default(),
            blocked_lanes: BTreeSet::new(),
            gates: DeliveryGates::new(services.overrides, services.startup, services.permits),
            attempts: AttemptGate::new(services.attempts),
            delivered: DeliveryCounts::default(),
            rejected_topics: HashSet::new(),
            fast_poll_until: Duration::ZERO,
            redrive_at: None,
            log: LogLimiter::default(),
            rng: new_rng(),
            draining: false,
        };
        (dispatcher, controls)
    }

    /// Delivers until [`Stage::Draining`], then waits briefly for outstanding responses. A panic in
    /// any dispatch task is returned as an error.
    pub async fn run(self) -> Result<(), DispatchError> {
        AbortOnDropHandle::new(spawn_long_lived(self.event_loop())).await.map_err(panic_error)?
    }

    async fn event_loop(mut self) -> Result<(), DispatchError> {
        let mut stopping = self.parts.stopping.clone();
        let mut cluster = self.parts.cluster.watch();
        loop {
            let next = self.wakeups.earliest().into_iter().chain(self.redrive_at).min();
            let remaining = next.map(|at| at.saturating_sub(self.parts.clock.monotonic()));
            let sleep = tokio::time::sleep(remaining.unwrap_or_default());
            tokio::select! {
                notice = self.parts.due.recv() => match notice {
                    Some(notice) => self.on_notice(notice),
                    None if stopping.stage() >= Stage::Draining => break,
                    None => return Err(DispatchError::StoreGone),
                },
                Some(event) = self.events.recv() => self.on_event(event),
                () = sleep, if remaining.is_some() => self.on_wakeup(),
                Some(ended) = self.tasks.join_next() => ended.map_err(panic_error)??,
                Some(command) = self.commands.recv() => self.on_command(command),
                Ok(()) = cluster.changed() => self.on_cluster_change(),
                () = stopping.reached(Stage::Draining) => break,
            }
        }
        self.drain().await
    }

    /// Stops starting deliveries and handles the outstanding responses.
    async fn drain(mut self) -> Result<(), DispatchError> {
        self.draining = true;
        let deadline = self.parts.clock.monotonic() + DRAIN_TIMEOUT;
        while !self.in_flight.is_empty() {
            let remaining = deadline.saturating_sub(self.parts.clock.monotonic());
            let Ok(event) = tokio::time::timeout(remaining, self.events.recv()).await else {
                tracing::warn!(
                    messages = self.in_flight.len(),
                    "stopped with unconfirmed sends; a restart retries them"
                );
                break;
            };
            if let Some(event) = event {
                self.on_event(event);
            }
        }
        Ok(())
    }

    // === Notices from the store ===

    fn on_notice(&mut self, notice: Notice) {
        match notice {
            Notice::Due(batch) => return self.on_due(batch),
            Notice::Horizon(horizon) => self.order_gate.set_horizon(horizon),
            Notice::Stop(lane, from) => self.order_gate.set(lane, from),
            Notice::Shed(shed) => return self.shed(shed),
            Notice::Withdraw(withdrawal) => return self.withdraw(withdrawal),
        }
        for id in std::mem::take(&mut self.blocked_lanes) {
            self.mark_ready(id);
        }
        self.dispatch_all();
    }

    fn on_due(&mut self, batch: Vec<Due>) {
        let now = self.parts.clock.monotonic();
        for due in batch {
            self.parts.metrics.dispatch_overdue.inc();
            if self.lanes.contains_key(&due.lane) || self.open_lane(due.lane) {
                let mut stale = false;
                if let Some(state) = self.lanes.get_mut(&due.lane) {
                    state.lane.push(due);
                    stale = state.routing.fresh_until <= now;
                }
                self.mark_ready(due.lane);
                self.update_lane(due.lane);
                if stale {
                    self.reroute(due.lane);
                }
            }
        }
        self.parts.source.heard();
        self.dispatch_all();
    }

    fn open_lane(&mut self, id: LaneId) -> bool {
        let Some(key) = self.parts.source.lane(id) else {
            tracing::error!(lane = id.0, "cannot deliver a due message: unknown lane");
            return false;
        };
        let broker = self.index_of(key.broker_name());
        let routing = self.initial_routing(&key, broker);
        self.routes.add_lane(&key.topic, id);
        let state = LaneState {
            lane: Lane::new(&self.parts.pace, key.ordered),
            permit: self.gates.permits.as_ref().map(|permit_of| permit_of(&key)),
            key,
            broker,
            is_ready: false,
            queue: QueueChoice::Original,
            routing,
            rejections: None,
            leaving: false,
        };
        self.lanes.insert(id, state);
        true
    }

    /// Returns a broker's index, spawning its worker on first use. Workers are never removed; the
    /// cluster size bounds their number.
    fn index_of(&mut self, name: &str) -> BrokerIndex {
        if let Some(index) = self.brokers.find(name) {
            return index;
        }
        self.brokers.add(|index| {
            let (jobs, incoming) = mpsc::unbounded_channel();
            let sends_batches = self.parts.pace.batches_after.is_some();
            let clock = self.clocks.of(name);
            let context = Arc::new(BrokerContext {
                broker: name.to_owned(),
                source: self.parts.source.clone(),
                cluster: self.parts.cluster.clone(),
                pool: self.parts.pool.clone(),
                clock: Arc::clone(&clock),
                writes: self.parts.cluster.write_status(name),
                retries: self.parts.metrics.dispatch_retries.clone(),
                checks: Arc::clone(&self.checks),
                stopping: self.parts.stopping.clone(),
            });
            let worker = BrokerWorker {
                context,
                index,
                budget: self.body_budget.share(),
                batch_support: BatchSupport::new(sends_batches),
                without_acl: self.without_acl.clone(),
                events: self.events_tx.clone(),
            };
            self.tasks.spawn_boxed(worker.run(incoming));
            let mut broker = DispatchBroker::new(name.to_owned(), clock, jobs);
            broker.master = self.parts.cluster.master(name);
            broker
        })
    }

    // === Scheduling ===

    /// Adds a lane to its broker's ready queue.
    fn mark_ready(&mut self, id: LaneId) {
        let Some(state) = self.lanes.get_mut(&id) else { return };
        // Routing must be rechecked even while the lane waits for capacity.
        self.wakeups.set_if_absent(id, state.routing.recheck_at);
        if !state.is_ready {
            state.is_ready = true;
            self.brokers[state.broker].ready.push_back(id);
        }
    }

    fn dispatch_all(&mut self) {
        // Rotate, or the first broker would use up a topic's whole rate limit.
        for broker in self.brokers.round_robin() {
            self.dispatch(broker);
        }
    }

    /// Starts as many deliveries as the broker's lanes and window allow.
    fn dispatch(&mut self, index: BrokerIndex) {
        if self.draining {
            return;
        }
        let broker = &mut self.brokers[index];
        let (now, wall) = (self.parts.clock.monotonic(), broker.clock.wall_ms());
        let before = broker.in_flight;
        while broker.in_flight < BROKER_WINDOW
            && (broker.ready.is_empty() || broker.flow.has_capacity())
            && let Some(id) = broker.ready.pop_front()
        {
            let Some(state) = self.lanes.get_mut(&id) else {
                continue;
            };
            if state.broker != index {
                // The lane was rerouted and is queued at its new broker.
                continue;
            }
            state.is_ready = false;
            let Ok(queue) = state.queue() else {
                self.wakeups.set(id, state.routing.recheck_at);
                continue;
            };
            let (permit, topic) = (state.permit.as_deref(), &state.key.topic);
            let limit = match self.gates.check_lane(&mut self.attempts, permit, topic, now, wall) {
                Gate::Open => usize::MAX,
                Gate::Limited(count) => count,
                Gate::Closed(wait) => {
                    // Jitter gives each lane a fair chance to go first.
                    let jitter = Duration::from_nanos(self.rng.random_range(0..10_000));
                    self.wakeups.set(id, Some(now + wait + jitter));
                    continue;
                }
            };
            if state.lane.stop_at(self.order_gate.of(&state.key)) {
                self.blocked_lanes.insert(id);
            }
            if state.lane.has_in_flight() && broker.flow.is_congested() {
                // The next result marks the lane ready again.
                self.wakeups.set(id, state.routing.recheck_at);
                continue;
            }
            let slots = MAX_SINGLES_PER_TURN
                .min(BROKER_WINDOW - broker.in_flight)
                .min(broker.flow.free_slots());
            let limit = limit.min(WAVE_BUDGET.saturating_sub(broker.in_flight).max(MIN_WAVE));
            let (attempts, may_have_more) = state.start(slots, limit, &self.suspects, now, wall);
            self.gates.consume(&state.key.topic, attempts.len());
            for attempt in &attempts {
                self.in_flight.entry(attempt.due.lsn).or_insert((attempt.due, Vec::new()));
            }
            let jobs = state.jobs(attempts, queue, broker, &self.new_topics, &self.suspects);
            broker.start(jobs);
            if may_have_more {
                state.is_ready = true;
                broker.ready.push_back(id);
                continue;
            }
            let wake = state.lane.wake(now, wall);
            let wake = wake.into_iter().chain(state.routing.recheck_at).min();
            self.wakeups.set(id, wake);
        }
        if broker.ready.is_empty() {
            broker.flow.on_idle();
        }
        let started = i64::try_from(broker.in_flight - before).unwrap_or(0);
        self.parts.metrics.dispatch_in_flight.inc_by(started);
    }

    fn on_wakeup(&mut self) {
        let now = self.parts.clock.monotonic();
        if self.redrive_at.take_if(|at| *at <= now).is_some() {
            let messages = self.redrive(&TopicScope::All);
            tracing::info!(messages, "hourly retry of parked messages started");
        }
        while let Some(id) = self.wakeups.pop_due(now) {
            let recheck_at = self.lanes.get(&id).and_then(|state| state.routing.recheck_at);
            if recheck_at.is_some_and(|at| at <= now) {
                self.reroute(id);
            }
            self.mark_ready(id);
        }
        self.dispatch_all();
    }

    // === Lane cleanup ===

    /// Tells the source whether a changed lane is delivering, and closes the lane if it is empty.
    fn update_lane(&mut self, id: LaneId) {
        let Some(state) = self.lanes.get_mut(&id) else { return };
        let leaving = state.lane.is_delivering();
        if std::mem::replace(&mut state.leaving, leaving) != leaving {
            self.parts.source.leaving(id, leaving);
        }
        if state.lane.is_empty() {
            self.close_lane(id);
        }
    }
}

fn panic_error(err: JoinError) -> DispatchError {
    DispatchError::Panicked(match err.try_into_panic() {
        Ok(panic) => panic
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "no panic message".to_owned()),
        Err(err) => err.to_string(),
    })
}
