//! Runs many scenarios at once, and sums up their reports.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

pub(crate) use test_support::report::{Report, Violation};

use crate::scenario::Scenario;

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
