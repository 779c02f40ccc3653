//! A group that goes through a lasting change, while its proxies stop and fail.
//!
//! Requests may stay unconfirmed during those interruptions, because a stopped proxy can have the
//! only copy of a message. Afterwards the group must become healthy, and stay available through an
//! ordinary event.

use std::time::Duration;

use futures_util::FutureExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{Event, NAMES, Run, two_brokers};
use crate::journal::tests::hold;
use crate::journal::tests::simulation::ledger::{Outcome, Violation};
use crate::journal::tests::simulation::world::{BROKERS, LEASE, TICK, World};
use crate::store::{Hold, LaneKey};

/// The machine whose journal is turned on, and whose proxy is interrupted.
const SUBJECT: usize = 0;
/// At the simulated `--journal-rate`, their backfill takes about eight seconds.
const EARLIER_MESSAGES: usize = 20;
const EARLIER_BODY_BYTES: usize = 8_000;
const CLIENTS: usize = 4;
/// Longer than any run.
const INDEFINITELY: Duration = Duration::from_secs(3_600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transition {
    /// The first start with a journal, on a store that has messages.
    Enable,
    RetireAndEnable,
    /// The first broker returns under a new name.
    Rename,
    /// One proxy omits the header flags of release 0.5.0 until it is upgraded.
    Upgrade,
}

const TRANSITIONS: [Transition; 4] =
    [Transition::Enable, Transition::RetireAndEnable, Transition::Rename, Transition::Upgrade];

const FINAL_EVENTS: [Event; 4] = [Event::Restart, Event::Crash, Event::LostDisk, Event::Freeze];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Interruption {
    Stop,
    StopAndEmptyDisk,
    Crash,
    LostDisk,
    Freeze,
}

struct Scenario {
    run: Run,
    transition: Transition,
    /// The subject has claimed all its queues since its journal was turned on.
    has_claimed: bool,
    /// When the fault of a link ends. Until then, all interruptions are planned.
    cut_until: Duration,
}

pub(in crate::journal::tests::simulation) fn run(seed: u64) -> Outcome {
    let transition = TRANSITIONS[usize::try_from(seed % TRANSITIONS.len() as u64).unwrap()];
    let mut rng = StdRng::seed_from_u64(seed);
    let world = World::new(two_brokers(&mut rng));
    let mut run = Run::new(world, rng, Event::Crash, CLIENTS);
    run.excused_until = INDEFINITELY;
    let mut scenario = Scenario { run, transition, has_claimed: false, cut_until: Duration::ZERO };
    tracing::info!(?transition, proxies = scenario.proxies(), "beginning");
    scenario.choose_older_release();
    match transition {
        Transition::Enable => scenario.enable(),
        Transition::RetireAndEnable => scenario.retire_and_enable(),
        Transition::Rename => scenario.rename(),
        Transition::Upgrade => scenario.start_group(),
    }
    for _ in 0..scenario.run.rng.random_range(1..=2) {
        scenario.interrupt_subject();
    }
    scenario.finish()
}

impl Scenario {
    fn proxies(&self) -> usize {
        self.run.world.shared.names.len()
    }

    fn pause(&mut self, max_ticks: u32) {
        let ticks = self.run.rng.random_range(0..=max_ticks);
        self.run.run_for(TICK * ticks);
    }

    fn choose_older_release(&mut self) {
        let machine = match self.transition {
            Transition::Upgrade => self.run.rng.random_range(0..self.proxies()),
            _ if !self.run.rng.random_ratio(1, 4) => return,
            // Without the flags, a standby cannot pass an unfinished backfill on to another one.
            _ if self.proxies() > 2 => SUBJECT,
            _ => self.run.rng.random_range(0..self.proxies()),
        };
        tracing::info!(machine, "running an older release");
        self.run.world.shared.state.lock().older_release.machine = Some(machine);
    }

    fn start_group(&mut self) {
        for machine in 0..self.proxies() {
            self.start(machine);
        }
        self.run.world.settle();
        self.run.run_for(LEASE / 2);
    }

    fn enable(&mut self) {
        self.add_earlier_messages();
        let mut directory = self.run.world.machines[SUBJECT].directory.lock();
        directory.first_log_end = directory.log_end;
        drop(directory);
        self.turn_journal_on();
        let standbys_wait = self.cut_until.is_zero() && self.run.rng.random();
        if standbys_wait {
            self.run.run_for(10 * TICK);
        }
        for machine in SUBJECT + 1..self.proxies() {
            self.watch_readiness(machine);
            self.start(machine);
        }
    }

    fn retire_and_enable(&mut self) {
        self.start_group();
        self.retire();
        self.pause(50);
        self.interrupt(SUBJECT, Interruption::Stop);
        self.add_earlier_messages();
        self.pause(50);
        self.turn_journal_on();
    }

    fn retire(&mut self) {
        tracing::info!("retiring");
        let command = self.run.world.process(SUBJECT).enter(|app| {
            let app = app.clone();
            tokio::spawn(async move { app.journal.retire(NAMES[SUBJECT]).await })
        });
        while !command.is_finished() {
            if self.run.world.has_failed() {
                return;
            }
            self.run.run_for(TICK);
        }
        let mut ledger = self.run.world.shared.ledger.lock();
        if let Err(err) = command.now_or_never().unwrap().unwrap() {
            ledger.report(Violation::Stuck { cause: format!("cannot retire: {err:#}") });
        }
    }

    fn rename(&mut self) {
        self.start_group();
        let outage = TICK * self.run.rng.random_range(1..150);
        tracing::info!(?outage, "renaming");
        let until = self.run.world.now() + outage;
        self.run.world.rename_broker(BROKERS[0], until);
        self.pause(150);
    }

    /// Adds the messages that the stopped subject has accepted without a journal.
    fn add_earlier_messages(&mut self) {
        let Run { world, rng, operator, .. } = &mut self.run;
        let counts = [EARLIER_MESSAGES, *[0, 3, EARLIER_MESSAGES].choose(rng).unwrap()];
        let accepted_ms = world.shared.wall_ms();
        let mut ledger = world.shared.ledger.lock();
        for (broker, count) in BROKERS.into_iter().zip(counts) {
            for _ in 0..count {
                let due_ms = accepted_ms + rng.random_range(1_000..25_000);
                let index = ledger.add(NAMES[SUBJECT], broker, due_ms);
                let key = format!("earlier-{index}");
                ledger.messages[index].key.clone_from(&key);
                ledger.acknowledge(index);
                let template = hold(index as u64);
                let lane = LaneKey { broker: broker.to_owned(), ..template.lane.clone() };
                let body = vec![b'x'; EARLIER_BODY_BYTES].into();
                let hold = Hold { due_ms, accepted_ms, lane, keys: key.into(), body, ..template };
                world.machines[SUBJECT].directory.lock().add_message(hold);
                operator.messages.push(index);
            }
        }
    }

    fn turn_journal_on(&mut self) {
        self.run.world.shared.ledger.lock().turn_journal_on(NAMES[SUBJECT]);
        self.has_claimed = false;
        // An older release does not tell its standbys about a queue that it cannot claim.
        let is_older = self.run.world.shared.state.lock().older_release.machine.is_some();
        if self.run.rng.random_ratio(1, 6) && !is_older {
            self.cut_until = self.run.world.now() + TICK * self.run.rng.random_range(1..400);
            tracing::info!(until = ?self.cut_until, "cutting the link to the first broker");
            let mut state = self.run.world.shared.state.lock();
            state.link_cut_until.insert((SUBJECT, BROKERS[0].to_owned()), self.cut_until);
        }
        self.start(SUBJECT);
    }

    /// Interrupts the subject, and perhaps a standby meanwhile. At most one of them has a fault.
    fn interrupt_subject(&mut self) {
        use Interruption::{Crash, Freeze, LostDisk, Stop, StopAndEmptyDisk};
        // The short pauses end during the subject's startup.
        let max_ticks = *[5, 75, 75].choose(&mut self.run.rng).unwrap();
        self.pause(max_ticks);
        let may_fail = self.run.world.now() >= self.cut_until;
        let choices: &[_] = if may_fail { &[Stop, Stop, Crash, Freeze] } else { &[Stop] };
        let interruption = *choices.choose(&mut self.run.rng).unwrap();
        self.interrupt(SUBJECT, interruption);
        self.pause(200);
        if self.run.rng.random_ratio(2, 3) {
            let choices: &[_] = if self.transition == Transition::Rename {
                // The contract excludes a lost disk during a rename.
                &[Stop]
            } else if may_fail && interruption == Stop {
                &[Stop, Crash, Crash, LostDisk]
            } else {
                &[Stop, Stop, StopAndEmptyDisk]
            };
            let interruption = *choices.choose(&mut self.run.rng).unwrap();
            let standby = self.run.rng.random_range(SUBJECT + 1..self.proxies());
            self.interrupt(standby, interruption);
            self.pause(25);
            self.start(standby);
            self.pause(150);
        }
        self.start(SUBJECT);
    }

    /// It lasts until the next [`Self::start`].
    fn interrupt(&mut self, machine: usize, interruption: Interruption) {
        if self.run.world.has_failed() {
            return;
        }
        tracing::info!(machine, ?interruption, "interrupting");
        self.note_claims();
        match interruption {
            Interruption::Stop | Interruption::StopAndEmptyDisk => {
                self.run.begin_shutdown(machine);
                self.run.await_exit(machine);
            }
            Interruption::Crash | Interruption::LostDisk => self.run.world.kill(machine),
            Interruption::Freeze => {
                self.run.world.machines[machine].process.as_mut().unwrap().frozen_until =
                    INDEFINITELY;
            }
        }
        if matches!(interruption, Interruption::StopAndEmptyDisk | Interruption::LostDisk) {
            self.run.world.replace_directory(machine, None);
            self.watch_readiness(machine);
        }
    }

    /// Starts the machine's process, or ends its freeze.
    fn start(&mut self, machine: usize) {
        let now = self.run.world.now();
        match &mut self.run.world.machines[machine].process {
            Some(process) => process.frozen_until = now,
            None => self.run.world.start_process(machine),
        }
    }

    fn note_claims(&mut self) {
        let directory = self.run.world.machines[SUBJECT].directory.lock();
        let claimed = directory.states.keys().filter(|(journal, _)| journal == NAMES[SUBJECT]);
        self.has_claimed |= claimed.count() >= BROKERS.len();
    }

    fn watch_readiness(&mut self, machine: usize) {
        self.note_claims();
        if self.has_claimed {
            self.run.world.watch_readiness(machine);
        }
    }

    fn finish(mut self) -> Outcome {
        self.run.excused_until = self.run.world.now().max(self.cut_until);
        self.await_backfills();
        let older = self.run.world.shared.state.lock().older_release.machine;
        if let Some(machine) = older
            && self.run.rng.random()
        {
            self.interrupt(machine, Interruption::Stop);
            self.run.world.shared.state.lock().older_release.machine = None;
            self.start(machine);
            self.await_backfills();
        }
        if self.run.world.has_failed() {
            return self.run.world.outcome();
        }
        self.run.run_for(LEASE);
        self.run.event = *FINAL_EVENTS.choose(&mut self.run.rng).unwrap();
        self.run.run_event();
        self.run.finish()
    }

    /// Runs until the group is healthy, and every owner has journaled all its messages.
    fn await_backfills(&mut self) {
        let deadline = self.run.world.now() + 30 * LEASE;
        while !self.run.world.has_failed() {
            self.run.run_for(10 * TICK);
            let Some(cause) = self.unfinished_work() else { return };
            if self.run.world.now() >= deadline {
                self.run.world.shared.ledger.lock().report(Violation::Stuck { cause });
            }
        }
    }

    fn unfinished_work(&self) -> Option<String> {
        let world = &self.run.world;
        if let Some(problem) = world.problem() {
            return Some(problem);
        }
        // The queues of a renamed broker are there under both names.
        let brokers = BROKERS.len() + usize::from(self.transition == Transition::Rename);
        for machine in 0..self.proxies() {
            let rows = world.process(machine).enter(|app| app.journal.describe());
            if rows.len() < brokers * self.proxies() || rows.iter().any(|row| row.backfilling) {
                return Some(format!("{rows:?}"));
            }
        }
        None
    }
}
