//! Owns all lanes. Passes due messages to broker workers, requeues failed ones, and reports
//! completions to the store.
//!
//! Runs as one task, started by [`crate::app`]. It never waits for I/O, so no lane blocks another.

mod admin_commands;
mod lane_state;
mod missing_topics;
mod results;
mod route_lookup;
mod routing;
mod wakeup;
mod withdrawals;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::{JoinError, JoinSet};
use tokio_util::task::AbortOnDropHandle;

use self::admin_commands::Delivered;
use self::lane_state::{Queue, Slot};
use self::route_lookup::Routes;
use super::admin_handle::{Ask, controls};
pub use super::admin_handle::{Controls, ParkedMessage};
use super::batch_support::Acquaintance;
use super::body_budget::Bodies;
use super::broker_state::Broker;
use super::broker_worker::Courier;
pub use super::event::DispatchError;
use super::event::Event;
use super::lane::{Lane, Pace};
use super::overrides::{Gate, Gates};
use super::poison_suspects::Suspects;
use super::send_attempt::Job;
use super::source::Source;
use super::unconfirmed_sends::Unanswered;
use crate::clock::Clock;
use crate::config::failover::FailoverAfter;
use crate::metrics::Metrics;
use crate::shutdown::{Stage, Stopping};
use crate::store::{Due, LaneId, Lsn, Notice, Stops, Withdrawal};
use crate::upstream::cluster::Cluster;
use crate::upstream::nameservers::NameServers;
use crate::upstream::pool::Pool;
use crate::util::log_limit::Quiet;

/// Memory budget for the bodies of in-flight messages.
const BODIES: usize = 64 << 20;
/// Maximum number of messages owned by one broker worker.
const BROKER_WINDOW: usize = 1_024;
/// Unbatched messages that a lane may start before it yields to the broker's next lane.
const TURN: usize = 16;
/// How long parked messages wait for an automatic retry.
const REDRIVE_AFTER: Duration = Duration::from_secs(3600);
/// How long a graceful shutdown waits for outstanding responses.
const DRAIN: Duration = Duration::from_secs(3);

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
    pub pace: Pace,
    /// Failover settings.
    pub failover: Failover,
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
    asks: mpsc::Receiver<Ask>,
    lanes: HashMap<LaneId, Slot>,
    brokers: Vec<Broker>,
    by_name: HashMap<String, usize>,
    /// Scheduled lane wakeups, in monotonic time.
    wakes: BTreeSet<(Duration, LaneId)>,
    events: UnboundedReceiver<Event>,
    events_in: UnboundedSender<Event>,
    tasks: JoinSet<Result<(), DispatchError>>,
    bodies: Bodies,
    suspects: Suspects,
    unanswered: Unanswered,
    /// Messages owned by broker workers.
    under_way: HashMap<Lsn, Due>,
    /// Withdrawals that wait for an in-flight attempt to finish.
    wanted: HashMap<Lsn, Withdrawal>,
    routes: Routes,
    /// Brokers to dispatch to because their lanes changed without a worker event.
    changed: BTreeSet<usize>,
    /// Brokers that failed to respond while lanes were waiting for capacity.
    mute: BTreeSet<usize>,
    stops: Stops,
    /// Lanes that wait for the store to load earlier messages from disk.
    stopped: BTreeSet<LaneId>,
    gates: Gates,
    delivered: Delivered,
    /// Topic and broker pairs with messages parked after a topic-level rejection.
    shut: HashSet<(Bytes, usize)>,
    /// When the fast polling of name servers for new masters ends.
    looks_until: Duration,
    /// Round-robin offset for `dispatch_all`.
    first_broker: usize,
    /// The next automatic retry of parked messages, in monotonic time.
    redrive_at: Option<Duration>,
    log: Quiet,
    jitter: StdRng,
    draining: bool,
}

impl<S: Source> Dispatcher<S> {
    /// Creates the dispatcher and its admin handle. [`Dispatcher::run`] starts deliveries.
    pub fn new(parts: Parts<S>) -> (Self, Controls) {
        let (events_in, events) = mpsc::unbounded_channel();
        let (controls, asks) = controls();
        let dispatcher = Self {
            routes: Routes::new(parts.failover.refresh),
            parts,
            asks,
            lanes: HashMap::new(),
            brokers: Vec::new(),
            by_name: HashMap::new(),
            wakes: BTreeSet::new(),
            events,
            events_in,
            tasks: JoinSet::new(),
            bodies: Bodies::new(BODIES),
            suspects: Suspects::default(),
            unanswered: Unanswered::default(),
            under_way: HashMap::new(),
            wanted: HashMap::new(),
            changed: BTreeSet::new(),
            mute: BTreeSet::new(),
            stops: Stops::default(),
            stopped: BTreeSet::new(),
            gates: Gates::default(),
            delivered: Delivered::default(),
            shut: HashSet::new(),
            looks_until: Duration::ZERO,
            first_broker: 0,
            redrive_at: None,
            log: Quiet::default(),
            jitter: StdRng::from_os_rng(),
            draining: false,
        };
        (dispatcher, controls)
    }

    /// Delivers until [`Stage::Draining`], then waits briefly for outstanding responses. A panic in
    /// any dispatch task is returned as an error.
    pub async fn run(self) -> Result<(), DispatchError> {
        match AbortOnDropHandle::new(tokio::spawn(self.work())).await {
            Ok(outcome) => outcome,
            Err(err) => Err(panicked(err)),
        }
    }

    async fn work(mut self) -> Result<(), DispatchError> {
        let mut stopping = self.parts.stopping.clone();
        let mut cluster = self.parts.cluster.watch();
        let mut cluster_lives = true;
        loop {
            let next = self.wakes.first().map(|(at, _)| *at);
            let next = next.into_iter().chain(self.redrive_at).min();
            let left = next.map(|at| at.saturating_sub(self.parts.clock.monotonic()));
            tokio::select! {
                notice = self.parts.due.recv() => match notice {
                    Some(notice) => self.told(notice),
                    None if stopping.stage() >= Stage::Draining => break,
                    None => return Err(DispatchError::StoreGone),
                },
                Some(event) = self.events.recv() => self.reported(event),
                () = tokio::time::sleep(left.unwrap_or_default()), if left.is_some() => self.woken(),
                Some(ended) = self.tasks.join_next() => ended.map_err(panicked)??,
                Some(ask) = self.asks.recv() => self.asked(ask),
                changed = cluster.changed(), if cluster_lives => {
                    cluster_lives = changed.is_ok();
                    self.cluster_changed();
                }
                () = stopping.reached(Stage::Draining) => break,
            }
        }
        self.drain().await
    }

    /// Stops starting deliveries and handles the outstanding responses.
    async fn drain(mut self) -> Result<(), DispatchError> {
        self.draining = true;
        let under_way = |brokers: &[Broker]| brokers.iter().map(|b| b.under_way).sum::<usize>();
        let end = self.parts.clock.monotonic() + DRAIN;
        while under_way(&self.brokers) > 0 {
            let left = end.saturating_sub(self.parts.clock.monotonic());
            let Ok(event) = tokio::time::timeout(left, self.events.recv()).await else {
                let unanswered = under_way(&self.brokers);
                tracing::warn!(
                    unanswered,
                    "stopped with unconfirmed sends; a restart retries them"
                );
                break;
            };
            if let Some(event) = event {
                self.reported(event);
            }
        }
        Ok(())
    }

    // === Notices from the store ===

    fn told(&mut self, notice: Notice) {
        match notice {
            Notice::Due(batch) => return self.fell_due(batch),
            Notice::Horizon(horizon) => self.stops.set_horizon(horizon),
            Notice::Stop(lane, from) => self.stops.set(lane, from),
            Notice::Shed(shed) => return self.shed(shed),
            Notice::Withdraw(wanted) => return self.withdraw(wanted),
        }
        for id in std::mem::take(&mut self.stopped) {
            self.list(id);
        }
        self.pump_all();
    }

    fn fell_due(&mut self, batch: Vec<Due>) {
        let now = self.parts.clock.monotonic();
        for due in batch {
            self.parts.metrics.dispatch_overdue.inc();
            if self.lanes.contains_key(&due.lane) || self.open(due.lane) {
                let mut stale = false;
                if let Some(slot) = self.lanes.get_mut(&due.lane) {
                    slot.lane.push(due);
                    stale = slot.course.fresh_until <= now;
                }
                self.list(due.lane);
                self.settle(due.lane);
                if stale {
                    self.steer(due.lane);
                }
            }
        }
        self.parts.source.heard();
        self.pump_all();
    }

    fn open(&mut self, id: LaneId) -> bool {
        let Some(key) = self.parts.source.lane(id) else {
            tracing::error!(lane = id.0, "cannot deliver a due message: unknown lane");
            return false;
        };
        let broker = self.index_of(&key.broker);
        let course = self.first_course(&key, broker);
        self.routes.enter(&key.topic, id);
        let slot = Slot {
            lane: Lane::new(&self.parts.pace, key.ordered),
            key,
            broker,
            listed: false,
            wake: None,
            queue: Queue::AsAsked,
            course,
            refusing: None,
            leaving: false,
        };
        self.lanes.insert(id, slot);
        true
    }

    /// Spawns a broker's worker. Workers are never removed; the cluster size bounds their number.
    fn meet(&mut self, name: &str) -> usize {
        let index = self.brokers.len();
        let (jobs, incoming) = mpsc::unbounded_channel();
        let courier = Courier {
            broker: name.to_owned(),
            index,
            source: self.parts.source.clone(),
            cluster: self.parts.cluster.clone(),
            pool: self.parts.pool.clone(),
            clock: Arc::clone(&self.parts.clock),
            retries: self.parts.metrics.dispatch_retries.clone(),
            share: self.bodies.share(),
            acquaintance: Acquaintance::new(self.parts.pace.batches_after.is_some()),
            stopping: self.parts.stopping.clone(),
            events: self.events_in.clone(),
        };
        self.tasks.spawn(courier.run(incoming));
        let mut broker = Broker::new(name.to_owned(), jobs);
        broker.master = self.parts.cluster.master(name);
        self.brokers.push(broker);
        self.by_name.insert(name.to_owned(), index);
        index
    }

    // === Scheduling ===

    /// Adds a lane to its broker's ready queue.
    fn list(&mut self, id: LaneId) {
        let Some(slot) = self.lanes.get_mut(&id) else { return };
        if slot.wake.is_none() {
            // Routing must be rechecked even while the lane waits for capacity.
            slot.wake_at(&mut self.wakes, id, slot.course.look);
        }
        if !slot.listed
            && let Some(broker) = self.brokers.get_mut(slot.broker)
        {
            slot.listed = true;
            broker.ready.push_back(id);
        }
    }

    fn pump_all(&mut self) {
        // Rotate, or the first broker would use up a topic's whole rate limit.
        self.first_broker = self.first_broker.wrapping_add(1);
        let count = self.brokers.len();
        for broker in 0..count {
            self.pump(self.first_broker.wrapping_add(broker) % count);
        }
    }

    /// Starts as many deliveries as the broker's lanes and window allow.
    fn pump(&mut self, index: usize) {
        if self.draining {
            return;
        }
        let Some(broker) = self.brokers.get_mut(index) else {
            return;
        };
        let clock = &self.parts.clock;
        let (now, wall) = (clock.monotonic(), clock.wall_ms());
        let before = broker.under_way;
        while broker.under_way < BROKER_WINDOW
            && (broker.ready.is_empty() || broker.flow.has_room())
            && let Some(id) = broker.ready.pop_front()
        {
            let Some(slot) = self.lanes.get_mut(&id) else {
                continue;
            };
            if slot.broker != index {
                // The lane was rerouted and is queued at its new broker.
                continue;
            }
            slot.listed = false;
            let Ok(queue) = slot.queue() else {
                slot.wake_at(&mut self.wakes, id, slot.course.look);
                continue;
            };
            let most = match self.gates.look(&slot.key.topic, now, wall) {
                Gate::Open => usize::MAX,
                Gate::Few(count) => count,
                Gate::Shut(wait) => {
                    // Jitter gives each lane a fair chance to go first.
                    let turn = Duration::from_nanos(self.jitter.random_range(0..10_000));
                    slot.wake_at(&mut self.wakes, id, Some(now + wait + turn));
                    continue;
                }
            };
            if slot.lane.stop_at(self.stops.of(&slot.key)) {
                self.stopped.insert(id);
            }
            if slot.lane.is_under_way() && broker.flow.is_behind() {
                // The next result marks the lane ready again.
                slot.wake_at(&mut self.wakes, id, slot.course.look);
                continue;
            }
            let room = TURN.min(BROKER_WINDOW - broker.under_way).min(broker.flow.room());
            let (tries, may_have_more) = slot.start(room, most, &self.suspects, now, wall);
            self.gates.passed(&slot.key.topic, tries.len());
            let last = tries.last().map(|tried| tried.due.lsn);
            let jobs = tries.into_iter().map(|tried| {
                let alone = self.suspects.include(tried.due.lsn);
                self.under_way.insert(tried.due.lsn, tried.due);
                // A round counts as one request until its last message finishes. Suspects do not
                // count, because they use a separate connection.
                let is_counted = !alone && (!tried.together || last == Some(tried.due.lsn));
                Job::new(tried, queue, alone, is_counted)
            });
            broker.start(jobs.collect());
            if may_have_more {
                slot.listed = true;
                broker.ready.push_back(id);
                continue;
            }
            let wake = slot.lane.wake(now, wall);
            let wake = wake.into_iter().chain(slot.course.look).min();
            slot.wake_at(&mut self.wakes, id, wake);
        }
        if broker.ready.is_empty() {
            broker.flow.rests();
        }
        let started = i64::try_from(broker.under_way - before).unwrap_or(0);
        self.parts.metrics.dispatch_in_flight.inc_by(started);
    }

    fn woken(&mut self) {
        let now = self.parts.clock.monotonic();
        if self.redrive_at.take_if(|at| *at <= now).is_some() {
            let messages = self.redrive(None);
            tracing::info!(messages, "hourly retry of parked messages started");
        }
        while let Some((at, id)) = self.wakes.first().copied()
            && at <= now
        {
            self.wakes.pop_first();
            let mut look = None;
            if let Some(slot) = self.lanes.get_mut(&id) {
                slot.wake = None;
                look = slot.course.look;
            }
            if look.is_some_and(|at| at <= now) {
                self.steer(id);
            }
            self.list(id);
        }
        self.pump_all();
    }

    // === Lane cleanup ===

    /// Tells the source whether a changed lane is delivering, and closes the lane if it is empty.
    fn settle(&mut self, id: LaneId) {
        let Some(slot) = self.lanes.get_mut(&id) else { return };
        let leaving = slot.lane.is_leaving();
        if std::mem::replace(&mut slot.leaving, leaving) != leaving {
            self.parts.source.leaving(id, leaving);
        }
        if slot.lane.is_empty() {
            self.close(id);
        }
    }

    fn close(&mut self, id: LaneId) {
        if let Some(mut slot) = self.lanes.remove(&id) {
            slot.wake_at(&mut self.wakes, id, None);
            self.forget(id, &slot);
        }
    }
}

fn panicked(err: JoinError) -> DispatchError {
    DispatchError::Panicked(match err.try_into_panic() {
        Ok(panic) => panic
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "no panic message".to_owned()),
        Err(err) => err.to_string(),
    })
}
