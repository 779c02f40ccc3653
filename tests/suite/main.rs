//! The integration tests, as one binary.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests and their helpers fail by panicking"
)]

mod bench;
mod cli;
mod compat;
mod damage;
mod decide;
mod dispatch;
mod e2e;
mod fixtures;
mod inspect;
mod lint;
mod model_cluster;
mod namesrv;
mod producer;
mod session;
mod state_faults;
mod support_checks;
mod transfer;
mod upstream;

use test_support as support;

const BINARY: &str = env!("CARGO_BIN_EXE_rocketmq-timer-proxy");
