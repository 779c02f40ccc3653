//! The simulated machines and brokers, their clock, and the checks after each tick.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tracing::subscriber::DefaultGuard;

use super::broker::Broker;
use super::files::{Directory, MemoryDisk};
use super::ledger::{Ledger, Outcome, Violation, index_of};
use super::older_release::OlderRelease;
use super::process::{JOURNALS, Process};
use super::renames::{master_id, new_name_of};
use crate::api::journal::{Replication, Role};
use crate::api::peers::PeerState;
use crate::clock::{Clock, EpochMs, ManualClock, simulate_boot};
use crate::journal::host::Deferral;
use crate::journal::queue::Queue;
use crate::journal::tests::NOW_MS;
use crate::remoting::route::BrokerId;

pub(super) const TICK: Duration = Duration::from_millis(20);
pub(super) const LEASE: Duration = Duration::from_secs(1);
/// The first two run `a` and `b`. The third runs another standby, or a copy of one of them.
pub(super) const MACHINES: usize = 3;
pub(super) const BROKERS: [&str; 2] = ["broker-1", "broker-2"];

/// A fault that the protocol does not tolerate, and that the checks must therefore detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    /// The third machine's takeover timeout is shorter than the others' lease.
    FastClock,
    ClockStopsWhileFrozen,
    /// A writer is told that its entry got the offset that it names.
    ExpectedOffset,
    CopiesKeepMessages,
    CopiesDropMessages,
    CopiesLackLookupKeys,
    /// A standby records no changes.
    NoRecord,
    NoFence,
    /// Only the loss of contact with the queues raises the fence.
    NoFreezeDeadline,
    /// A proxy that returns ignores the recorded changes.
    NoReplay,
    /// The coordinator does not repeat a request across a handover.
    NoHandoverRetry,
    /// The coordinator confirms a change whichever owners have responded.
    NoOwnerCheck,
    /// A selection's token is valid whenever the queues have the owners of its preview.
    TokenOfOwners,
}

/// What the processes share with the simulation.
pub(super) struct Shared {
    pub(super) state: Mutex<State>,
    pub(super) ledger: Mutex<Ledger>,
    pub(super) clock: Arc<ManualClock>,
    pub(super) replication: Replication,
    /// `--journal-rate`.
    pub(super) rate: u64,
    pub(super) deferral: Deferral,
    pub(super) defect: Option<Defect>,
    /// The proxies that stand by for each other, by machine.
    pub(super) names: &'static [&'static str],
}

pub(super) struct State {
    pub(super) now: Duration,
    pub(super) rng: StdRng,
    /// By address, which is also a broker's first name.
    pub(super) brokers: BTreeMap<String, Broker>,
    /// Some packets and syncs take very long.
    pub(super) loses_packets: bool,
    pub(super) has_key_index: bool,
    /// By machine.
    pub(super) cut_until: [Duration; MACHINES],
    /// Like `cut_until`, between one machine and one broker.
    pub(super) link_cut_until: BTreeMap<(usize, String), Duration>,
    pub(super) full_until: [Duration; MACHINES],
    /// The time that a store takes for the work that grows with a queue's history.
    pub(super) history_delay: Duration,
    pub(super) older_release: OlderRelease,
}

pub(super) struct Machine {
    /// The `--name` that belongs to its directory.
    pub(super) name: String,
    pub(super) directory: Arc<Mutex<Directory>>,
    pub(super) process: Option<Process>,
    /// Identifies the directory's LOCK file.
    pub(super) lock: u64,
    /// The messages that its new directory must have when it becomes ready.
    pub(super) awaited_messages: Vec<usize>,
}

pub(super) struct World {
    pub(super) shared: Arc<Shared>,
    pub(super) machines: Vec<Machine>,
    /// Whether an acknowledged message may end in a file for the operator.
    pub(super) allows_set_aside: bool,
    /// The last machine with a lease, by journal and broker.
    holders: BTreeMap<(String, String), usize>,
    _trace: Option<DefaultGuard>,
}

impl Shared {
    pub(super) fn new(seed: u64, replication: Replication) -> Self {
        let state = State {
            now: Duration::ZERO,
            rng: StdRng::seed_from_u64(seed),
            brokers: BTreeMap::from([(BROKERS[0].to_owned(), Broker::default())]),
            has_key_index: true,
            loses_packets: false,
            cut_until: Default::default(),
            link_cut_until: BTreeMap::new(),
            full_until: Default::default(),
            history_delay: Duration::ZERO,
            older_release: OlderRelease::default(),
        };
        Self {
            state: Mutex::new(state),
            ledger: Mutex::default(),
            clock: Arc::new(ManualClock::new(NOW_MS)),
            replication,
            rate: 20_000,
            deferral: Deferral { lookahead: LEASE, limit: Duration::ZERO },
            defect: None,
            names: &JOURNALS,
        }
    }

    pub(super) fn wall_ms(&self) -> EpochMs {
        self.clock.wall_ms()
    }
}

impl State {
    pub(super) fn broker(&mut self, name: &str) -> &mut Broker {
        self.brokers.get_mut(name).unwrap()
    }

    pub(super) fn addresses(&self) -> BTreeMap<BrokerId, String> {
        let entry = |address: &String| (master_id(&self.name_of(address)), address.clone());
        self.brokers.keys().map(entry).collect()
    }

    pub(super) fn name_of(&self, address: &str) -> String {
        match self.brokers[address].renamed_at {
            Some(at) if at <= self.now => new_name_of(address),
            _ => address.to_owned(),
        }
    }

    pub(super) fn disk_latency(&mut self) -> Duration {
        let is_slow = self.loses_packets && self.rng.random_ratio(1, 50);
        Duration::from_millis(self.rng.random_range(1..if is_slow { 500 } else { 10 }))
    }
}

impl World {
    /// Starts the group, and waits until each owns its queue.
    pub(super) fn start(shared: Shared) -> Self {
        let mut world = Self::start_unsettled(shared);
        world.settle();
        world
    }

    /// Starts the group. No process has run yet.
    pub(super) fn start_unsettled(shared: Shared) -> Self {
        let mut world = Self::new(shared);
        for machine in 0..world.shared.names.len() {
            world.start_process(machine);
        }
        world
    }

    /// Machines with empty directories and without processes.
    pub(super) fn new(shared: Shared) -> Self {
        let trace = std::env::var_os("JOURNAL_TRACE").map(|_| {
            let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG);
            let subscriber = subscriber.without_time().with_target(false).with_ansi(false);
            tracing::subscriber::set_default(subscriber.with_test_writer().finish())
        });
        let machine = |name: &str| Machine {
            name: name.to_owned(),
            directory: Arc::default(),
            process: None,
            lock: 0,
            awaited_messages: Vec::new(),
        };
        let mut world = Self {
            shared: Arc::new(shared),
            machines: ["a", "b", "c"].map(machine).into(),
            allows_set_aside: false,
            holders: BTreeMap::new(),
            _trace: trace,
        };
        for machine in 0..MACHINES {
            world.replace_directory(machine, None);
        }
        world
    }

    pub(super) fn now(&self) -> Duration {
        self.shared.state.lock().now
    }

    pub(super) fn has_failed(&self) -> bool {
        self.shared.ledger.lock().outcome.violation.is_some()
    }

    pub(super) fn outcome(&self) -> Outcome {
        self.shared.ledger.lock().outcome.clone()
    }

    pub(super) fn process(&self, machine: usize) -> &Process {
        self.machines[machine].process.as_ref().unwrap()
    }

    pub(super) fn kill(&mut self, machine: usize) {
        self.machines[machine].process = None;
    }

    /// Kills the machine's process, and gives it an empty directory or a copy.
    pub(super) fn replace_directory(&mut self, machine: usize, copy: Option<Directory>) {
        self.kill(machine);
        let random = u64::from(self.shared.state.lock().rng.random::<u16>());
        let empty = Directory { log_end: (1 << 60) + (random << 40), ..Directory::default() };
        let machine = &mut self.machines[machine];
        machine.directory = Arc::new(Mutex::new(copy.unwrap_or(empty)));
        machine.lock += 1;
        machine.awaited_messages.clear();
    }

    pub(super) fn start_process(&mut self, machine: usize) {
        let Machine { name, directory, process, lock, .. } = &mut self.machines[machine];
        assert!(process.is_none(), "the directory is locked");
        tracing::info!(machine, name, "starting");
        let shared = Arc::clone(&self.shared);
        let unopened_tables = Arc::new(Mutex::new(directory.lock().tables.clone()));
        let disk =
            MemoryDisk { shared, machine, directory: Arc::clone(directory), unopened_tables };
        *process = Some(Process::start(name, disk, format!("{machine}:{lock}")));
    }

    pub(super) fn add_broker(&mut self, name: &str) {
        self.shared.state.lock().brokers.entry(name.to_owned()).or_default();
        let addresses = self.shared.state.lock().addresses();
        for process in self.machines.iter().filter_map(|it| it.process.as_ref()) {
            process.app.journal.context.parts.cluster.learn(&addresses);
        }
    }

    pub(super) fn tick(&mut self) {
        self.shared.clock.advance(TICK);
        let now = self.now() + TICK;
        let _span = tracing::info_span!("at", ms = now.as_millis()).entered();
        let mut state = self.shared.state.lock();
        state.now = now;
        for broker in state.brokers.values_mut() {
            broker.store_late_appends(now);
        }
        drop(state);
        self.follow_renames();
        for machine in &mut self.machines {
            let Some(process) = &mut machine.process else { continue };
            process.step(now);
            if process.has_panicked() {
                let process = process.name.clone();
                self.shared.ledger.lock().report(Violation::Panicked { process });
            } else if process.has_exited() {
                machine.process = None;
            }
        }
        self.check_readiness();
        if now.as_millis().is_multiple_of(5 * TICK.as_millis()) {
            self.check_leases();
        }
        if now.as_millis().is_multiple_of(50 * TICK.as_millis()) {
            self.poll_peers();
        }
    }

    /// Tells each process which queues the responding ones could take over.
    fn poll_peers(&self) {
        let now = self.now();
        let serving = || {
            let running = self.machines.iter().filter_map(|it| it.process.as_ref());
            running.filter(move |it| it.is_serving(now)).enumerate()
        };
        let state_of = |process: &Process| PeerState {
            can_take_over: process.enter(|app| app.journal.queues_to_take_over()),
            ..PeerState::default()
        };
        for (index, process) in serving() {
            let others = serving().filter(|(other, _)| *other != index);
            let states = others.map(|(_, it)| state_of(it)).collect();
            process.app.journal.context.parts.peers.set_states(states);
        }
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        let end = self.now() + duration;
        while self.now() < end && !self.has_failed() {
            self.tick();
        }
    }

    /// A frozen process counts too, because it can resume at any time.
    fn check_leases(&mut self) {
        let mut leased = BTreeSet::new();
        for (index, machine) in self.machines.iter().enumerate() {
            let Some(process) = &machine.process else { continue };
            for queue in process.app.journal.queues.all() {
                if queue.outbox.lock().expiry().is_none_or(|it| it <= process.since_boot) {
                    continue;
                }
                let key = (queue.journal.clone(), queue.broker.clone());
                let mut ledger = self.shared.ledger.lock();
                if !leased.insert(key.clone()) {
                    ledger.report(Violation::TwoLeases { queue: format!("{key:?}") });
                }
                let previous = self.holders.insert(key, index);
                ledger.outcome.takeovers += u64::from(previous.is_some_and(|it| it != index));
                if queue.role() == Role::Owner && !self.allows_set_aside {
                    check_messages(&mut ledger, machine, &queue);
                }
            }
        }
    }

    /// Why the running proxies would not report a healthy pair.
    pub(super) fn problem(&self) -> Option<String> {
        let now = self.now();
        let names = self.shared.names;
        for (machine, name) in names.iter().copied().enumerate() {
            let process = self.machines[machine].process.as_ref();
            let Some(process) = process.filter(|it| it.is_serving(now)) else {
                return Some(format!("{name} is not running"));
            };
            let mut rows = process.enter(|app| app.journal.describe());
            // The pair may have adopted the journal of the spare machine.
            rows.retain(|row| names.contains(&row.journal.as_str()));
            if rows.len() < names.len() * self.shared.state.lock().brokers.len() {
                return Some(format!("{name} is starting"));
            }
            for row in rows {
                let role = if row.journal == name { Role::Owner } else { Role::Standby };
                // These warnings last until a restart.
                let has_problem = row.problems.len() > usize::from(row.incomplete);
                let is_behind = row.lag_ms.is_none_or(|lag_ms| lag_ms > 300);
                if row.role != role || row.unprotected > 0 || has_problem || is_behind {
                    return Some(format!("{row:?}"));
                }
            }
        }
        None
    }

    /// Runs until the pair is healthy.
    pub(super) fn settle(&mut self) {
        self.wait_for(|world| {
            world.force_last_owners();
            world.problem().map(|cause| Violation::Stuck { cause })
        });
    }

    /// Does what the guide asks of an operator if a queue has lost all its entries.
    fn force_last_owners(&self) {
        for (index, machine) in self.machines.iter().enumerate() {
            for queue in machine.process.iter().flat_map(|it| it.app.journal.queues.all()) {
                let problem = queue.state().problem.clone().map(|it| it.cause).unwrap_or_default();
                let key = (queue.journal.clone(), queue.broker.clone());
                let last_entry_ms =
                    |it: &Machine| Some(it.directory.lock().states.get(&key)?.last.header.wall_ms);
                // The owner had removed its messages, and has only copies.
                let has_no_owner = self.allows_set_aside
                    && queue.is_own()
                    && problem.contains("cannot take over: the broker has")
                    && last_entry_ms(machine).is_none();
                if (has_no_owner || problem.contains("force the takeover there"))
                    && last_entry_ms(machine)
                        == self.machines.iter().filter_map(last_entry_ms).max()
                {
                    queue.commands.skips_unreadable.store(true, Ordering::Release);
                    // The last owner crashed during its load, so no directory is current.
                    if self.holders.get(&key).is_some_and(|holder| *holder != index) {
                        self.shared.ledger.lock().force_outdated_directory(&key.0, &key.1);
                    } else if has_no_owner {
                        self.shared.ledger.lock().force_outdated_copies(&key.0, &key.1);
                    }
                }
            }
        }
    }

    /// Runs until no store has a message.
    pub(super) fn empty_stores(&mut self) {
        self.wait_for(|world| {
            let first_of = |it: &Machine| {
                let message = index_of(&it.directory.lock().messages.values().next()?.held.hold);
                Some(Violation::Stuck { cause: format!("{} keeps message {message}", it.name) })
            };
            world.machines.iter().find_map(first_of)
        });
    }

    /// Runs until every acknowledged single message has been delivered or cancelled.
    pub(super) fn drain(&mut self) {
        self.wait_for(|world| {
            let ledger = world.shared.ledger.lock();
            let is_excused = |is_set_aside| is_set_aside && world.allows_set_aside;
            let mut messages = ledger.messages.iter();
            let message = messages.position(|it| {
                it.is_pending() && it.period_ms.is_none() && !is_excused(it.is_set_aside)
            })?;
            Some(Violation::Missing { message, at: "the end".to_owned() })
        });
    }

    /// Runs until every pending series has had another occurrence, and has exactly one record.
    pub(super) fn await_series(&mut self) {
        let since_ms = self.shared.wall_ms();
        self.wait_for(|world| {
            let mut stored = Vec::new();
            for machine in world.machines.iter().filter(|it| it.process.is_some()) {
                let directory = machine.directory.lock();
                stored.extend(directory.messages.values().map(|it| index_of(&it.held.hold)));
            }
            let ledger = world.shared.ledger.lock();
            let mut all =
                ledger.messages.iter().enumerate().filter(|(_, it)| it.period_ms.is_some());
            all.find_map(|(index, series)| {
                let records = stored.iter().filter(|it| **it == index).count();
                let is_excused = records == 0 && series.is_set_aside && world.allows_set_aside;
                ledger.check_series(index, records, since_ms).filter(|_| !is_excused)
            })
        });
    }

    fn wait_for(&mut self, check: impl Fn(&Self) -> Option<Violation>) {
        let deadline = self.now() + 30 * LEASE;
        while !self.has_failed() {
            match check(self) {
                None => return,
                Some(it) if self.now() >= deadline => self.shared.ledger.lock().report(it),
                Some(_) => self.run_for(10 * TICK),
            }
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        simulate_boot(None);
    }
}

/// What is pending in the journal is pending in the owner's store.
fn check_messages(ledger: &mut Ledger, owner: &Machine, queue: &Queue) {
    let directory = owner.directory.lock();
    let stored: BTreeSet<_> =
        directory.messages.values().map(|it| index_of(&it.held.hold)).collect();
    let missing = ledger.messages.iter().enumerate().position(|(index, it)| {
        // A standby may have taken the queue over before the backfill reached it.
        let may_be_elsewhere = it.predates_journal && !queue.is_own();
        it.is_pending()
            && !may_be_elsewhere
            && !stored.contains(&index)
            && it.journal == queue.journal
            && it.broker == queue.broker
    });
    if let Some(message) = missing {
        ledger.report(Violation::Missing { message, at: owner.name.clone() });
    }
}
