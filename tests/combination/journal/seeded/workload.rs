//! Runs the timeout workload around the outages.

use rand::RngExt;

use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::clock::Timeline;
use crate::journal::{A, B, Group, Side};
use crate::model::Model;
use crate::report::Report;
use crate::runner::TIMEOUT;
use crate::timeouts::generator::Generator;
use crate::timeouts::step::Step;
use crate::timeouts::{TOPIC, Target, Timeouts};

const ACTIONS_PER_TURN: usize = 5;

pub(super) struct Workload {
    generator: Generator,
    timeouts: Timeouts,
    clock: Timeline,
}

impl Workload {
    pub(super) fn new(seed: u64, broker: &Model) -> Self {
        broker.create_topic(TOPIC);
        let generator = Generator::new(seed);
        Self { generator, timeouts: Timeouts::default(), clock: Timeline::default() }
    }

    /// Runs a few steps, each at any proxy that is running.
    pub(super) fn take_turn(&mut self, group: &Group) {
        let is_running = |side: &Side| group.members[*side].process.is_some();
        let running: Vec<_> = [A, B].into_iter().filter(is_running).collect();
        if running.is_empty() {
            return;
        }
        for _ in 0..ACTIONS_PER_TURN {
            for step in self.generator.next_steps() {
                let side = running[self.generator.rng().random_range(0..2) % running.len()];
                // An import knows nothing of other proxies, so it is safe only for a proxy's own
                // messages, and only while it owns them.
                let is_backup = matches!(step, Step::Export | Step::Import(_));
                if !is_backup || owns_only_its_journal(group, side) {
                    self.timeouts.step(&target(group, side, &self.clock), step);
                }
            }
        }
    }

    pub(super) fn audit(mut self, group: &Group, broker: &Model) -> Report {
        let mut drain = |side| self.timeouts.drain(&target(group, side, &self.clock));
        let is_drained = || ([A, B].map(&mut drain) == [true; 2]).then_some(());
        poll_until(TIMEOUT, || "all timeouts".into(), is_drained);
        self.timeouts.audit(&broker.read_topic(TOPIC), &self.clock, true)
    }
}

fn target<'a>(group: &Group, side: Side, clock: &'a Timeline) -> Target<'a> {
    Target::new(side, group.members[side].endpoint.clone(), clock)
}

fn owns_only_its_journal(group: &Group, side: Side) -> bool {
    let other = A + B - side;
    group.journal(side, side)["role"] == "owner" && group.journal(side, other)["role"] == "standby"
}
