//! Generates steps of the timeout workload. It has its own random numbers, so adding these steps to
//! a scenario leaves the others as they are.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::step::{Attempt, By, Label, Step};
use crate::clock::MINUTE;
use crate::scenario::{HOUR, Property};

/// Due during the test, on either side of the near boundary, and in slots of ten minutes and of an
/// hour. There are few, so that messages share slots.
const DELAYS_MS: [i64; 9] =
    [400, 1_500, 6 * MINUTE, 8 * MINUTE, 12 * MINUTE, 18 * MINUTE, HOUR, 2 * HOUR, 30 * HOUR];

pub(crate) struct Generator {
    rng: StdRng,
    next_label: Label,
    /// The single messages so far.
    sent: Vec<Label>,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(!seed), next_label: 0, sent: Vec::new() }
    }

    pub(crate) fn rng(&mut self) -> &mut StdRng {
        &mut self.rng
    }

    pub(crate) fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        *options.choose(&mut self.rng).unwrap()
    }

    pub(crate) fn label(&mut self) -> Label {
        self.next_label += 1;
        self.next_label
    }

    /// Steps that belong together. Only a restart may come between them.
    pub(crate) fn next_steps(&mut self) -> Vec<Step> {
        let recent = &self.sent[self.sent.len().saturating_sub(6)..];
        let target = recent.choose(&mut self.rng).copied();
        let attempt = self.pick(&[Attempt::First, Attempt::Last]);
        match (self.rng.random_range(0..20), target) {
            (0..5, Some(label)) => {
                let by_id = By::Id(attempt);
                let by = self.pick(&[by_id, by_id, By::RecallHandle(attempt), By::UniqueKey]);
                vec![Step::Cancel(label, by)]
            }
            (5..7, Some(label)) => vec![Step::Reschedule(label, attempt, self.pick(&DELAYS_MS))],
            (7..9, Some(_)) => vec![Step::Export],
            (9..12, Some(_)) => vec![Step::Import(self.rng.random_range(0..100))],
            _ => self.send(),
        }
    }

    fn send(&mut self) -> Vec<Step> {
        let label = self.label();
        let delays: Vec<_> = DELAYS_MS.sample(&mut self.rng, 2).copied().collect();
        // A copy whose absolute time has passed is relayed, and no cancel can know about it.
        let may_be_absolute = delays.iter().all(|&delay_ms| delay_ms > MINUTE);
        let property = match may_be_absolute && self.rng.random() {
            true => Property::StartDeliverTime,
            false => Property::DelayMs,
        };
        self.sent.push(label);
        let mut steps = vec![Step::Send(label, property, delays[0])];
        if self.rng.random_bool(0.4) {
            steps.push(Step::Retry(label));
        }
        if self.rng.random_bool(0.25) {
            let second = self.label();
            self.sent.push(second);
            steps.push(Step::SendAgain { label: second, original: label, delay_ms: delays[1] });
        }
        steps
    }
}
