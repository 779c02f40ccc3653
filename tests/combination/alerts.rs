//! Causes the fault of each alert in real proxies, which a real Prometheus scrapes with the shipped
//! configuration. One fault must fire one alert, once, and `status` must name the same cause.
//!
//! `tests/run.sh alerts` runs the faults. The default run only checks the shipped files.

mod brokers;
mod dashboard;
mod deployment;
mod disks;
mod expectations;
mod journals;
mod messages;
mod prometheus;
mod proxies;
mod rules;
mod stock;

use std::path::Path;

/// Indexes of proxies.
const A: usize = 0;
const B: usize = 1;
const TOPICS: [&str; 3] = ["Orders", "Bills", "Reminders"];

fn read_source(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}
