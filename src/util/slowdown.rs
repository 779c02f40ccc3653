//! Scales timeouts, so that tests give the same results on a slow or busy machine.
//!
//! Most waits of a request are short, because a client gives up after 3 s. In an unoptimized
//! build, `ROCKETMQ_TIMER_PROXY_TEST_SLOWDOWN` multiplies each [`RequestTimeout`] by the same
//! factor, and background threads keep their normal priority. A release build ignores the variable.
//! Leases, connections to brokers and the waits of a shutdown are not multiplied.
//!
//! `task/start_delay.rs` has the other variable of the tests.

use std::sync::LazyLock;
use std::time::Duration;

const VARIABLE: &str = "ROCKETMQ_TIMER_PROXY_TEST_SLOWDOWN";

static FACTOR: LazyLock<u32> = LazyLock::new(|| {
    if !cfg!(unoptimized) {
        return 1;
    }
    let value = std::env::var(VARIABLE).ok();
    value.and_then(|text| text.parse().ok()).unwrap_or(1).max(1)
});

/// By how much to multiply the timeouts of requests. It is 1 outside tests.
pub(crate) fn factor() -> u32 {
    // Simulated time does not depend on the machine.
    #[cfg(test)]
    if crate::clock::is_simulated() {
        return 1;
    }
    *FACTOR
}

/// Whether a test has set a slowdown.
pub(super) fn is_set() -> bool {
    factor() > 1
}

/// How long a request waits for a step, such as the disk, a peer or a probe of the broker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestTimeout(Duration);

impl RequestTimeout {
    pub(crate) const fn from_millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }

    pub(crate) const fn from_secs(secs: u64) -> Self {
        Self(Duration::from_secs(secs))
    }

    pub(crate) fn get(self) -> Duration {
        self.0.saturating_mul(factor())
    }
}
