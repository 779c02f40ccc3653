//! Runs the cases on the selected combinations, several at a time.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use crate::cases::{self, Case, Context};
use crate::cluster::BROKER_NAME;
use crate::combination::Combination;
use crate::fixture::{Fixture, Java};
use crate::ledger::Ledger;
use crate::results::{Outcome, Report, keep_logs};
use crate::stock::Plan;
use crate::{proxy, variable};

/// This broker loses messages if a batch is stored beside another write to its queue.
const DEFAULT_COMBINATION: &str = "4.8.0:dledger";

#[test]
fn every_acknowledged_message_is_read_and_none_early() {
    let names: String = variable("COMBINATIONS").unwrap_or_else(|| DEFAULT_COMBINATION.into());
    let selected: Vec<_> = names.split_whitespace().map(Combination::named).collect();
    assert!(!selected.is_empty(), "no combination is selected");
    let java = Java::start();
    let waiting = Mutex::new(selected.iter().copied());
    let finished = Mutex::new(Vec::new());
    let next = || waiting.lock().unwrap().next();
    let work = || {
        while let Some(combination) = next() {
            let report = run(&java, combination, "");
            report.save(combination);
            let mut finished = finished.lock().unwrap();
            finished.push((combination, report.has_failed()));
            println!("[{}/{}] {combination}: {}", finished.len(), selected.len(), summary(&report));
        }
    };
    thread::scope(|scope| {
        for _ in 0..variable("JOBS").unwrap_or(3_usize).max(1) {
            scope.spawn(work);
        }
    });
    let failed = finished.into_inner().unwrap().into_iter().filter(|(_, has_failed)| *has_failed);
    let failed: Vec<_> = failed.map(|(combination, _)| combination.to_string()).collect();
    assert!(failed.is_empty(), "failed: {}", failed.join(" "));
}

/// `settings` are further lines of the master's `broker.conf`.
pub(crate) fn run(java: &Java, combination: Combination, settings: &str) -> Report {
    let started = Instant::now();
    let proxy = proxy::run(&["--version"]).stdout.trim().to_owned();
    let mut report = Report { proxy, ..Report::default() };
    if let Err(cause) = catch(|| run_cases(java, combination, settings, &mut report)) {
        report.cases.insert("setup".into(), Outcome::Failed(cause));
    }
    report.seconds = started.elapsed().as_secs();
    report
}

fn run_cases(java: &Java, combination: Combination, settings: &str, report: &mut Report) {
    let cases = cases::of(combination);
    let topics: Vec<_> = cases.iter().map(|case| (case.name, case.queues)).collect();
    let fixture =
        Fixture::start(java, Plan { combination, name: BROKER_NAME, topics: &topics, settings });
    report.version_code = Some(fixture.stock.version_code());
    let proxy = fixture.proxy(&[]);
    let producer = fixture.producer(proxy.namesrv());
    let context = &Context { fixture: &fixture, proxy: &proxy, producer: &producer };
    let results: Vec<_> = thread::scope(|scope| {
        let start = |case| {
            let builder = thread::Builder::new().name(combination.to_string());
            builder.spawn_scoped(scope, move || run_case(context, case)).unwrap()
        };
        let threads: Vec<_> = cases.iter().map(start).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    // The audit comes after all cases, so that a wrong delivery has had the most time to arrive.
    for (mut ledger, outcome) in results {
        let outcome = audit(&mut ledger, outcome);
        report.cases.insert(ledger.topic.into(), outcome);
        report.messages += ledger.messages();
        let duplicates = ledger.duplicates();
        if !duplicates.is_empty() {
            report.duplicates.insert(ledger.topic.into(), duplicates);
        }
    }
    if report.has_failed() {
        let logs = format!("proxy:\n{}\nbrokers:\n{}", proxy.log(), fixture.stock.logs());
        keep_logs(combination, &logs);
    }
}

fn run_case<'a>(context: &Context<'a>, case: &Case) -> (Ledger<'a>, Outcome) {
    let mut ledger = Ledger::new(context.fixture, case.name);
    let result = catch(|| {
        let outcome = (case.run)(context, &mut ledger);
        ledger.settle();
        outcome
    });
    (ledger, result.unwrap_or_else(Outcome::Failed))
}

fn audit(ledger: &mut Ledger<'_>, outcome: Outcome) -> Outcome {
    // A case that gave up has left messages that are not due for an hour.
    if matches!(outcome, Outcome::Failed(_)) {
        return outcome;
    }
    let mut violations = ledger.violations();
    if ledger.delayed_by_broker() > 0 {
        violations.push(format!("delayed again by the broker: {}", ledger.delayed_by_broker()));
    }
    if violations.is_empty() { outcome } else { Outcome::Failed(violations.join(", ")) }
}

/// Turns a panic into its message.
fn catch<T>(action: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(action)).map_err(|panic| {
        let literal = || panic.downcast_ref::<&str>().copied().unwrap_or("panicked").to_owned();
        panic.downcast_ref::<String>().cloned().unwrap_or_else(literal)
    })
}

pub(crate) fn summary(report: &Report) -> String {
    let verdict = if report.has_failed() { "FAILED" } else { "passed" };
    let Report { seconds, messages, duplicates, .. } = report;
    let mut text = format!("{verdict} in {seconds} s, {messages} messages");
    for (case, bodies) in duplicates {
        text += &format!(", duplicates in {case}: {}", bodies.len());
    }
    for (case, outcome) in &report.cases {
        match outcome {
            Outcome::Passed => {}
            Outcome::Rejected(remark) => text += &format!("\n    {case}: rejected with {remark}"),
            Outcome::Failed(cause) => text += &format!("\n    {case}: {cause}"),
        }
    }
    text
}
