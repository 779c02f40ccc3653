//! Adds registrations and cancels of series to a generated scenario.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::scenario::{AclMode, Scenario, Step};

const NAMES: [&str; 6] = ["backup", "billing", "cleanup", "digest", "report", "sync"];

pub(crate) fn generate(seed: u64) -> Scenario {
    let mut rng = StdRng::seed_from_u64(seed);
    let is_suitable = |Scenario { setup, steps, .. }: &Scenario| {
        let holds_unsigned =
            matches!(setup.acl, AclMode::None) && !setup.broker_acl && !setup.observe;
        holds_unsigned && steps.iter().any(|it| matches!(it, Step::Kill | Step::KillDuring(..)))
    };
    let mut scenario =
        std::iter::repeat_with(|| super::generate(rng.random())).find(is_suitable).unwrap();
    scenario.name = format!("series-{seed}");
    for step in std::mem::take(&mut scenario.steps) {
        scenario.steps.push(step);
        if rng.random_ratio(1, 4) {
            let name = NAMES[rng.random_range(0..NAMES.len())];
            scenario.then(Step::Series { name, is_cancel: rng.random_ratio(1, 3) });
            scenario.then(Step::Idle(rng.random_range(0..300)));
        }
    }
    scenario
}
