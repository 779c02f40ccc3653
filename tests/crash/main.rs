//! The binary as a process that dies, is stopped, and starts where it should not: under load, with
//! a ledger of what was promised, and canaries that show that the ledger sees a broken promise.
//!
//! `ROCKETMQ_TIMER_PROXY_TEST_KILLS` makes the storm longer (a soak takes 200), and
//! `ROCKETMQ_TIMER_PROXY_TEST_SEED` repeats the messages and the pauses of a run.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails, in its helpers too"
)]

#[path = "../support/mod.rs"]
mod support;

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
