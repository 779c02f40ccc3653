//! Adds to a generated scenario what puts the store to the test: the timeout workload, clock steps,
//! tiny budgets, compaction, imports and corrupt files. Each seed enables a random subset.

use std::collections::VecDeque;

use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::clock::MINUTE;
use crate::scenario::{
    AclMode, Completions, Damage, Fault, HOUR, Property, Release, Scenario, Step, StoreSetup,
};
use crate::timeouts::FILLER_DELAY_MS;
use crate::timeouts::generator::Generator;
use crate::timeouts::step::{Attempt, By, Label, Step as Timeout};
use crate::wire::request;

type Action = fn(&mut Weaver);

/// Each action, the probability that a seed enables it, and its weight if so.
const ACTIONS: &[(Action, f64, u32)] = &[
    (Weaver::use_timeouts, 1.0, 24),
    (Weaver::export_or_import, 0.5, 3),
    (|weaver| weaver.steps.push(Step::Checkpoint), 0.6, 2),
    (Weaver::step_clock, 0.6, 4),
    (Weaver::set_back_across_a_boundary, 0.3, 2),
    (Weaver::fill_disk, 0.35, 2),
    (Weaver::damage_completions, 0.35, 2),
    (Weaver::compact, 0.3, 2),
    (Weaver::build_backlog, 0.25, 2),
];

struct Weaver {
    generator: Generator,
    setup: StoreSetup,
    steps: Vec<Step>,
    /// The rest of an action that takes several turns, so that other steps come between its own.
    planned: VecDeque<Step>,
    has_compacted: bool,
}

pub(crate) fn generate(seed: u64) -> Scenario {
    let mut scenario = super::generate(seed);
    let mut generator = Generator::new(seed);
    let rng = generator.rng();
    let enabled: Vec<_> = ACTIONS.iter().filter(|action| rng.random_bool(action.1)).collect();
    let setup = StoreSetup {
        time_of_day_ms: rng.random_range(0..24 * HOUR),
        has_history: rng.random(),
        has_tiny_memory: false,
        is_patient: false,
    };
    let mut weaver = Weaver {
        generator,
        setup,
        steps: Vec::new(),
        planned: VecDeque::new(),
        has_compacted: false,
    };
    for step in std::mem::take(&mut scenario.steps) {
        weaver.steps.push(step);
        weaver.continue_plan();
        let chosen = enabled.choose_weighted(weaver.generator.rng(), |action| action.2);
        chosen.unwrap().0(&mut weaver);
    }
    scenario.steps = weaver.steps.into_iter().chain(weaver.planned).collect();
    scenario.name = format!("store-{seed}");
    scenario.setup.store = Some(weaver.setup);
    scenario.setup.observe = false;
    // A 5.x broker would judge absolute times by its own clock.
    scenario.setup.release = Release::V4;
    if scenario.setup.broker_acl && (weaver.has_compacted || weaver.setup.has_tiny_memory) {
        // These send batches, which need an account.
        scenario.setup.acl = AclMode::File;
        scenario.setup.account = true;
    }
    scenario
}

impl Weaver {
    fn chance(&mut self, probability: f64) -> bool {
        self.generator.rng().random_bool(probability)
    }

    fn continue_plan(&mut self) {
        let count = self.generator.pick(&[1, 2, 4]).min(self.planned.len());
        self.steps.extend(self.planned.drain(..count));
    }

    fn use_timeouts(&mut self) {
        for step in self.generator.next_steps() {
            if matches!(step, Timeout::Retry(_)) && self.chance(0.15) {
                let send = self.steps.pop().unwrap();
                let micros = self.generator.rng().random_range(0..8000);
                self.steps.push(Step::KillDuring(micros, send.into()));
            }
            self.steps.push(Step::Timeout(step));
        }
    }

    fn export_or_import(&mut self) {
        let choice = self.generator.rng().random_range(0..100);
        let step = if self.chance(0.4) { Step::Export } else { Step::Import(choice) };
        self.steps.push(step);
    }

    fn step_clock(&mut self) {
        let size_ms = self.generator.pick(&[2 * MINUTE, 7 * MINUTE, 12 * MINUTE, 3 * HOUR]);
        let by_ms = if self.chance(0.5) { size_ms } else { -size_ms };
        let step = if self.chance(0.5) { Step::ShiftClock } else { Step::RestartWithClock };
        self.steps.push(step(by_ms));
    }

    /// One message is near, and after the restart another of the same slot is far.
    fn set_back_across_a_boundary(&mut self) {
        let near = self.generator.label();
        let far = self.generator.label();
        let by_ms = self.generator.pick(&[2 * MINUTE, 2 * HOUR]);
        self.planned.extend([
            Step::CrossBoundary,
            Step::Timeout(Timeout::Send(near, Property::DelayMs, 8 * MINUTE)),
            Step::RestartWithClock(-by_ms),
            Step::Timeout(Timeout::Send(far, Property::DelayMs, 8 * MINUTE + by_ms)),
            Step::Checkpoint,
            Step::Timeout(Timeout::Cancel(near, By::Id(Attempt::First))),
        ]);
    }

    fn fill_disk(&mut self) {
        let label = self.generator.label();
        let delay_ms = self.generator.pick(&[4 * MINUTE, HOUR]);
        self.planned.extend([
            Step::Timeout(Timeout::Send(label, Property::DelayMs, delay_ms)),
            Step::Timeout(Timeout::Export),
            Step::FillDisk,
            Step::Timeout(Timeout::Cancel(label, By::UniqueKey)),
            Step::FreeDisk,
        ]);
        self.planned.extend(advance_log(self.generator.label()));
        self.planned.push_back(Step::Timeout(Timeout::ImportLatest));
    }

    fn damage_completions(&mut self) {
        let label = self.generator.label();
        let kind = self.generator.pick(&[Completions::Ends, Completions::Done]);
        let damage = self.generator.pick(&[Damage::Delete, Damage::FlipBit]);
        let delay_ms = if kind == Completions::Ends { HOUR } else { 16 * MINUTE };
        let send = Timeout::Send(label, Property::DelayMs, delay_ms);
        self.planned.extend([Step::Timeout(send), Step::Checkpoint]);
        if kind == Completions::Done {
            // The near boundary reaches the slot, which seals its file.
            self.planned.extend([Step::ShiftClock(12 * MINUTE), Step::Checkpoint]);
        }
        let by_id = Attempt::First;
        let change = match self.chance(0.7) {
            true => Timeout::Cancel(label, By::Id(by_id)),
            false => Timeout::Reschedule(label, by_id, 30 * HOUR),
        };
        self.planned.push_back(Step::Timeout(change));
        self.planned.extend(advance_log(self.generator.label()));
        self.planned.push_back(Step::Damage(kind, damage));
    }

    fn compact(&mut self) {
        if !std::mem::replace(&mut self.has_compacted, true) {
            let cancelled = self.generator.label();
            self.planned.extend(compaction(cancelled, self.generator.label()));
        }
    }

    fn build_backlog(&mut self) {
        if std::mem::replace(&mut self.setup.has_tiny_memory, true) {
            return;
        }
        let attempted = self.generator.label();
        let waiting = self.generator.label();
        self.planned.extend(backlog(attempted, waiting));
    }
}

/// A frozen broker gets the first messages without confirming them. Then more fall due than fit
/// into memory, and nearly all are cancelled.
pub(crate) fn backlog(attempted: Label, waiting: Label) -> Vec<Step> {
    let send =
        |label, count, delay_ms| Timeout::SendMany { label, count, body_bytes: 200, delay_ms };
    vec![
        Step::Inject(request::ALL_SENDS, Fault::DropResponse),
        Step::Timeout(send(attempted, 600, 300)),
        Step::Idle(600),
        Step::Inject(request::ALL_SENDS, Fault::Disconnect),
        Step::CloseStalledConnections,
        // This puts the next messages first in the queue, so that the attempted ones are spilled.
        Step::ShiftClock(-10_000),
        Step::Timeout(send(waiting, 1_300, 1)),
        Step::AwaitSpill,
        Step::Timeout(Timeout::CancelMany(attempted)),
        Step::Timeout(Timeout::CancelMany(waiting)),
        Step::Heal,
    ]
}

/// Cancels most messages of a slot file, and imports them again once it is compacted.
pub(crate) fn compaction(cancelled: Label, filler: Label) -> Vec<Step> {
    let send =
        Timeout::SendMany { label: cancelled, count: 60, body_bytes: 2_000, delay_ms: 72 * HOUR };
    let mut steps = vec![
        Step::Timeout(send),
        Step::Timeout(Timeout::Export),
        Step::Checkpoint,
        Step::Timeout(Timeout::CancelMany(cancelled)),
    ];
    steps.extend(advance_log(filler));
    steps.extend([Step::AwaitCompaction, Step::Timeout(Timeout::ImportLatest)]);
    steps
}

/// Has the timerlog segments so far deleted, unless a near message keeps them. After that, the
/// proxy knows of earlier completions only from its other files.
pub(crate) fn advance_log(label: Label) -> [Step; 4] {
    // Each takes a segment. The proxy keeps the last four as spares.
    let fill =
        Timeout::SendMany { label, count: 7, body_bytes: 135_000, delay_ms: FILLER_DELAY_MS };
    [Step::Timeout(fill), Step::Checkpoint, Step::Checkpoint, Step::Checkpoint]
}
