//! Delays the start of long-lived tasks and threads, so that a test which does not wait for them
//! fails at once, and not once a month on a busy machine.
//!
//! `tests/run.sh stress` sets the seed. An optimized build ignores it, as it ignores the slowdown
//! in `util/slowdown.rs`. Tasks of single requests are not delayed: their delays would add up to a
//! timeout.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

const VARIABLE: &str = "ROCKETMQ_TIMER_PROXY_TEST_DELAY_SEED";
const MAX_DELAY_MS: u64 = 200;

static SEED: LazyLock<Option<u64>> = LazyLock::new(|| {
    if !cfg!(unoptimized) {
        return None;
    }
    std::env::var(VARIABLE).ok()?.parse().ok()
});
static STARTS: AtomicU64 = AtomicU64::new(0);

/// How long the next task or thread waits before it starts. It is zero outside tests.
pub(crate) fn next_start_delay() -> Duration {
    match *SEED {
        Some(seed) if !is_simulated() => delay_of(seed, STARTS.fetch_add(1, Ordering::Relaxed)),
        _ => Duration::ZERO,
    }
}

/// Half of the starts are not delayed, so that they overtake the others.
fn delay_of(seed: u64, start: u64) -> Duration {
    let random = xxh3_64_with_seed(&start.to_le_bytes(), seed);
    Duration::from_millis((random % (2 * MAX_DELAY_MS)).saturating_sub(MAX_DELAY_MS))
}

#[cfg(not(test))]
fn is_simulated() -> bool {
    false
}

// A simulation must depend only on its own seed.
#[cfg(test)]
use crate::clock::is_simulated;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_delays_about_half_of_the_starts() {
        let delays = |seed| Vec::from_iter((0..1_000).map(|start| delay_of(seed, start)));
        let delayed = delays(1).iter().filter(|it| !it.is_zero()).count();
        assert!((450..550).contains(&delayed), "{delayed}");
        assert!(delays(1).iter().all(|it| *it < Duration::from_millis(MAX_DELAY_MS)));
        assert_ne!(delays(1), delays(2));
    }
}
