//! The conformance suite: the same cases on every stock broker release in every mode (`matrix`),
//! and routine changes of a cluster (`changes`). Black box: the real binary runs between stock Java
//! clients and a stock broker, and the `ledger` compares every acknowledgement with what a stock
//! consumer reads over a direct connection.
//!
//! Run it with `./tests/run.sh conformance`. `./tests/run.sh extended` runs only 4.8.0 with
//! DLedger, and `permissions`.
//!
//! Variables, each prefixed with `ROCKETMQ_TIMER_PROXY_TEST_`:
//!
//! | name | effect |
//! |---|---|
//! | `BINARY` | tests this binary instead of the current build |
//! | `COMBINATIONS` | what to run, as in `4.8.0:dledger 4.9.7:acl` |
//! | `JOBS` | combinations that run at the same time (default 3) |
//! | `RESULTS` | the directory that keeps the latest result of each combination |
//! | `TIMEOUT` | seconds without progress until a message counts as lost (default 60) |

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "real processes run on the real clock")]

mod acl;
mod cases;
mod changes;
mod combination;
mod fixture;
mod ledger;
mod matrix;
mod page;
mod permissions;
mod proxy;
mod results;
mod stock;

use std::time::Duration;

use test_support::{child_guard, cluster, command, driver, http, ports, process, variable, wire};

const BINARY: &str = env!("CARGO_BIN_EXE_rocketmq-timer-proxy");

/// How long to wait for something that must happen. It is not a limit on lateness.
fn timeout() -> Duration {
    Duration::from_secs(variable("TIMEOUT").unwrap_or(60))
}
