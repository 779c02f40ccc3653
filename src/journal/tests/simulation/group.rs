//! A group of two or three proxies under one event, with applications that retry their requests
//! after a fault. It checks the availability that the contract promises, as well as its safety.

mod network;
mod operator;
mod peer_link;
mod requests;
mod selections;
mod selector;
pub(super) mod transitions;

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;

use self::network::{Limits, Network, NewMessage};
use self::operator::Operator;
use self::requests::Change;
use self::selector::Selector;
use super::ledger::{Outcome, Violation};
use super::world::{BROKERS, Defect, LEASE, Shared, TICK, World};
use crate::api::journal::Replication;
use crate::journal::broker::view::takeover_timeout;
use crate::peers::Extent;

const NAMES: [&str; 3] = ["a", "b", "c"];
const KEYS: usize = 8;
/// As in production, clients give up before a takeover.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(700);
/// How long a fault may delay a request that it does not concern.
const MAX_DELAY: Duration = Duration::from_millis(1_500);
/// What the contract allows beyond the takeover timeout.
const RECOVERY_MARGIN: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Restart,
    RestartOnEmptyDisk,
    Crash,
    LostDisk,
    Freeze,
    /// After a takeover, the proxy runs for a moment in which its brokers may be silent.
    RepeatedFreeze,
    /// The machine drops all packets.
    Isolation,
    CutOffFromBrokers,
    /// The machine loses its way to the first broker only.
    CutOffFromOneBroker,
    /// The same, and its proxy restarts before the link returns.
    RestartWhileCutOff,
    FullDisk,
    /// The first broker responds with this code to the messages that wait for its slave.
    SlaveOutage(i32),
    /// The same, while one proxy restarts.
    RestartDuringSlaveOutage(i32),
    /// The first broker's slave returns from an outage, and is promoted before it has caught up.
    EarlyPromotion,
    BrokerRestart,
    /// The first broker is down while one proxy after the other restarts.
    RestartsDuringOutage,
    /// The first broker freezes while a standby has the queues of a stopped proxy.
    BrokerFreezeDuringStop,
}

const EVENTS: [Event; 16] = [
    Event::Restart,
    Event::RestartOnEmptyDisk,
    Event::Crash,
    Event::LostDisk,
    Event::Freeze,
    Event::Freeze,
    Event::Isolation,
    Event::CutOffFromBrokers,
    Event::CutOffFromOneBroker,
    Event::FullDisk,
    Event::SlaveOutage(10),
    Event::SlaveOutage(11),
    Event::SlaveOutage(12),
    Event::BrokerRestart,
    Event::RestartsDuringOutage,
    Event::BrokerFreezeDuringStop,
];

impl Event {
    pub(super) fn of_seed(seed: u64) -> Self {
        EVENTS[usize::try_from(seed % EVENTS.len() as u64).unwrap()]
    }

    /// Whether every change must be confirmed at its first attempt.
    fn is_planned(self) -> bool {
        matches!(self, Self::Restart | Self::RestartOnEmptyDisk | Self::RestartDuringSlaveOutage(_))
    }

    /// Whether every send must get code 0 at its first attempt.
    fn is_harmless(self) -> bool {
        self.is_planned() || matches!(self, Self::SlaveOutage(_))
    }

    fn limits(self) -> Limits {
        if self.is_planned() { Limits::PLANNED } else { Limits::FAULT }
    }

    fn is_at_broker(self) -> bool {
        matches!(
            self,
            Self::EarlyPromotion
                | Self::BrokerRestart
                | Self::RestartsDuringOutage
                | Self::BrokerFreezeDuringStop
        )
    }
}

enum Task {
    Send,
    Change(Change),
}

/// Sends a message, cancels it by key, and sends the next. With a name, each message
/// replaces the earlier ones instead. Each request is repeated until it is confirmed.
struct Client {
    key: String,
    broker: &'static str,
    is_named: bool,
    task: Task,
    /// When the first attempt of the task is made.
    since: Duration,
    /// The response to the current attempt, its machine and its deadline.
    attempt: Option<(oneshot::Receiver<bool>, usize, Duration)>,
    /// The machine of the last failed attempt.
    avoided: Option<usize>,
    last_message: usize,
}

struct Run {
    world: World,
    network: Network,
    rng: StdRng,
    event: Event,
    clients: Vec<Client>,
    /// When the event ends.
    until: Duration,
    operator: Operator,
    selector: Option<Selector>,
    /// The time limits of the requests count from then on.
    excused_until: Duration,
}

pub(super) fn run(seed: u64, event: Event, defect: Option<Defect>) -> Outcome {
    let mut rng = StdRng::seed_from_u64(seed);
    let world = World::start(Shared { defect, ..two_brokers(&mut rng) });
    let mut run = Run::new(world, rng, event, KEYS);
    run.selector = Some(Selector::new(run.rng.random()));
    run.run_event();
    run.finish()
}

/// A group of two or three proxies on two brokers that replicate.
fn two_brokers(rng: &mut StdRng) -> Shared {
    let names = &NAMES[..rng.random_range(2..=3)];
    let shared = Shared { names, ..Shared::new(rng.random(), Replication::Sync) };
    shared.state.lock().brokers.entry(BROKERS[1].to_owned()).or_default();
    shared
}

impl Run {
    fn new(world: World, rng: StdRng, event: Event, clients: usize) -> Self {
        let client = |number: usize| Client {
            key: format!("key-{number}"),
            broker: BROKERS[number % 2],
            is_named: number < 2,
            task: Task::Send,
            since: world.now(),
            attempt: None,
            avoided: None,
            last_message: 0,
        };
        Self {
            clients: (0..clients).map(client).collect(),
            network: Network::new(Arc::clone(&world.shared)),
            world,
            rng,
            event,
            until: Duration::ZERO,
            operator: Operator::default(),
            selector: None,
            excused_until: Duration::ZERO,
        }
    }

    fn run_event(&mut self) {
        let warm_up = TICK * self.rng.random_range(20..40);
        self.run_for(warm_up);
        let machine = self.rng.random_range(0..self.world.shared.names.len());
        if self.event == Event::RestartsDuringOutage {
            return self.restart_during_outage(machine);
        }
        if self.event == Event::RepeatedFreeze {
            return self.freeze_repeatedly(machine);
        }
        if self.event == Event::BrokerFreezeDuringStop {
            self.begin_shutdown(machine);
            self.await_exit(machine);
            self.run_for(LEASE);
        }
        let duration = TICK * self.rng.random_range(1..300);
        self.until = self.world.now() + duration;
        tracing::info!(event = ?self.event, machine, ?duration, "injecting");
        self.inject(machine);
        if self.event == Event::RestartWhileCutOff {
            return self.restart_while_cut_off(machine);
        }
        self.run_for(duration);
        if self.event == Event::EarlyPromotion {
            self.promote_slave();
        }
        if self.event.is_planned() {
            self.await_exit(machine);
        }
        if self.event == Event::RestartOnEmptyDisk {
            self.world.replace_directory(machine, None);
        }
        if self.world.machines[machine].process.is_none() {
            self.world.start_process(machine);
        }
        self.run_for(LEASE);
    }

    fn promote_slave(&mut self) {
        self.until = self.world.now() + LEASE;
        let mut state = self.world.shared.state.lock();
        let broker = state.broker(BROKERS[0]);
        broker.replicate(self.rng.random_range(0..20));
        broker.restart(self.until);
        broker.lose_unreplicated();
    }

    fn freeze_repeatedly(&mut self, machine: usize) {
        let mut duration = 3 * LEASE;
        for _ in 0..4 {
            // A freeze after a handback needs another takeover, so the time limit starts again.
            self.excused_until = self.world.now();
            self.until = self.world.now() + duration;
            tracing::info!(machine, ?duration, "freezing");
            self.inject(machine);
            let running = TICK * self.rng.random_range(2..=20);
            if self.rng.random_ratio(2, 3) {
                self.world.shared.state.lock().cut_until[machine] = self.until + running;
            }
            self.run_for(duration + running);
            duration = TICK * self.rng.random_range(40..100);
        }
        self.run_for(LEASE);
    }

    fn restart_while_cut_off(&mut self, machine: usize) {
        self.until += 10 * LEASE;
        self.inject(machine);
        self.run_for(3 * LEASE);
        self.world.machines[machine].process.as_mut().unwrap().begin_shutdown();
        self.await_exit(machine);
        if self.world.has_failed() {
            return;
        }
        self.world.start_process(machine);
        while self.world.now() < self.until + 3 * LEASE && !self.world.has_failed() {
            self.run_for(LEASE / 2);
            self.synchronize(machine);
        }
    }

    /// A proxy without clients learns its peers' scopes only from its background requests.
    fn synchronize(&self, machine: usize) {
        let process = |at: usize| self.world.machines[at].process.as_ref().unwrap();
        let others = (0..self.world.shared.names.len()).filter(|at| *at != machine);
        let scopes =
            others.map(|at| process(at).enter(|app| app.journal.scope(Extent::Names).scope));
        let scopes = scopes.collect();
        process(machine).enter(|app| app.journal.context.parts.peers.set_last_scopes(scopes));
    }

    fn restart_during_outage(&mut self, first: usize) {
        // The outage begins before the first stop, or while that proxy is down.
        let is_early = self.rng.random();
        self.until = self.world.now() + TICK * self.rng.random_range(400..1_200);
        if is_early {
            self.inject(first);
        }
        for step in 0..3 {
            let machine = (first + step) % self.world.shared.names.len();
            let pause = TICK * self.rng.random_range(25..100);
            self.run_for(pause);
            tracing::info!(machine, "restarting");
            self.begin_shutdown(machine);
            self.await_exit(machine);
            if step == 0 && !is_early {
                self.run_for(LEASE);
                self.inject(first);
            }
            let downtime = TICK * self.rng.random_range(1..150);
            self.run_for(downtime);
            if self.world.has_failed() {
                return;
            }
            self.world.start_process(machine);
        }
        self.run_for(self.until.saturating_sub(self.world.now()) + LEASE);
    }

    /// Starts with the lame duck period.
    fn begin_shutdown(&mut self, machine: usize) {
        self.network.is_leaving[machine] = true;
        self.run_for(10 * TICK);
        while (self.is_in_handover(machine) || self.must_drain(machine)) && !self.world.has_failed()
        {
            self.run_for(TICK);
        }
        self.world.machines[machine].process.as_mut().unwrap().begin_shutdown();
        self.network.is_leaving[machine] = false;
    }

    /// A stopping proxy responds to the changes that it has begun.
    fn must_drain(&self, machine: usize) -> bool {
        let mut changing = self.clients.iter().filter(|it| matches!(it.task, Task::Change(_)));
        changing.any(|client| client.attempt.as_ref().is_some_and(|(_, at, _)| *at == machine))
    }

    fn is_in_handover(&self, machine: usize) -> bool {
        let process = self.world.machines[machine].process.as_ref().unwrap();
        process.enter(|app| app.journal.running_handover().is_some())
    }

    fn await_exit(&mut self, machine: usize) {
        while self.world.machines[machine].process.is_some() && !self.world.has_failed() {
            self.run_for(TICK);
        }
    }

    fn inject(&mut self, machine: usize) {
        let until = self.until;
        let shared = Arc::clone(&self.world.shared);
        if matches!(self.event, Event::Crash | Event::Freeze) {
            // The last appends do not leave the machine, so some stored messages are unjournaled.
            let stall = TICK * self.rng.random_range(0..4);
            shared.state.lock().cut_until[machine] = self.world.now() + stall;
            self.run_for(stall);
        }
        let process = self.world.machines[machine].process.as_mut();
        match self.event {
            Event::Restart | Event::RestartOnEmptyDisk => self.begin_shutdown(machine),
            Event::Crash => self.world.kill(machine),
            Event::LostDisk => self.world.replace_directory(machine, None),
            Event::Freeze | Event::RepeatedFreeze => process.unwrap().frozen_until = until,
            Event::Isolation => {
                let token = process.unwrap().enter(|app| app.journal.fence().token());
                self.network.isolate(machine, until, token);
                shared.state.lock().cut_until[machine] = until;
            }
            Event::CutOffFromBrokers => shared.state.lock().cut_until[machine] = until,
            Event::CutOffFromOneBroker | Event::RestartWhileCutOff => {
                shared.state.lock().link_cut_until.insert((machine, BROKERS[0].to_owned()), until);
            }
            Event::FullDisk => shared.state.lock().full_until[machine] = until,
            Event::SlaveOutage(code) => {
                shared.state.lock().broker(BROKERS[0]).slave_outage = (code, until);
            }
            Event::RestartDuringSlaveOutage(code) => {
                shared.state.lock().broker(BROKERS[0]).slave_outage = (code, until + 5 * LEASE);
                self.begin_shutdown(machine);
            }
            Event::EarlyPromotion => {
                let code = self.rng.random_range(11..=12);
                shared.state.lock().broker(BROKERS[0]).slave_outage = (code, until);
            }
            Event::BrokerRestart | Event::RestartsDuringOutage => {
                shared.state.lock().broker(BROKERS[0]).restart(until);
            }
            Event::BrokerFreezeDuringStop => {
                shared.state.lock().broker(BROKERS[0]).frozen_until = until;
            }
        }
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.world.now() + duration;
        self.network.set_limits(self.event.limits());
        while self.world.now() < end && !self.world.has_failed() {
            let mut clients = std::mem::take(&mut self.clients);
            clients.iter_mut().for_each(|client| self.step(client));
            self.clients = clients;
            self.operator.step(&self.world, &self.network, &mut self.rng);
            if let Some(selector) = &mut self.selector {
                selector.step(&self.world, &self.network);
            }
            self.network.deliver(&self.world);
            self.world.tick();
        }
    }

    fn step(&mut self, client: &mut Client) {
        let now = self.world.now();
        if now > self.deadline_of(client) {
            self.report_unavailable(client);
        }
        let Some((response, machine, deadline)) = &mut client.attempt else {
            return self.begin_attempt(client);
        };
        match response.try_recv() {
            Ok(true) => self.complete(client),
            Err(oneshot::error::TryRecvError::Empty) if now < *deadline => return,
            _ if self.event.is_harmless() && matches!(client.task, Task::Send) => {
                self.report_unavailable(client);
            }
            _ if self.event.is_planned() => {
                let (key, since) = (client.key.clone(), client.since);
                self.world.shared.ledger.lock().report(Violation::Unconfirmed { key, since });
            }
            _ => client.avoided = Some(*machine),
        }
        client.attempt = None;
    }

    fn deadline_of(&self, client: &Client) -> Duration {
        let recovery = takeover_timeout(LEASE) + RECOVERY_MARGIN;
        let since = client.since.max(self.excused_until);
        match self.event {
            event if event.is_at_broker() && client.broker == BROKERS[0] => {
                since.max(self.until) + recovery
            }
            // The simulated lease is shorter than `MAX_DELAY`.
            Event::BrokerFreezeDuringStop if self.world.now() < self.until => since + LEASE / 2,
            event if event.is_at_broker() || event.is_harmless() => since + MAX_DELAY,
            _ => since + recovery,
        }
    }

    fn report_unavailable(&self, client: &Client) {
        let violation = Violation::Unavailable { key: client.key.clone(), since: client.since };
        self.world.shared.ledger.lock().report(violation);
    }

    fn begin_attempt(&mut self, client: &mut Client) {
        let now = self.world.now();
        let is_down = self.event == Event::RestartsDuringOutage && now < self.until;
        if is_down && client.broker == BROKERS[0] && !self.rng.random_ratio(1, 100) {
            // Each attempt leaves a message, and the simulated store lists them slowly.
            return;
        }
        let mut machines = self.network.machines_for_clients(&self.world);
        if machines.len() > 1 {
            machines.retain(|machine| Some(*machine) != client.avoided);
        }
        let Some(&machine) = machines.choose(&mut self.rng).filter(|_| now >= client.since) else {
            return;
        };
        let (response, timeout) = match &client.task {
            Task::Send => {
                let message = NewMessage {
                    key: client.key.clone(),
                    broker: client.broker,
                    delay_ms: self.rng.random_range(500..4_000),
                    is_named: client.is_named,
                };
                let (index, response) = self.network.send(&self.world, machine, message);
                client.last_message = index;
                (response, CLIENT_TIMEOUT)
            }
            Task::Change(change) => {
                (self.network.change(machine, change.clone()), self.event.limits().client)
            }
        };
        client.attempt = Some((response, machine, now + timeout));
    }

    fn complete(&mut self, client: &mut Client) {
        client.avoided = None;
        // Clients avoid a proxy that is about to stop, so only a late change concerns its messages.
        let is_late = self.event.is_planned() && matches!(client.task, Task::Send);
        let max_ticks = if is_late { 50 } else { 6 };
        client.since = self.world.now() + TICK * self.rng.random_range(0..max_ticks);
        client.task = match &client.task {
            Task::Send => {
                let mut ledger = self.world.shared.ledger.lock();
                ledger.confirm_send(client.last_message);
                let below = if client.is_named { client.last_message } else { usize::MAX };
                Task::Change(Change::new(&mut ledger, client.key.clone(), below))
            }
            Task::Change(change) => {
                change.confirm(&mut self.world.shared.ledger.lock());
                // The next cancel of the same key would hide a message that has escaped this one.
                if !client.is_named && self.rng.random() {
                    client.key = format!("key-after-{}", client.last_message);
                }
                Task::Send
            }
        };
    }

    /// In a healthy group, the selection's cancel is confirmed, at the latest after a new preview.
    fn finish_selection(&mut self) {
        let Some(selector) = &mut self.selector else { return };
        selector.end();
        let deadline = self.world.now() + 10 * LEASE;
        while self.selector.as_ref().is_some_and(|it| !it.is_finished()) && !self.world.has_failed()
        {
            self.run_for(TICK);
            if self.world.now() >= deadline {
                let cause = "no cancel of the selection is confirmed".to_owned();
                self.world.shared.ledger.lock().report(Violation::Stuck { cause });
            }
        }
    }

    /// The group must become healthy and deliver the rest, without an operator.
    fn finish(mut self) -> Outcome {
        let deadline = self.world.now() + 30 * LEASE;
        while self.world.problem().is_some() && self.world.now() < deadline {
            self.run_for(10 * TICK);
            if self.world.has_failed() {
                return self.world.outcome();
            }
        }
        self.finish_selection();
        self.world.settle();
        self.world.run_for(10 * TICK);
        self.world.empty_stores();
        self.world.drain();
        let mut ledger = self.world.shared.ledger.lock();
        if let Some(message) = ledger.messages.iter().position(|it| it.is_set_aside) {
            ledger.report(Violation::SetAside { message });
        }
        ledger.outcome.clone()
    }
}
