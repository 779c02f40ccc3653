//! Generated scenarios against the model broker.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::generator::generate;
use crate::report::{Case, Report, run_all};
use crate::runner::run_on_model;
use crate::seed::{seed, seed_override};
use crate::variable;

const FIXED_SEEDS: Range<u64> = 0..50;
/// Seeds that reach rare combinations: forged markers with an account, a commit after the account
/// is rejected, an unknown ACL state, a failed index and a reused offset. Choose them anew when the
/// generator changes.
const RARE_SEEDS: [u64; 10] = [51, 52, 64, 65, 88, 109, 240, 269, 303, 326];

/// A run of the fixed seeds that lacks one of these has passed for the wrong reason.
const REQUIRED_COVERAGE: &[&str] = &[
    "cancelled: by a client",
    "cancelled: by an operator",
    "cancelled: in a batch",
    "delivered: delayed Batch",
    "delivered: delayed Half",
    "delivered: delayed Single",
    "delivered: plain",
    "delivered: relayed",
    "due times reported",
    "faults: broker replaced",
    "faults: index broken",
    "faults: kill -9",
    "faults: request 26",
    "faults: request 28",
    "faults: request 33",
    "faults: request 37",
    "faults: request 310",
    "faults: request 320",
    "faults: secret changed",
    "ordered pairs",
    "rescheduled",
    "transactions: Commit CheckBack",
    "withheld: not committed",
    "withheld: rejected",
    "withheld: unauthorized",
];

#[test]
fn generated_scenarios_keep_the_guarantees() {
    run_seeds(FIXED_SEEDS.chain(RARE_SEEDS), REQUIRED_COVERAGE, generate, run_on_model);
}

/// Runs the `fixed` seeds, unless the variables `SEED` and `SECONDS` select others.
pub(crate) fn run_seeds<S: Case + Send>(
    fixed: impl Iterator<Item = u64> + Send,
    required: &[&str],
    generate: fn(u64) -> S,
    run: fn(&S) -> Report,
) {
    match (seed_override(), variable("SECONDS")) {
        (None, None) => run_all(fixed.map(generate), required, run),
        (Some(seed), None) => run_all(std::iter::once(generate(seed)), &[], run),
        (_, Some(seconds)) => {
            let deadline = Instant::now() + Duration::from_secs(seconds);
            let seeds = (seed()..).take_while(|_| Instant::now() < deadline);
            run_all(seeds.map(generate), &[], run);
        }
    }
}
