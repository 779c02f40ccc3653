//! Admin API responses keep the statuses, fields, types and enum values of each release. The same
//! scenario runs against the released binary to record them, and against this build to check them.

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
        let recorded = self.recorded.get(step);
        let matches = |response: &Response| {
            recorded.is_none_or(|facts| facts.is_subset(&shape::of_response(response)))
        };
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

    fn check(&mut self, step: &str, request: &str, response: &Response) {
        let facts = shape::of_response(response);
        if let Some(recorded) = self.recorded.get(step) {
            let lost: Vec<_> = recorded.difference(&facts).collect();
            let Response { status, body, .. } = response;
            assert!(lost.is_empty(), "{step} ({request}) lost {lost:#?}\nnow: {status} {body}");
        }
        assert!(self.observed.insert(step.to_owned(), facts).is_none(), "duplicate step {step}");
    }
}

fn file_name(has_peers: bool) -> &'static str {
    if has_peers { "api-peers.txt" } else { "api.txt" }
}

/// Paragraphs of a step's name and its indented facts.
fn parse(text: &str) -> BTreeMap<String, Facts> {
    let step = |paragraph: &str| {
        let mut lines = paragraph.lines().map(|line| line.trim().to_owned());
        (lines.next().unwrap(), lines.collect())
    };
    text.split("\n\n").map(step).collect()
}

async fn check_releases(has_peers: bool) {
    let binary = Path::new(env!("CARGO_BIN_EXE_rocketmq-timer-proxy"));
    for release in Release::all() {
        let recorded = parse(&release.read(file_name(has_peers)));
        let mut checker = Checker { recorded, ..Checker::default() };
        let mut timeouts = Vec::new();
        while let Err(TimedOut(request)) = scenario::run(binary, has_peers, &mut checker).await {
            timeouts.push(request);
            assert!(timeouts.len() < 5, "{timeouts:#?}");
            checker.observed.clear();
        }
        for step in checker.recorded.keys() {
            assert!(checker.observed.contains_key(step), "the scenario skips {step}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_of_a_single_proxy_stay_compatible() {
    check_releases(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_merged_from_peers_stay_compatible() {
    check_releases(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes into the source tree: see compat.rs"]
async fn record() {
    let (release, binary) = Release::to_record();
    for has_peers in [false, true] {
        let mut runs = [Checker::default(), Checker::default()];
        for checker in &mut runs {
            scenario::run(&binary, has_peers, checker).await.unwrap();
        }
        let mut paragraphs = Vec::new();
        for (step, facts) in &runs[0].observed {
            assert_eq!(*facts, runs[1].observed[step], "{step} depends on timing");
            let lines: Vec<_> = facts.iter().map(String::as_str).collect();
            paragraphs.push(format!("{step}\n  {}\n", lines.join("\n  ")));
        }
        release.write(file_name(has_peers), &paragraphs.join("\n"));
    }
}
