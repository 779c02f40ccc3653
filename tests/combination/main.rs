//! Checks the proxy's guarantees when features and faults combine. Black box: the real binary
//! runs between a raw client and either a model broker or a stock one.
//!
//! ```text
//! random ───┐                        ┌─ client ─► proxy ─► model or stock broker
//! directed ─┼─► scenario ─► runner ──┼─ contract: is this response allowed?
//! stock ────┘                        └─ ledger:   did every response turn out to be true?
//! ```
//!
//! To cover a new feature, add a `scenario::Step` or a field of `Setup` or `Send`, execute it in
//! `runner`, record what its response promises in the `ledger`, and give it a weight in
//! `generator`. Documented limits belong in `contract`. Features that involve a second proxy belong
//! in `pair`, which has its own steps. `journal` runs proxies that lose their machines,
//! `console` drives a browser, and `alerts` a Prometheus.
//!
//! `generator::store` adds clock steps, tiny budgets, compaction, imports and corrupt files to a
//! scenario. `timeouts` is a workload with producer retries and mass cancels, which runs there, in
//! `pair` and in `journal`.
//!
//! Variables, each prefixed with `ROCKETMQ_TIMER_PROXY_TEST_`:
//!
//! | name | effect |
//! |---|---|
//! | `BINARY` | tests this binary instead of the current build |
//! | `SEED` | runs this seed alone; with `SECONDS`, the first seed |
//! | `SECONDS` | runs consecutive seeds for this long instead of the fixed ones |
//! | `JOBS` | scenarios that run at the same time (default 6) |
//! | `TIMEOUT` | seconds until a missing message counts as lost (default 75) |
//! | `PAIRWISE` | `full` runs all pairs under every proxy configuration against stock brokers |
//!
//! A seed fixes the configuration and the steps, but not the timing, so a race may need several
//! runs to recur. `tests/run.sh` provides the jars for the `stock` tests, the last release for the
//! upgrades, and the browser for `console`.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "real processes run on the real clock")]

mod alerts;
mod backend;
mod client;
mod console;
mod contract;
mod directed;
mod dns;
mod endpoint;
mod generator;
mod journal;
mod ledger;
mod pair;
mod producer;
mod proxy;
mod random;
mod report;
mod runner;
mod scenario;
mod stock;
mod timeouts;

use test_support::{
    accounts, browser, child_guard, clock, cluster, command, fault, http, model, ports, process,
    releases, seed, tls as certificates, variable, wire,
};

const BINARY: &str = env!("CARGO_BIN_EXE_rocketmq-timer-proxy");
