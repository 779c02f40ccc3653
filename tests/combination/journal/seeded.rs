//! Random faults of two mutual standbys and their broker, under load.

use std::fmt::Debug;
use std::thread::sleep;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::process::Signal;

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

const FAULTS: usize = 4;
const REQUIRED_COVERAGE: &[&str] = &[
    "cancel: never",
    "delivered: Batch",
    "delivered: Half",
    "delivered: Single",
    "reschedule: moved",
    "takeovers",
    "withheld: Cancelled",
    "withheld: RolledBack",
];

#[derive(Debug, Clone, Copy)]
enum Outage {
    Lose(Side),
    LoseBoth,
    Crash(Side),
    Stop(Side),
    Suspend(Side),
    Broker(i32, Fault),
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
    fn name(&self) -> &str {
        &self.name
    }

    fn setup(&self) -> impl Debug {
        &self.steps
    }
}

#[test]
fn random_outages_keep_the_guarantees() {
    run_seeds(0..6, REQUIRED_COVERAGE, generate, run);
}

fn generate(seed: u64) -> Scenario {
    let rng = &mut StdRng::seed_from_u64(seed);
    let step = |_| {
        let side = rng.random_range(A..=B);
        let faults =
            [Fault::Slow(700), Fault::Reject(BUSY), Fault::DropResponse, Fault::Disconnect];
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
        let (after_ms, lasts_ms) = (rng.random_range(0..2_500), rng.random_range(0..5_000));
        Step { after_ms, lasts_ms, compacts: rng.random_ratio(1, 3), outage }
    };
    Scenario { name: format!("journal-{seed}"), seed, steps: (0..FAULTS).map(step).collect() }
}

fn run(scenario: &Scenario) -> Report {
    let broker = Model::start(Setup::default());
    broker.create_topic(TOPIC);
    let mut group = Group::new(&broker.namesrv(), SHORT_LEASE);
    group.start_pair();
    let interval = Duration::from_millis(40);
    let load = Load { seed: scenario.seed, producers: 2, interval, max_delay_ms: 5_000 };
    let mut trace = Vec::new();
    let producer = group.under_load(load, |group| {
        for step in &scenario.steps {
            sleep(Duration::from_millis(step.after_ms));
            trace.push((now_ms(), format!("{step:?}")));
            apply(group, &broker, step);
            trace.push((now_ms(), "the outage is over".into()));
        }
        group.await_pair();
    });
    let mut report = group.audit(producer, || broker.read_topic(TOPIC));
    report.trace.extend(trace);
    let delivery = |it: crate::wire::Record| (it.stored_ms, format!("  stored {}", it.key()));
    report.trace.extend(broker.read_topic(TOPIC).into_iter().map(delivery));
    for _ in 0..report.proxy_log.matches("journal taken over").count() {
        report.count("takeovers");
    }
    report
}

fn apply(group: &mut Group, broker: &Model, step: &Step) {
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
    }
    sleep(Duration::from_millis(step.lasts_ms));
    match step.outage {
        Outage::Suspend(side) => {
            group.process(side).signal(Signal::CONT);
            group.has_returning_directory = true;
            group.note_fault(start_ms);
        }
        Outage::Broker(..) => {
            broker.heal();
            group.has_returning_directory = true;
            group.note_fault(start_ms);
        }
        _ => [A, B].into_iter().for_each(|side| group.start(side)),
    }
}
