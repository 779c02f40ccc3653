//! The released way to run the benchmark, which covers only the scenarios of [`super::Part`].

use std::process::ExitCode;

use super::{Options, Scenario, run_all};

/// Runs the benchmark and prints the results. The exit code is 1 if the proxy delivered a message
/// early or lost one.
pub fn run(options: Options) -> anyhow::Result<ExitCode> {
    let scenarios = options.parts.iter().copied().map(Scenario::Part).collect();
    run_all(options, scenarios)
}
