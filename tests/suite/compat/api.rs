//! Admin API responses keep the statuses, fields, types and enum values of the last release. The
//! same scenario runs against its binary to record them, and against this build to check them.

mod journal;
mod scenario;
mod shape;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use self::shape::Facts;
use super::breaks::Breaks;
use super::http::{Admin, Response, is_transient};
use super::{interfaces_file, parse_paragraphs, read};
use crate::support::releases;

/// The facts of each step.
type Recording = BTreeMap<String, Facts>;

struct Checker {
    /// What the release has promised.
    recorded: Recording,
    breaks: Breaks,
    observed: Recording,
}

impl Checker {
    fn new(recorded: Recording) -> Self {
        Self { recorded, breaks: Breaks::read(), observed: Recording::new() }
    }

    /// A request that is safe to repeat until background work has caught up.
    async fn read(&mut self, step: &str, admin: &Admin, request: &str) -> Response {
        let matches = |it: &Response| self.objections(step, &shape::of_response(it)).is_empty();
        let response = admin.poll(request, matches).await;
        self.check(step, request, &response);
        response
    }

    /// A request that changes state. It is made once.
    async fn write(&mut self, step: &str, admin: &Admin, request: &str) {
        let response = admin.call(request).await;
        assert!(!is_transient(&response), "{step} ({request}): {response:?}");
        self.check(step, request, &response);
    }

    fn objections(&self, step: &str, facts: &Facts) -> Vec<String> {
        let recorded = self.recorded.get(step).into_iter().flatten();
        recorded.filter_map(|it| self.breaks.objection(it, facts.contains(it))).collect()
    }

    fn check(&mut self, step: &str, request: &str, response: &Response) {
        let mut facts = shape::of_response(response);
        facts.retain(|fact| !depends_on_timing(step, fact));
        let (objections, Response { status, body, .. }) = (self.objections(step, &facts), response);
        assert!(objections.is_empty(), "{step} ({request}): {objections:#?}\nnow: {status} {body}");
        assert!(self.observed.insert(step.to_owned(), facts).is_none(), "duplicate step {step}");
    }
}

/// Whether a response has this fact only at some moments. Such a fact is not recorded or checked.
fn depends_on_timing(step: &str, fact: &str) -> bool {
    match step {
        // The worker may begin a forced takeover before the response is built.
        "take over" if fact.contains(".unrecovered ") => true,
        // The peer's condition appears with its next poll, and others pass.
        "peer down, status" => {
            fact.starts_with("$.conditions[].detail ") || fact.starts_with("$.conditions[].params.")
        }
        // The first interval appears with the second sample of the metrics.
        "activity" => fact.starts_with("$.intervals[]"),
        _ => fact.starts_with("$.journals[].backfilling "),
    }
}

#[derive(Clone, Copy)]
enum Scenario {
    Single,
    Peers,
    Journal,
}

impl Scenario {
    fn file(self) -> PathBuf {
        match self {
            Self::Single => interfaces_file("api.txt"),
            Self::Peers => interfaces_file("api-peers.txt"),
            Self::Journal => interfaces_file("api-journal.txt"),
        }
    }

    async fn run(self, binary: &Path, checker: &mut Checker) {
        match self {
            Self::Single => scenario::run(binary, false, checker).await,
            Self::Peers => scenario::run(binary, true, checker).await,
            Self::Journal => journal::run(binary, checker).await,
        }
    }
}

fn format(recording: &Recording) -> String {
    let mut paragraphs = Vec::new();
    for (step, facts) in recording {
        let lines: Vec<_> = facts.iter().map(String::as_str).collect();
        paragraphs.push(format!("{step}\n  {}\n", lines.join("\n  ")));
    }
    paragraphs.join("\n")
}

async fn check_release(scenario: Scenario) {
    let binary = Path::new(crate::BINARY);
    let mut checker = Checker::new(parse_paragraphs(&read(&scenario.file())));
    scenario.run(binary, &mut checker).await;
    for step in checker.recorded.keys() {
        assert!(checker.observed.contains_key(step), "the scenario skips {step}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_of_a_single_proxy_stay_compatible() {
    check_release(Scenario::Single).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_merged_from_peers_stay_compatible() {
    check_release(Scenario::Peers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_with_a_journal_stay_compatible() {
    check_release(Scenario::Journal).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes into the source tree: see compat.rs"]
async fn record() {
    let binary = releases::last_binary();
    for scenario in [Scenario::Single, Scenario::Peers, Scenario::Journal] {
        let [mut first, mut second] = [(); 2].map(|()| Checker::new(Recording::new()));
        scenario.run(&binary, &mut first).await;
        scenario.run(&binary, &mut second).await;
        for (step, facts) in &first.observed {
            assert_eq!(*facts, second.observed[step], "{step} depends on timing");
        }
        std::fs::write(scenario.file(), format(&first.observed)).unwrap();
    }
}
