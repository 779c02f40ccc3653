//! Generated two-proxy scenarios. Each seed enables a random subset of the actions.

use std::fmt::Debug;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use super::interceptor::Mode;
use super::step::{By, Evacuation, Fault, Step};
use super::{A, B, Pair, Peers, Side, other};
use crate::random::run_seeds;
use crate::report::{Case, Report};
use crate::scenario::{HOUR, Kind, Message, MessageId, Property, QUEUES, Send};
use crate::timeouts;

const FIXED_SEEDS: Range<u64> = 0..30;
const ACTIONS_PER_SCENARIO: usize = 40;

/// A run of the fixed seeds that lacks one of these has passed for the wrong reason.
const REQUIRED_COVERAGE: &[&str] = &[
    "cancel by Id: never",
    "cancel by Key: never",
    "cancel by UniqueKey: never",
    "cancel by list: never",
    "delayed by a pause",
    "delivered: delayed Batch",
    "delivered: delayed Half",
    "delivered: delayed Single",
    "during an evacuation: never",
    "during an evacuation: undecided",
    "evacuations: DelayRequest",
    "evacuations: DropRequest",
    "evacuations: DropResponse",
    "evacuations: HoldRequest",
    "evacuations: HoldResponse",
    "evacuations: status 200",
    "evacuations: status 504",
    "evacuations: while paused",
    "imports: known",
    "kill -9: during an evacuation",
    "recall: never",
    "repeated commits",
    "reschedule: moved",
    "timeouts: cancel of a retried send: never",
    "timeouts: import: known",
    "timeouts: reschedule of a retried send: moved",
    "timeouts: sent again with another delay",
];

type Action = fn(&mut Generator, Side) -> Step;

/// Each action, the probability that a seed enables it, and its weight if so.
const ACTIONS: &[(Action, f64, u32)] = &[
    (Generator::send, 1.0, 12),
    (Generator::change, 0.9, 8),
    (Generator::evacuate, 1.0, 7),
    (Generator::kill, 0.6, 3),
    (Generator::export_or_import, 0.5, 6),
    (Generator::pause_or_resume, 0.5, 3),
    (Generator::repeat_commit, 0.4, 3),
    (|generator, _| Step::Idle(generator.rng.random_range(20..700)), 0.8, 3),
    (|_, _| Step::DeliverDelayedImports, 0.7, 2),
    (|_, _| Step::Heal, 1.0, 4),
];

#[test]
fn generated_scenarios_keep_the_guarantees() {
    run_seeds(FIXED_SEEDS, REQUIRED_COVERAGE, generate, run);
}

struct Scenario {
    name: String,
    peers: Peers,
    steps: Vec<Step>,
}

impl Case for Scenario {
    fn name(&self) -> &str {
        &self.name
    }

    fn setup(&self) -> impl Debug {
        ("peers", self.peers)
    }
}

fn run(scenario: &Scenario) -> Report {
    let mut pair = Pair::start(scenario.peers, |_, settings| settings.has_short_timeouts = true);
    scenario.steps.iter().for_each(|step| pair.step(step));
    pair.finish();
    pair.into_report()
}

fn generate(seed: u64) -> Scenario {
    let mut rng = StdRng::seed_from_u64(seed);
    let actions: Vec<_> = ACTIONS.iter().filter(|action| rng.random_bool(action.1)).collect();
    let mut generator = Generator { rng, kinds: Vec::new() };
    let peers = generator.pick(&[Peers::None, Peers::None, Peers::Other, Peers::Both]);
    let mut steps = Vec::from([A, B, A, B].map(|side| generator.send(side)));
    for _ in 0..ACTIONS_PER_SCENARIO {
        let (action, ..) = actions.choose_weighted(&mut generator.rng, |action| action.2).unwrap();
        let side = generator.pick(&[A, B]);
        steps.push(action(&mut generator, side));
    }
    if peers != Peers::None {
        steps = add_timeouts(seed, steps);
    }
    Scenario { name: format!("pair-seed-{seed}"), peers, steps }
}

/// Each step of the workload goes to either proxy, so a retry may reach the other one.
fn add_timeouts(seed: u64, steps: Vec<Step>) -> Vec<Step> {
    let mut generator = timeouts::generator::Generator::new(seed);
    let mut mixed = Vec::new();
    for step in steps {
        mixed.push(step);
        if generator.rng().random_bool(0.5) {
            for step in generator.next_steps() {
                mixed.push(Step::Timeout(generator.pick(&[A, B]), step));
            }
        }
    }
    mixed
}

struct Generator {
    rng: StdRng,
    /// How each message so far was sent.
    kinds: Vec<Kind>,
}

impl Generator {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).unwrap()
    }

    /// A message of this kind, if there is one.
    fn message(&mut self, kind: Kind) -> MessageId {
        let ids = (0..self.kinds.len()).filter(|&id| self.kinds[id] == kind);
        ids.choose(&mut self.rng).unwrap_or(0)
    }

    fn delay(&mut self) -> i64 {
        let soon = [self.rng.random_range(30..400), self.rng.random_range(400..2000)];
        self.pick(&[soon[0], soon[1], HOUR, 72 * HOUR])
    }

    fn send(&mut self, at: Side) -> Step {
        let kind = self.pick(&[Kind::Single, Kind::Single, Kind::Batch, Kind::Half]);
        let count = if kind == Kind::Batch { self.rng.random_range(2..6) } else { 1 };
        let property = self.pick(&[Property::DelayMs, Property::StartDeliverTime]);
        let messages: Vec<_> =
            (0..count).map(|_| Message::Delayed(property, self.delay())).collect();
        self.kinds.extend(vec![kind; count]);
        Step::Send(
            at,
            Send { queue: self.rng.random_range(0..QUEUES), ..Send::new(kind, &messages) },
        )
    }

    fn repeat_commit(&mut self, _: Side) -> Step {
        Step::RepeatCommit(self.message(Kind::Half))
    }

    fn change(&mut self, at: Side) -> Step {
        let (by, id) = (self.pick(&By::ALL), self.rng.random_range(0..self.kinds.len()));
        match self.rng.random_range(0..9) {
            0..3 => Step::Cancel(at, by, id),
            3..6 => Step::Reschedule(at, by, id, self.delay()),
            6..8 => Step::Recall(at, self.message(Kind::Single)),
            _ => {
                let ids = (0..self.kinds.len()).sample(&mut self.rng, 3);
                Step::CancelList(at, ids.into_iter().map(|id| (self.pick(&By::ALL), id)).collect())
            }
        }
    }

    fn evacuation(&mut self, from: Side) -> Evacuation {
        Evacuation { page_size: self.pick(&[2, 1000, 1000]), ..Evacuation::of(from) }
    }

    fn evacuate(&mut self, from: Side) -> Step {
        let mut evacuation = self.evacuation(from);
        if self.rng.random_bool(0.55) {
            let modes = [Mode::Open, Mode::Open, Mode::Open, Mode::DropImports, Mode::DropAll];
            evacuation = evacuation.with(self.pick(&Fault::ALL), self.pick(&modes));
        }
        let meanwhile = (0..self.rng.random_range(0..4)).map(|_| {
            let side = self.pick(&[A, B]);
            match self.rng.random_range(0..10) {
                0..2 => Step::Kill(side),
                2 => Step::Evacuate(self.evacuation(other(from)), Vec::new()),
                3 => self.export_or_import(side),
                4 => Step::Idle(self.rng.random_range(1..400)),
                _ => self.change(side),
            }
        });
        Step::Evacuate(evacuation, meanwhile.collect())
    }

    fn export_or_import(&mut self, at: Side) -> Step {
        if self.rng.random() { Step::Export(at) } else { Step::Reimport(at) }
    }

    fn pause_or_resume(&mut self, at: Side) -> Step {
        if self.rng.random_bool(0.6) { Step::Pause(at) } else { Step::Resume(at) }
    }

    fn kill(&mut self, victim: Side) -> Step {
        let at = self.pick(&[A, B]);
        let (step, window_micros) = match self.rng.random_range(0..9) {
            0 => return Step::Kill(victim),
            1 => (self.send(victim), 10_000),
            2 => (self.export_or_import(victim), 10_000),
            3 => (self.pause_or_resume(at), 10_000),
            4..6 => (self.change(at), 15_000),
            _ => (Step::Evacuate(self.evacuation(at), Vec::new()), 80_000),
        };
        Step::KillDuring(victim, self.rng.random_range(0..window_micros), Box::new(step))
    }
}
