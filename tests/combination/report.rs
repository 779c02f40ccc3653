//! Results of scenarios, and running many of them at once.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Mutex;

use crate::scenario::Scenario;

const PRINTED_VIOLATIONS: usize = 10;

/// A scenario of any kind, as a failure report describes it.
pub(crate) trait Case {
    /// How many run at a time.
    const JOBS: usize = 6;

    fn name(&self) -> &str;

    fn setup(&self) -> impl Debug;
}

impl Case for Scenario {
    fn name(&self) -> &str {
        &self.name
    }

    fn setup(&self) -> impl Debug {
        self.setup
    }
}

/// The ways in which the proxy can break its guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Violation {
    Lost,
    Early,
    /// Delivered by a proxy that knew the topic to be paused.
    PauseIgnored,
    Altered,
    OutOfOrder,
    WrongDueTime,
    Duplicate,
    /// A message was delivered although it was reported as cancelled.
    FalseCancel,
    /// A rejected, unauthorized or uncommitted message was delivered or left a trace.
    ForbiddenEffect,
    /// The proxy held a message in observe mode or on a skipped topic.
    NotRelayed,
    /// An unauthorized request succeeded.
    Unauthorized,
    /// A valid request failed, or an invalid one got the wrong response.
    WrongResponse,
    /// Work was still unfinished long after the last fault.
    Stuck,
    Panic,
}

#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) violations: Vec<(Violation, String)>,
    /// How often each kind of event occurred, to show that the checks had something to check.
    pub(crate) coverage: BTreeMap<String, usize>,
    /// Steps, responses and broker requests, with their times.
    pub(crate) trace: Vec<(i64, String)>,
    pub(crate) proxy_log: String,
}

impl Report {
    pub(crate) fn add(&mut self, violation: Violation, details: impl Into<String>) {
        self.violations.push((violation, details.into()));
    }

    pub(crate) fn count(&mut self, event: impl Into<String>) {
        *self.coverage.entry(event.into()).or_default() += 1;
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.violations.extend(other.violations);
        self.trace.extend(other.trace);
        for (event, count) in other.coverage {
            *self.coverage.entry(event).or_default() += count;
        }
    }

    /// Prints the violations and saves the trace.
    pub(crate) fn publish(&mut self, name: &str, setup: impl Debug) {
        let mut text = format!("FAILED {name}: {setup:?}\n");
        let lines: Vec<_> =
            self.violations.iter().map(|(kind, why)| format!("  {kind:?}: {why}\n")).collect();
        let first_lines = lines[..lines.len().min(PRINTED_VIOLATIONS)].concat();
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("combination-{name}.log"));
        eprintln!("{text}{first_lines}  all {}, trace and log: {}", lines.len(), path.display());
        text.extend(lines);
        self.trace.sort_by_key(|(time, _)| *time);
        text.extend(self.trace.iter().map(|(time, line)| format!("{time} {line}\n")));
        std::fs::write(path, text + &self.proxy_log).unwrap();
    }
}

/// Runs all scenarios, several at a time since they mostly wait. Panics if any had a violation, or
/// if one of the `required` events occurred in none of them.
pub(crate) fn run_all<S: Case>(
    scenarios: impl Iterator<Item = S> + Send,
    required: &[&str],
    run: impl Fn(&S) -> Report + Sync,
) {
    let scenarios = Mutex::new(scenarios);
    let next = || scenarios.lock().unwrap().next();
    let totals = Mutex::new((Vec::new(), BTreeMap::<String, usize>::new()));
    let work = || {
        while let Some(scenario) = next() {
            let result = catch_unwind(AssertUnwindSafe(|| run(&scenario)));
            let (failed, coverage) = &mut *totals.lock().unwrap();
            let Ok(mut report) = result else {
                failed.push(format!("{} (panicked)", scenario.name()));
                continue;
            };
            if !report.violations.is_empty() {
                report.publish(scenario.name(), scenario.setup());
                failed.push(scenario.name().into());
            }
            report.count("scenarios");
            for (event, count) in report.coverage {
                *coverage.entry(event).or_default() += count;
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..crate::variable("JOBS").unwrap_or(S::JOBS) {
            scope.spawn(work);
        }
    });
    let (failed, coverage) = totals.into_inner().unwrap();
    eprintln!("coverage: {coverage:#?}");
    assert!(failed.is_empty(), "{} scenarios failed: {failed:?}", failed.len());
    for &event in required.iter().chain(&["scenarios"]) {
        assert!(coverage.contains_key(event), "no scenario covered {event:?}");
    }
}
