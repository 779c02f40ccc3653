//! The integration tests, as one binary.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic is how a test fails, in its helpers too"
)]

#[path = "../support/mod.rs"]
mod support;

mod bench;
mod cli;
mod compat;
mod contract;
mod decide;
mod dispatch;
mod documents;
mod fixtures;
mod namesrv;
mod offline;
mod peer;
mod rooms;
mod session;
mod tidy;
mod upstream;
mod whole;
