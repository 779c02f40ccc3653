//! The seed of every random test. It is fixed, so that a run can be repeated;
//! `ROCKETMQ_TIMER_PROXY_TEST_SEED` overrides it, and `tests/run.sh soak` sets fresh ones.

use proptest::test_runner::{Config, RngSeed};

const VARIABLE: &str = "ROCKETMQ_TIMER_PROXY_TEST_SEED";
const DEFAULT_SEED: u64 = 1;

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
