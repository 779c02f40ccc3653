//! Random faults of two mutual standbys and their broker, under load.

mod damage;
mod workload;

use std::fmt::Debug;
use std::thread::sleep;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;

use self::damage::Damage;
use self::workload::Workload;
use super::producer::Load;
use super::{A, B, Group, NAMES, SHORT_LEASE, Side, TOPIC};
use crate::backend::Backend;
use crate::child_guard::now_ms;
use crate::model::Model;
use crate::random::run_seeds;
use crate::report::{Case, Report};
use crate::scenario::{Fault, Setup};
use crate::wire::request::{END_TRANSACTION, PULL, SEND};
use crate::wire::response::BUSY;

/// Seed 14 ends with a restored copy, so no later recovery can hide the messages that it lacks.
/// Choose it anew when the generator changes.
const FIXED_SEEDS: [u64; 6] = [0, 1, 3, 4, 5, 14];
const OUTAGES: usize = 4;
const REQUIRED_COVERAGE: &[&str] = &[
    "cancel: never",
    "damage: ExpireEntries",
    "damage: LoseEntries",
    "damage: RestoreCopy",
    "damage: RunCopy",
    "delivered: Batch",
    "delivered: Half",
    "delivered: Single",
    "refills",
    "reschedule: moved",
    "takeovers",
    "timeouts: cancel of a retried send: never",
    "timeouts: import: known",
    "withheld: Cancelled",
    "withheld: rolled back",
];

#[derive(Debug, Clone, Copy)]
enum Outage {
    Lose(Side),
    LoseBoth,
    Crash(Side),
    Stop(Side),
    Suspend(Side),
    Broker(i32, Fault),
    Damage(Side, Damage),
}

#[derive(Debug)]
struct Step {
    /// Neither duration matters to a check. They vary what a fault meets.
    after_ms: u64,
    lasts_ms: u64,
    /// A compaction pass starts just before the outage.
    compacts: bool,
    outage: Outage,
}

struct Scenario {
    name: String,
    seed: u64,
    steps: Vec<Step>,
}

impl Case for Scenario {
    /// With more, a slow core cannot complete a handback within the short lease.
    const JOBS: usize = 2;

    fn name(&self) -> &str {
        &self.name
    }

    fn setup(&self) -> impl Debug {
        &self.steps
    }
}

#[test]
fn random_outages_keep_the_guarantees() {
    run_seeds(FIXED_SEEDS.into_iter(), REQUIRED_COVERAGE, generate, run);
}

fn generate(seed: u64) -> Scenario {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut steps: Vec<_> = (0..OUTAGES).map(|_| generate_outage(rng)).collect();
    // Consecutive seeds cover every kind.
    let damage = Damage::ALL[(seed % Damage::ALL.len() as u64) as usize];
    let outage = Outage::Damage(rng.random_range(A..=B), damage);
    let step = generate_step(rng, outage);
    steps.insert(rng.random_range(0..=steps.len()), step);
    Scenario { name: format!("journal-{seed}"), seed, steps }
}

fn generate_outage(rng: &mut StdRng) -> Step {
    let side = rng.random_range(A..=B);
    let faults = [Fault::Slow(700), Fault::Reject(BUSY), Fault::DropResponse, Fault::Disconnect];
    let outage = match rng.random_range(0..12) {
        0..3 => Outage::Lose(side),
        3 => Outage::LoseBoth,
        4..6 => Outage::Crash(side),
        6 => Outage::Stop(side),
        7..9 => Outage::Suspend(side),
        _ => Outage::Broker(
            [SEND, SEND, PULL, END_TRANSACTION][rng.random_range(0..4)],
            faults[rng.random_range(0..faults.len())],
        ),
    };
    generate_step(rng, outage)
}

fn generate_step(rng: &mut StdRng, outage: Outage) -> Step {
    let after_ms = rng.random_range(0..2_500);
    let lasts_ms = rng.random_range(0..5_000);
    Step { after_ms, lasts_ms, compacts: rng.random_ratio(1, 3), outage }
}

fn run(scenario: &Scenario) -> Report {
    let broker = Model::start(Setup::default());
    broker.create_topic(TOPIC);
    let mut workload = Workload::new(scenario.seed, &broker);
    let mut group = Group::new(&broker.namesrv(), SHORT_LEASE);
    group.start_pair();
    let interval = Duration::from_millis(40);
    let load = Load { seed: scenario.seed, producers: 2, interval, max_delay_ms: 5_000 };
    let mut trace = Vec::new();
    let producer = group.under_load(load, |group| {
        for step in &scenario.steps {
            sleep(Duration::from_millis(step.after_ms));
            workload.take_turn(group);
            trace.push((now_ms(), format!("{step:?}")));
            apply(group, &broker, step, &mut workload);
            trace.push((now_ms(), "the outage is over".into()));
        }
        group.await_recovery();
        workload.take_turn(group);
    });
    let timeouts = workload.audit(&group, &broker);
    let mut report = group.audit(producer, || broker.read_topic(TOPIC));
    report.merge(timeouts);
    report.trace.extend(trace);
    let delivery = |it: crate::wire::Record| (it.stored_ms, format!("  stored {}", it.key()));
    report.trace.extend(broker.read_topic(TOPIC).into_iter().map(delivery));
    for _ in 0..report.proxy_log.matches("journal taken over").count() {
        report.count("takeovers");
    }
    for _ in 0..report.proxy_log.matches("writing the pending messages again").count() {
        report.count("refills");
    }
    for step in &scenario.steps {
        if let Outage::Damage(_, damage) = step.outage {
            report.count(format!("damage: {damage:?}"));
        }
    }
    report
}

fn apply(group: &mut Group, broker: &Model, step: &Step, workload: &mut Workload) {
    if let Outage::Damage(..) = step.outage {
        // The guarantees cover damage only while the owner has its directory and the journal.
        group.await_recovery();
    }
    for side in [A, B].into_iter().filter(|_| step.compacts) {
        group.api(side, "POST", &format!("journal/compact?name={}", NAMES[side]), "");
    }
    let start_ms = now_ms();
    match step.outage {
        Outage::Lose(side) => group.lose(side),
        Outage::LoseBoth => [A, B].into_iter().for_each(|side| group.lose(side)),
        Outage::Crash(side) => group.crash(side),
        Outage::Stop(side) => group.stop(side),
        Outage::Suspend(side) => group.process(side).signal(Signal::STOP),
        Outage::Broker(code, fault) => broker.inject(&[code], fault),
        Outage::Damage(side, damage) => {
            return damage.apply(group, broker, side, Duration::from_millis(step.lasts_ms));
        }
    }
    sleep(Duration::from_millis(step.lasts_ms));
    match step.outage {
        Outage::Suspend(side) => {
            group.process(side).signal(Signal::CONT);
            group.may_repeat_commits = true;
            group.note_fault(start_ms);
        }
        Outage::Broker(..) => {
            broker.heal();
            group.may_repeat_commits = true;
            group.note_fault(start_ms);
        }
        _ => {
            workload.take_turn(group);
            [A, B].into_iter().for_each(|side| group.start_unsettled(side));
        }
    }
}
