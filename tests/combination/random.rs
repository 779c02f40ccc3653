//! Generated scenarios against the model broker.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::generator::{generate, series, store};
use crate::report::{Case, Report, run_all};
use crate::runner::run_on_model;
use crate::seed::{seed, seed_override};
use crate::variable;

/// A timed run of this length must reach the required coverage too.
const FULL_COVERAGE_SECONDS: u64 = 600;

const FIXED_SEEDS: Range<u64> = 0..50;
/// Seeds that reach rare combinations: forged markers with an account, a commit after the account
/// is rejected, an unknown ACL state, a failed index, a reused offset and a due commit at a proxy
/// without the broker's configuration. Choose them anew when the generator changes.
const RARE_SEEDS: [u64; 11] = [51, 52, 64, 65, 88, 109, 240, 269, 303, 326, 358];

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

/// Together they reach each of the events below. Choose them anew when a generator changes.
const STORE_SEEDS: [u64; 6] = [2, 10, 17, 34, 35, 36];
const REQUIRED_STORE_COVERAGE: &[&str] = &[
    "clock: hours back across a restart",
    "clock: hours back while running",
    "clock: hours forward across a restart",
    "clock: hours forward while running",
    "clock: minutes back across a restart",
    "clock: minutes back while running",
    "clock: minutes forward across a restart",
    "clock: minutes forward while running",
    "store: backlog spilled",
    "store: below --min-free",
    "store: damaged Done",
    "store: damaged Ends",
    "store: slot file compacted",
    "timeouts: bulk cancel: never",
    "timeouts: cancel of a retried send: never",
    "timeouts: delivered",
    "timeouts: import: known",
    "timeouts: reschedule of a retried send: moved",
    "timeouts: sent again with another delay",
    "timeouts: withheld",
];

#[test]
fn generated_scenarios_keep_the_guarantees() {
    run_seeds(FIXED_SEEDS.chain(RARE_SEEDS), REQUIRED_COVERAGE, generate, run_on_model);
}

#[test]
fn store_faults_keep_the_guarantees() {
    run_seeds(STORE_SEEDS.into_iter(), REQUIRED_STORE_COVERAGE, store::generate, run_on_model);
}

#[test]
fn series_keep_the_guarantees() {
    let required = ["series: cancelled", "series: delivered", "series: running"];
    run_seeds(0..4, &required, series::generate, run_on_model);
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
            let required = if seconds >= FULL_COVERAGE_SECONDS { required } else { &[] };
            run_all(seeds.map(generate), required, run);
        }
    }
}
