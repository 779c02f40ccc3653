//! The seed of every random test. It is fixed, so that a run can be repeated;
//! `ROCKETMQ_TIMER_PROXY_TEST_SEED` overrides it, and `tests/run.sh soak` sets fresh ones.

use std::cell::Cell;
use std::hash::{DefaultHasher, Hash, Hasher};

use proptest::test_runner::{Config, RngSeed};

const VARIABLE: &str = "ROCKETMQ_TIMER_PROXY_TEST_SEED";
const DEFAULT_SEED: u64 = 1;
/// `tests/run.sh stress` sets it; see `src/task/start_delay.rs`.
const DELAY_VARIABLE: &str = "ROCKETMQ_TIMER_PROXY_TEST_DELAY_SEED";

thread_local! {
    static STARTED_PROCESSES: Cell<u64> = const { Cell::new(0) };
}

/// Returns the seed and prints it, so that the output of a failed test shows it.
pub fn seed() -> u64 {
    let seed = seed_override().unwrap_or(DEFAULT_SEED);
    println!("{VARIABLE}={seed}");
    seed
}

/// The value of the variable, for tests that run a list of seeds by default.
pub fn seed_override() -> Option<u64> {
    let text = std::env::var(VARIABLE).ok()?;
    Some(text.parse().unwrap_or_else(|err| panic!("{VARIABLE}={text}: {err}")))
}

/// The configuration of a `proptest!` block with this number of cases.
pub fn seeded_cases(cases: u32) -> Config {
    Config { rng_seed: RngSeed::Fixed(seed()), ..Config::with_cases(cases) }
}

/// The variable that delays the tasks of the next proxy process, if the run has delays. Each test
/// and process gets other delays, and the same ones when the run is repeated with its seed.
pub fn next_delay_seed() -> Option<(&'static str, String)> {
    let of_run = std::env::var(DELAY_VARIABLE).ok()?;
    let process = STARTED_PROCESSES.get();
    STARTED_PROCESSES.set(process + 1);
    let mut hasher = DefaultHasher::new();
    (of_run, std::thread::current().name(), process).hash(&mut hasher);
    Some((DELAY_VARIABLE, hasher.finish().to_string()))
}
