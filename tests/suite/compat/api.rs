//! Admin API responses keep the statuses, fields, types and enum values of each release. The same
//! scenario runs against the released binary to record them, and against this build to check them.

mod journal;
mod scenario;
mod shape;

use std::collections::BTreeMap;
use std::path::Path;

use self::shape::Facts;
use super::Release;
use super::http::{Admin, Response, is_transient};

/// A request that changes state timed out, so later responses are not comparable.
#[derive(Debug)]
struct TimedOut(String);

#[derive(Default)]
struct Checker {
    /// The facts of each step. Empty while recording.
    recorded: BTreeMap<String, Facts>,
    observed: BTreeMap<String, Facts>,
}

impl Checker {
    /// A request that is safe to repeat until background work has caught up.
    async fn read(&mut self, step: &str, admin: &Admin, request: &str) -> Response {
        let matches = |it: &Response| self.lost(step, &shape::of_response(it)).is_empty();
        let response = admin.poll(request, matches).await;
        self.check(step, request, &response);
        response
    }

    /// A request that changes state.
    async fn write(&mut self, step: &str, admin: &Admin, request: &str) -> Result<(), TimedOut> {
        let response = admin.call(request).await;
        if is_transient(&response) {
            return Err(TimedOut(format!("{request}: {response:?}")));
        }
        self.check(step, request, &response);
        Ok(())
    }

    fn lost(&self, step: &str, facts: &Facts) -> Vec<String> {
        let is_racy = |fact: &str| match step {
            // The worker may begin a forced takeover before the response is built.
            "take over" => fact.contains(".unrecovered "),
            // A silent peer has no detail. The recorded one is that of a passing condition.
            "peer down, status" => fact.starts_with("$.conditions[].detail "),
            _ => false,
        };
        let lost = self.recorded.get(step).into_iter().flat_map(|it| it.difference(facts));
        lost.filter(|it| !is_racy(it)).cloned().collect()
    }

    fn check(&mut self, step: &str, request: &str, response: &Response) {
        let facts = shape::of_response(response);
        let (lost, Response { status, body, .. }) = (self.lost(step, &facts), response);
        assert!(lost.is_empty(), "{step} ({request}) lost {lost:#?}\nnow: {status} {body}");
        assert!(self.observed.insert(step.to_owned(), facts).is_none(), "duplicate step {step}");
    }
}

#[derive(Clone, Copy)]
enum Scenario {
    Single,
    Peers,
    Journal,
}

impl Scenario {
    fn file_name(self) -> &'static str {
        match self {
            Self::Single => "api.txt",
            Self::Peers => "api-peers.txt",
            Self::Journal => "api-journal.txt",
        }
    }

    async fn run(self, binary: &Path, checker: &mut Checker) -> Result<(), TimedOut> {
        match self {
            Self::Single => scenario::run(binary, false, checker).await,
            Self::Peers => scenario::run(binary, true, checker).await,
            Self::Journal => journal::run(binary, checker).await,
        }
    }
}

/// Paragraphs of a step's name and its indented facts.
fn parse(text: &str) -> BTreeMap<String, Facts> {
    let step = |paragraph: &str| {
        let mut lines = paragraph.lines().map(|line| line.trim().to_owned());
        (lines.next().unwrap(), lines.collect())
    };
    text.split("\n\n").map(step).collect()
}

/// One run checks all releases, because each step must have the facts of every one.
async fn check_releases(scenario: Scenario, releases: impl Iterator<Item = Release>) {
    let binary = Path::new(crate::BINARY);
    let mut checker = Checker::default();
    for release in releases {
        for (step, facts) in parse(&release.read(scenario.file_name())) {
            checker.recorded.entry(step).or_default().extend(facts);
        }
    }
    assert!(!checker.recorded.is_empty());
    let mut timeouts = Vec::new();
    while let Err(TimedOut(request)) = scenario.run(binary, &mut checker).await {
        timeouts.push(request);
        assert!(timeouts.len() < 5, "{timeouts:#?}");
        checker.observed.clear();
    }
    for step in checker.recorded.keys() {
        assert!(checker.observed.contains_key(step), "the scenario skips {step}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_of_a_single_proxy_stay_compatible() {
    check_releases(Scenario::Single, Release::all()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_merged_from_peers_stay_compatible() {
    check_releases(Scenario::Peers, Release::all()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_with_a_journal_stay_compatible() {
    check_releases(Scenario::Journal, Release::all().filter(Release::has_journal)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes into the source tree: see compat.rs"]
async fn record() {
    let (release, binary) = Release::to_record();
    for scenario in [Scenario::Single, Scenario::Peers, Scenario::Journal] {
        let mut runs = [Checker::default(), Checker::default()];
        for checker in &mut runs {
            scenario.run(&binary, checker).await.unwrap();
        }
        let mut paragraphs = Vec::new();
        for (step, facts) in &runs[0].observed {
            assert_eq!(*facts, runs[1].observed[step], "{step} depends on timing");
            let lines: Vec<_> = facts.iter().map(String::as_str).collect();
            paragraphs.push(format!("{step}\n  {}\n", lines.join("\n  ")));
        }
        release.write(scenario.file_name(), &paragraphs.join("\n"));
    }
}
