//! The leases of the tests, and a limit on the tests whose leases can run out.

use std::cell::Cell;
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// It does not run out on a busy machine. A graceful stop still hands over at once.
pub(super) const LONG_LEASE: Duration = Duration::from_secs(60);
/// The product's default. It outlasts a send's wait for the journal.
pub(super) const DEFAULT_LEASE: Duration = Duration::from_secs(5);
/// For a test that waits for a takeover, or for something that only a heartbeat detects.
pub(super) const SHORT_LEASE: Duration = Duration::from_secs(2);

/// More would compete for the CPUs, and so let each other's leases run out.
const MAX_TIMED_TESTS: usize = 4;

static TIMED_TESTS: Mutex<usize> = Mutex::new(0);
static TIMED_TEST_ENDED: Condvar = Condvar::new();

thread_local! {
    static HAS_PERMIT: Cell<bool> = const { Cell::new(false) };
}

/// Lets a test run proxies whose lease can run out.
pub(super) struct TimedTestPermit(());

impl TimedTestPermit {
    /// `None` if the lease needs none, or if this test already has one.
    pub(super) fn acquire(lease: Duration) -> Option<Self> {
        if lease >= LONG_LEASE || HAS_PERMIT.replace(true) {
            return None;
        }
        let is_full = |running: &mut usize| *running >= MAX_TIMED_TESTS;
        *TIMED_TEST_ENDED.wait_while(TIMED_TESTS.lock().unwrap(), is_full).unwrap() += 1;
        Some(Self(()))
    }
}

impl Drop for TimedTestPermit {
    fn drop(&mut self) {
        HAS_PERMIT.set(false);
        *TIMED_TESTS.lock().unwrap() -= 1;
        TIMED_TEST_ENDED.notify_one();
    }
}
