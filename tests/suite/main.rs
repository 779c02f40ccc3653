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
mod decide;
mod dispatch;
mod e2e;
mod fixtures;
mod inspect;
mod lint;
mod namesrv;
mod session;
mod test_support;
mod upstream;
