//! The violations that a test has found, and what it has covered.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;

const PRINTED_VIOLATIONS: usize = 10;
const EXAMPLES_PER_KIND: usize = 5;

/// The ways in which the proxy can break its guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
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
    /// A message arrived that no client had sent.
    NeverSent,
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
pub struct Report {
    pub violations: Vec<(Violation, String)>,
    /// How often each kind of event occurred, to show that the checks had something to check.
    pub coverage: BTreeMap<String, usize>,
    /// Steps, responses and broker requests, with their times.
    pub trace: Vec<(i64, String)>,
    pub proxy_log: String,
}

impl Report {
    pub fn add(&mut self, violation: Violation, details: impl Into<String>) {
        self.violations.push((violation, details.into()));
    }

    pub fn count(&mut self, event: impl Into<String>) {
        *self.coverage.entry(event.into()).or_default() += 1;
    }

    /// The kind of each violation, in the order in which they were found.
    pub fn kinds(&self) -> Vec<Violation> {
        self.violations.iter().map(|(kind, _)| *kind).collect()
    }

    /// One line for each kind of violation, with its number and some examples.
    pub fn summary(&self) -> Vec<String> {
        let mut by_kind = BTreeMap::<_, Vec<&str>>::new();
        for (kind, details) in &self.violations {
            by_kind.entry(kind).or_default().push(details);
        }
        let describe = |(kind, all): (&Violation, Vec<&str>)| {
            let examples = all[..all.len().min(EXAMPLES_PER_KIND)].join(" / ");
            format!("{kind:?}: {} ({examples})", all.len())
        };
        by_kind.into_iter().map(describe).collect()
    }

    pub fn merge(&mut self, other: Self) {
        self.violations.extend(other.violations);
        self.trace.extend(other.trace);
        for (event, count) in other.coverage {
            *self.coverage.entry(event).or_default() += count;
        }
    }

    /// Prints the violations and saves the trace.
    pub fn publish(&mut self, name: &str, setup: impl Debug) {
        let mut text = format!("FAILED {name}: {setup:?}\n");
        let lines: Vec<_> =
            self.violations.iter().map(|(kind, why)| format!("  {kind:?}: {why}\n")).collect();
        let first_lines = lines[..lines.len().min(PRINTED_VIOLATIONS)].concat();
        let path = trace_dir().join(format!("combination-{name}.log"));
        eprintln!("{text}{first_lines}  all {}, trace and log: {}", lines.len(), path.display());
        text.extend(lines);
        self.trace.sort_by_key(|(time, _)| *time);
        text.extend(self.trace.iter().map(|(time, line)| format!("{time} {line}\n")));
        std::fs::write(path, text + &self.proxy_log).unwrap();
    }
}

/// `tmp` in the target directory. Cargo passes that path to test targets, but not to a library.
fn trace_dir() -> PathBuf {
    let test_binary = std::env::current_exe().unwrap();
    let target_dir = test_binary.ancestors().nth(3).expect("a binary in TARGET/PROFILE/deps");
    let dir = target_dir.join("tmp");
    std::fs::create_dir_all(&dir).unwrap();
    dir
}
