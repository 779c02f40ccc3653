//! A random run: requests and faults for a while, and then a calm period that must end well.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::files::Directory;
use super::ledger::Outcome;
use super::process::JOURNALS;
use super::world::{BROKERS, Defect, LEASE, MACHINES, Shared, TICK, World};
use crate::api::journal::Replication;
use crate::journal::host::Deferral;

const FAULTY_TICKS: u32 = 750;
/// The faults that follow one during startup.
const FAULTY_TICKS_AFTER_STARTUP: u32 = 150;
/// About as long as a pair takes to claim its queues and to find those of its peer.
const STARTUP_TICKS: u32 = 12;
const MAX_DELAY_MS: i64 = 9_000;
/// The machine that runs a third standby, or a copy of another machine's directory.
const SPARE: usize = 2;

/// The data that a run may destroy. Two of these at once can destroy every copy of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Losses {
    /// Directories are lost, copied and restored. The brokers keep what they have acknowledged.
    Disks,
    /// An asynchronous broker loses entries, while the proxies report a healthy pair.
    Entries,
    /// The brokers delete entries of any age.
    Expiry,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Freeze,
    Cut,
    /// Between one machine and one broker.
    LinkCut,
    Crash,
    Shutdown,
    FullDisk,
    BrokerRestart,
    BusyBroker,
    AddBroker,
    Compact,
    /// One of [`Losses`].
    Loss,
}

const FAULTS: [Fault; 14] = [
    Fault::Freeze,
    Fault::Freeze,
    Fault::Cut,
    Fault::Crash,
    Fault::Crash,
    Fault::Shutdown,
    Fault::FullDisk,
    Fault::BrokerRestart,
    Fault::BusyBroker,
    Fault::AddBroker,
    Fault::Compact,
    Fault::Loss,
    Fault::Loss,
    Fault::Loss,
];

const STARTUP_FAULTS: [Fault; 10] = [
    Fault::Freeze,
    Fault::Cut,
    Fault::Crash,
    Fault::Crash,
    Fault::Shutdown,
    Fault::FullDisk,
    Fault::BrokerRestart,
    Fault::BusyBroker,
    Fault::AddBroker,
    Fault::Loss,
];

struct Run {
    world: World,
    rng: StdRng,
    losses: Losses,
    is_extended: bool,
    /// When each machine's process starts, if it is not running.
    start_at: [Duration; MACHINES],
    /// Earlier copies of the directories of `a` and `b`.
    backups: [Option<Directory>; 2],
    /// Entries were lost, and the proxies have not reported a healthy pair since this time.
    recovering_since: Option<Duration>,
}

impl Losses {
    pub(super) fn of_seed(seed: u64) -> Self {
        [Self::Disks, Self::Entries, Self::Expiry][usize::try_from(seed % 3).unwrap()]
    }
}

pub(super) fn run(seed: u64, losses: Losses, defect: Option<Defect>) -> Outcome {
    run_with(seed, losses, defect, false)
}

/// Only an extended run has link cuts and series, so that the seeds that have found faults keep
/// their meaning.
pub(super) fn run_with(
    seed: u64,
    losses: Losses,
    defect: Option<Defect>,
    is_extended: bool,
) -> Outcome {
    let mut run = Run::start(seed, losses, defect, is_extended);
    run.world.settle();
    run.world.allows_set_aside = losses == Losses::Expiry;
    run.run_for(FAULTY_TICKS);
    run.finish()
}

/// A shorter run whose first fault comes while the pair starts for the first time.
pub(super) fn run_from_startup(seed: u64, losses: Losses) -> Outcome {
    let mut run = Run::start(seed, losses, None, true);
    run.world.allows_set_aside = losses == Losses::Expiry;
    // Most steps of a first start take place in its first ticks.
    let latest = run.rng.random_range(0..=STARTUP_TICKS);
    let ticks = run.rng.random_range(0..=latest);
    run.run_for(ticks);
    let fault = *STARTUP_FAULTS.choose(&mut run.rng).unwrap();
    let machine = run.rng.random_range(0..JOURNALS.len());
    run.inject_at(fault, machine);
    run.run_for(FAULTY_TICKS_AFTER_STARTUP);
    run.finish()
}

impl Run {
    fn start(seed: u64, losses: Losses, defect: Option<Defect>, is_extended: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let replication =
            if losses == Losses::Disks { Replication::Dledger } else { Replication::None };
        let limit = LEASE * [0, 3, 60, 60][usize::try_from(seed / 3 % 4).unwrap()];
        let deferral = Deferral { lookahead: LEASE / 2, limit };
        let shared = Shared { deferral, defect, ..Shared::new(rng.random(), replication) };
        Self {
            world: World::start_unsettled(shared),
            rng,
            losses,
            is_extended,
            start_at: Default::default(),
            backups: Default::default(),
            recovering_since: None,
        }
    }

    fn run_for(&mut self, ticks: u32) {
        for _ in 0..ticks {
            if self.world.has_failed() {
                return;
            }
            self.step();
        }
    }

    fn finish(mut self) -> Outcome {
        if self.world.has_failed() {
            return self.world.outcome();
        }
        self.end_faults();
        self.world.settle();
        self.world.drain();
        self.world.await_series();
        self.world.outcome()
    }

    fn step(&mut self) {
        let now = self.world.now();
        self.recovering_since.take_if(|since| now > *since && self.world.problem().is_none());
        self.world.shared.state.lock().loses_packets = self.losses != Losses::Entries;
        for machine in 0..MACHINES {
            if self.world.machines[machine].process.is_none() && now >= self.start_at[machine] {
                self.world.start_process(machine);
            }
        }
        if self.rng.random_ratio(1, 45) {
            let fault = *FAULTS.choose(&mut self.rng).unwrap();
            self.inject(fault);
        }
        if self.is_extended && self.rng.random_ratio(1, 200) {
            self.inject(Fault::LinkCut);
        }
        if self.is_extended && self.rng.random_ratio(1, 40) {
            self.send_series();
        }
        if self.rng.random_ratio(1, 3) {
            self.make_request();
        }
        // Expired entries can leave a load without some messages.
        if self.losses != Losses::Expiry {
            let choice = self.rng.random::<u16>().into();
            let processes = self.world.machines.iter().filter_map(|it| it.process.as_ref());
            for process in processes.filter(|it| it.is_serving(now)) {
                process.enter(|app| app.look_up_during_loads(choice));
            }
        }
        self.world.tick();
    }

    fn any_broker(&mut self) -> &'static str {
        let count = self.world.shared.state.lock().brokers.len();
        BROKERS[self.rng.random_range(0..count)]
    }

    fn send_series(&mut self) {
        let broker = self.any_broker();
        let period_ms = self.rng.random_range(500..4_000);
        let delay_ms = self.rng.random_range(0..period_ms);
        let machine = &self.world.machines[self.rng.random_range(0..JOURNALS.len())];
        let now = self.world.now();
        if let Some(process) = machine.process.as_ref().filter(|it| it.is_serving(now)) {
            process.enter(|app| app.send_series(broker, delay_ms, period_ms));
        }
    }

    fn make_request(&mut self) {
        let broker = self.any_broker();
        let machine = &self.world.machines[self.rng.random_range(0..MACHINES)];
        let now = self.world.now();
        let Some(process) = machine.process.as_ref().filter(|it| it.is_serving(now)) else {
            return;
        };
        let rng = &mut self.rng;
        let delay_ms = rng.random_range(0..MAX_DELAY_MS);
        process.enter(|app| match rng.random_range(0..10) {
            0..=6 if JOURNALS.contains(&process.name.as_str()) => {
                app.send(broker, delay_ms, *[10, 10, 100, 2_000].choose(rng).unwrap());
            }
            kind => match app.store.waiting(|_| true).choose(rng).cloned() {
                Some(found) if kind == 9 => app.reschedule(found, delay_ms),
                Some(found) => app.cancel(found),
                None => {}
            },
        });
    }

    fn inject(&mut self, fault: Fault) {
        let machine = match self.recovering_since {
            Some(_) => SPARE,
            None => self.rng.random_range(0..MACHINES),
        };
        self.inject_at(fault, machine);
    }

    fn inject_at(&mut self, fault: Fault, machine: usize) {
        let broker = self.any_broker();
        let duration = TICK * self.rng.random_range(1..200);
        let now = self.world.now();
        let until = now + duration;
        tracing::info!(?fault, machine, broker, ?now, ?duration, "injecting");
        let shared = std::sync::Arc::clone(&self.world.shared);
        let process = self.world.machines[machine].process.as_mut();
        match (fault, process.filter(|it| it.is_serving(now))) {
            (Fault::Freeze, Some(process)) => process.frozen_until = until,
            (Fault::Shutdown, Some(process)) => {
                process.begin_shutdown();
                self.start_at[machine] = until;
            }
            (Fault::Compact, Some(process)) => {
                drop(process.app.journal.compact(JOURNALS.choose(&mut self.rng).unwrap()));
            }
            (Fault::Freeze | Fault::Shutdown | Fault::Compact, None) => {}
            (Fault::Crash, _) => {
                self.world.kill(machine);
                self.start_at[machine] = until;
            }
            (Fault::Cut, _) => shared.state.lock().cut_until[machine] = until,
            (Fault::LinkCut, _) => {
                shared.state.lock().link_cut_until.insert((machine, broker.to_owned()), until);
            }
            (Fault::FullDisk, _) => shared.state.lock().full_until[machine] = until,
            (Fault::BrokerRestart, _) => shared.state.lock().broker(broker).restart(until),
            (Fault::BusyBroker, _) => {
                shared.state.lock().broker(broker).busy_until = now + duration / 4;
            }
            (Fault::AddBroker, _) => self.world.add_broker(BROKERS[1]),
            (Fault::Loss, _) => match self.losses {
                Losses::Disks => self.lose_disk(machine, broker, until),
                Losses::Entries => self.lose_entries(broker),
                Losses::Expiry => {
                    shared.state.lock().broker(broker).keep_last(self.rng.random_range(0..20));
                }
            },
        }
    }

    /// A copy from before a queue's claim has unjournaled messages, which every copy delivers.
    fn copy_of(&self, machine: usize) -> Option<Directory> {
        let name = &self.world.machines[machine].name;
        let directory = self.world.machines[machine].directory.lock().clone();
        let claimed = directory.states.keys().filter(|(journal, _)| journal == name).count();
        (claimed == self.world.shared.state.lock().brokers.len()).then_some(directory)
    }

    fn lose_disk(&mut self, machine: usize, broker: &str, until: Duration) {
        let original = self.rng.random_range(0..JOURNALS.len());
        let kind = self.rng.random_range(0..5);
        tracing::info!(kind, original, "losing a disk");
        match kind {
            0 => {
                let mut state = self.world.shared.state.lock();
                state.broker(broker).restart(until + LEASE);
                state.broker(broker).lose_unreplicated();
            }
            1 => {
                let Some(copy) = self.copy_of(original) else { return };
                self.backups[original] = Some(copy.clone());
                self.world.shared.ledger.lock().start_copy_of(JOURNALS[original]);
                self.world.replace_directory(SPARE, Some(copy));
                self.world.machines[SPARE].name = JOURNALS[original].to_owned();
            }
            2 if self.backups[original].is_some() => {
                self.world.replace_directory(original, self.backups[original].clone());
            }
            2 => {
                self.backups[original] = self.copy_of(original);
                self.world.shared.ledger.lock().start_copy_of(JOURNALS[original]);
            }
            _ => {
                self.world.replace_directory(machine, None);
                self.start_at[machine] = until;
            }
        }
    }

    fn lose_entries(&mut self, broker: &str) {
        if self.recovering_since.is_some() || self.world.problem().is_some() {
            return;
        }
        let mut state = self.world.shared.state.lock();
        let cuts = state.cut_until.iter().chain(state.link_cut_until.values());
        if cuts.chain(&state.full_until).any(|until| *until > state.now) {
            return;
        }
        let until = state.now + LEASE;
        let broker = state.broker(broker);
        broker.restart(until);
        broker.lose_last(self.rng.random_range(1..8));
        broker.busy_appends = self.rng.random_range(0..4);
        tracing::info!(busy = broker.busy_appends, "entries lost");
        self.recovering_since = Some(until);
    }

    fn end_faults(&mut self) {
        tracing::info!("the faults end");
        self.world.shared.state.lock().loses_packets = false;
        if self.world.machines[SPARE].name != "c" {
            self.world.kill(SPARE);
            self.world.machines[SPARE].name.clear();
        }
        // Longer than any fault, and than a shutdown.
        self.world.run_for(TICK * 200);
        for machine in 0..MACHINES {
            let it = &self.world.machines[machine];
            if it.process.is_none() && !it.name.is_empty() {
                self.world.start_process(machine);
            }
        }
    }
}
