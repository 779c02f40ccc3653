//! The owner of all lanes: gives due messages to couriers as their lanes allow, takes back what was
//! not stored, and tells the store what was.
//!
//! One task; it never waits for a disk, a connection or an answer, so that no lane waits for
//! another. Started by [`crate::app`].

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

/// Bytes of messages in memory that no broker has confirmed.
const BODIES: usize = 64 << 20;
/// Messages one courier has at most.
const BROKER_WINDOW: usize = 1_024;
/// Messages one lane starts before the next lane of its broker has its turn, unless they share a request.
const TURN: usize = 16;
/// How long parked messages wait before they try themselves again.
const REDRIVE_AFTER: Duration = Duration::from_secs(3600);
/// How long answers are waited for when the process stops.
const DRAIN: Duration = Duration::from_secs(3);

/// What dispatch works with.
pub struct Parts<S> {
    /// Where messages are read and completed.
    pub source: S,
    /// What falls due.
    pub due: UnboundedReceiver<Notice>,
    /// Where the brokers are.
    pub cluster: Cluster,
    /// Connections to them.
    pub pool: Pool,
    /// Whom to ask for routes.
    pub nameservers: NameServers,
    /// Wall and monotonic time.
    pub clock: Arc<dyn Clock>,
    /// The `dispatch` families.
    pub metrics: Metrics,
    /// When to stop.
    pub stopping: Stopping,
    /// How lanes go.
    pub pace: Pace,
    /// When they go elsewhere.
    pub failover: Failover,
}

/// When messages go to another broker than the one chosen.
#[derive(Debug, Clone)]
pub struct Failover {
    /// How long that one must have failed, by topic.
    pub after: FailoverAfter,
    /// How old a route may be.
    pub refresh: Duration,
}

impl Failover {
    /// With routes as old as clients let theirs become.
    pub fn new(after: FailoverAfter) -> Self {
        Self { after, refresh: Duration::from_secs(30) }
    }
}

/// See the module.
pub struct Dispatcher<S> {
    parts: Parts<S>,
    asks: mpsc::Receiver<Ask>,
    lanes: HashMap<LaneId, Slot>,
    brokers: Vec<Broker>,
    by_name: HashMap<String, usize>,
    /// When to look at which lane again, by the monotonic clock.
    wakes: BTreeSet<(Duration, LaneId)>,
    events: UnboundedReceiver<Event>,
    events_in: UnboundedSender<Event>,
    tasks: JoinSet<Result<(), DispatchError>>,
    bodies: Bodies,
    suspects: Suspects,
    unanswered: Unanswered,
    /// Messages that couriers have.
    under_way: HashMap<Lsn, Due>,
    /// Those of them that are wanted back.
    wanted: HashMap<Lsn, Withdrawal>,
    routes: Routes,
    /// Brokers whose lanes have changed without anything from their courier.
    changed: BTreeSet<usize>,
    /// Brokers that did not answer, while lanes waited for room there.
    mute: BTreeSet<usize>,
    stops: Stops,
    /// Lanes that have come to a stop.
    stopped: BTreeSet<LaneId>,
    gates: Gates,
    delivered: Delivered,
    /// Topics of which messages are parked, by the broker that refuses them all.
    shut: HashSet<(Bytes, usize)>,
    /// Until when name servers are asked often for brokers that are gone.
    looks_until: Duration,
    /// Who is served first when all are.
    first_broker: usize,
    /// When parked messages are tried again, by the monotonic clock.
    redrive_at: Option<Duration>,
    log: Quiet,
    jitter: StdRng,
    draining: bool,
}

impl<S: Source> Dispatcher<S> {
    /// Nothing moves before [`Dispatcher::run`].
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

    /// Delivers until [`Stage::Draining`], then waits a moment for answers. A panic anywhere in
    /// dispatch is an error here.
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

    /// Starts nothing new; what brokers still answer is completed.
    async fn drain(mut self) -> Result<(), DispatchError> {
        self.draining = true;
        let under_way = |brokers: &[Broker]| brokers.iter().map(|b| b.under_way).sum::<usize>();
        let end = self.parts.clock.monotonic() + DRAIN;
        while under_way(&self.brokers) > 0 {
            let left = end.saturating_sub(self.parts.clock.monotonic());
            let Ok(event) = tokio::time::timeout(left, self.events.recv()).await else {
                let unanswered = under_way(&self.brokers);
                tracing::warn!(unanswered, "stopped with sends that no broker has answered");
                break;
            };
            if let Some(event) = event {
                self.reported(event);
            }
        }
        Ok(())
    }

    // === In ===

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

    /// A slot for a lane that had none.
    fn open(&mut self, id: LaneId) -> bool {
        let Some(key) = self.parts.source.lane(id) else {
            tracing::error!(lane = id.0, "the store does not know the lane of a due message");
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

    /// A courier for a broker that had none. They stay: there are as many as masters in the cluster.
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

    // === Out ===

    /// Puts a lane among those that may have something to start.
    fn list(&mut self, id: LaneId) {
        let Some(slot) = self.lanes.get_mut(&id) else { return };
        if slot.wake.is_none() {
            // It may have to wait for room.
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
        // Where an operator lets few messages go, the first would have them all.
        self.first_broker = self.first_broker.wrapping_add(1);
        let count = self.brokers.len();
        for broker in 0..count {
            self.pump(self.first_broker.wrapping_add(broker) % count);
        }
    }

    /// Starts what a broker's lanes and window allow.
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
                // It has gone to another one, and stands there.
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
                    // Whose turn it is then is left to chance.
                    let turn = Duration::from_nanos(self.jitter.random_range(0..10_000));
                    slot.wake_at(&mut self.wakes, id, Some(now + wait + turn));
                    continue;
                }
            };
            if slot.lane.stop_at(self.stops.of(&slot.key)) {
                self.stopped.insert(id);
            }
            if slot.lane.is_under_way() && broker.flow.is_behind() {
                // What comes back lists it again.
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
                // Those that go together have one request under way until the last of them is done, and
                // suspects have a line of their own.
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
            tracing::info!(messages, "parked messages are tried again, as every hour");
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

    // === Back ===

    /// After a change of what a lane has: tells the source whether any of it is leaving, and forgets a lane
    /// that is empty.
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
            .unwrap_or_else(|| "without words".to_owned()),
        Err(err) => err.to_string(),
    })
}
