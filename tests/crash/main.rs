//! Kills, stops and restarts the proxy binary under load. A ledger checks the delivery guarantees,
//! and canary tests check that the ledger detects violations.
//!
//! `ROCKETMQ_TIMER_PROXY_TEST_KILLS` sets the number of random kills (200 in a soak run).
//! `ROCKETMQ_TIMER_PROXY_TEST_SEED` reproduces the messages and sleep times of an earlier run.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests and their helpers fail by panicking"
)]

mod bad_host;
mod canary;
mod graceful_shutdown;
mod harness;
mod ledger;
mod load;
mod message_generator;
mod random_kills;
mod restart;
mod startup_checks;
mod store_failure;
mod upstream;

use test_support as support;

const BINARY: &str = env!("CARGO_BIN_EXE_rocketmq-timer-proxy");
