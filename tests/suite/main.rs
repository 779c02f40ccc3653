//! The integration tests, as one binary.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests and their helpers fail by panicking"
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
