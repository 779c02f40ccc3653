//! The user-facing contract: command line, exit codes, ready line, endpoints and metrics.
//! It is extracted from this build, must include that of the last release, and is kept as a
//! snapshot, from which the next release is recorded.

use std::collections::BTreeSet;

use clap::{Arg, Command};
use prometheus_client::encoding::text::encode;
use rocketmq_timer_proxy::cli;
use rocketmq_timer_proxy::metrics::{Metrics, OfTopic, Why};

use super::breaks::Breaks;
use super::{INTERNAL_ROUTES, interfaces_file, read};
use crate::support::process::{ProxyProcess, Settings as Start};
use crate::support::releases;

const SNAPSHOT: &str = "tests/suite/compat/snapshots/suite__compat__contract__offered.snap";
/// The lines of the last release. Accepting or editing the snapshot does not change it.
const RELEASED: &str = "contract.txt";

/// The prefix of each kind of snapshot line, and the impact of removing such a line.
const KINDS: [(&str, &str); 10] = [
    ("command", "scripts that call it fail with exit code 64"),
    ("argument", "command lines that use it fail with exit code 64 or change meaning"),
    ("flag", "command lines and unit files that use it fail with exit code 64"),
    ("value", "proxies configured with it no longer start"),
    ("default", "users who rely on the default get different behavior after the upgrade"),
    ("variable", "containers that set it fall back to the default, with only a warning"),
    ("exit code", "supervisors and scripts misinterpret the result"),
    ("ready line", "scripts and supervisors wait for it forever"),
    ("page", "probes, scrapers and scripts get HTTP 404"),
    ("metric", "dashboards show no data and alerts stop firing"),
];

#[test]
fn released_contract_is_preserved() {
    let mut contract = Vec::new();
    let mut command = cli::command();
    command.build();
    collect_commands(&command, "", &mut contract);
    collect_process_behavior(&mut contract);
    collect_metrics(&mut contract);
    assert_eq!(contract.iter().collect::<BTreeSet<_>>().len(), contract.len(), "duplicate line");

    // Making a required argument optional is backward compatible.
    let satisfies =
        |current: &String, line: &str| current == line || current.replace(['[', ']'], "") == line;
    let breaks = Breaks::read();
    let objection = |line: &str| {
        let is_kept = contract.iter().any(|current| satisfies(current, line));
        let objection = breaks.objection(line, is_kept)?;
        let kind = KINDS.iter().find(|(kind, _)| !is_kept && line.starts_with(kind));
        Some(kind.map_or(objection.clone(), |(_, impact)| format!("{objection} ({impact})")))
    };
    let objections = Vec::from_iter(read(&interfaces_file(RELEASED)).lines().filter_map(objection));
    assert!(objections.is_empty(), "{objections:#?}");
    insta::assert_snapshot!("offered", contract.join("\n"));
}

/// Takes the contract from the snapshot of the release's commit.
#[test]
#[ignore = "writes into the source tree: see compat.rs"]
fn record() {
    let output = std::process::Command::new("git")
        .args(["show", &format!("{}:{SNAPSHOT}", releases::last())])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let snapshot = String::from_utf8(output.stdout).unwrap();
    let after_header = snapshot.splitn(3, "---\n").nth(2).expect("a snapshot");
    let is_internal =
        |line: &str| line.strip_prefix("page ").is_some_and(|it| INTERNAL_ROUTES.contains(&it));
    let lines = BTreeSet::from_iter(after_header.lines().filter(|line| !is_internal(line)));
    std::fs::write(interfaces_file(RELEASED), Vec::from_iter(lines).join("\n") + "\n").unwrap();
    Breaks::clear();
}

// === The command line ===

fn collect_commands(command: &Command, path: &str, contract: &mut Vec<String>) {
    let is_public = |sub: &&Command| !sub.is_hide_set() && sub.get_name() != "help";
    for sub in command.get_subcommands().filter(is_public) {
        let path = format!("{path}{}", sub.get_name());
        contract.push(format!("command {path}"));
        let args = sub.get_arguments().filter(|arg| arg.get_id() != "help");
        args.for_each(|arg| collect_argument(arg, &path, contract));
        collect_commands(sub, &format!("{path} "), contract);
    }
}

fn collect_argument(arg: &Arg, command: &str, contract: &mut Vec<String>) {
    let max_values = arg.get_num_args().map_or(1, |count| count.max_values());
    let value = match (max_values, arg.is_require_equals_set()) {
        (0, _) => "",
        (_, true) => "[=VALUE]",
        (_, false) => " VALUE",
    };
    let (kind, name) = match arg.get_long() {
        Some(long) => ("flag", format!("--{long}")),
        None => ("argument", arg.get_id().as_str().to_uppercase()),
    };
    let usage = if kind == "flag" { format!("{name}{value}") } else { name.clone() };
    let usage = if arg.is_required_set() { usage } else { format!("[{usage}]") };
    contract.push(format!("{kind} {command} {usage}"));
    let mut add_line = |kind: &str, detail: &str| {
        contract.push(format!("{kind} {command} {name} {detail}").trim_end().to_owned());
    };
    if max_values > 0 {
        arg.get_possible_values().iter().for_each(|value| add_line("value", value.get_name()));
        arg.get_default_values()
            .iter()
            .for_each(|value| add_line("default", &value.to_string_lossy()));
    }
    arg.get_env().iter().for_each(|variable| add_line("variable", &variable.to_string_lossy()));
}

// === A running process ===

fn collect_process_behavior(contract: &mut Vec<String>) {
    let mut add_exit_code = |code: Option<i32>, when| {
        contract.push(format!("exit code {} {when}", code.expect("killed by a signal")));
    };
    let dir = tempfile::tempdir().unwrap();
    // The proxy starts even though this name server is unreachable.
    let start = Start::new(crate::BINARY, "127.0.0.1:1", dir.path());
    let mut proxy = ProxyProcess::start(start.clone());
    let ready =
        proxy.ready_line.replace(&proxy.namesrv, "IP:PORT").replace(&proxy.admin, "IP:PORT");
    let index = proxy.admin_get("/");
    let endpoints = index.lines().filter_map(|line| line.split_whitespace().next());
    let endpoints: Vec<_> = endpoints.filter(|word| word.starts_with('/')).collect();

    let mut second = start.clone().command();
    add_exit_code(second.output().unwrap().status.code(), "when it cannot start");
    add_exit_code(
        start.flags(&["--grace", "x"]).command().output().unwrap().status.code(),
        "for wrong usage",
    );
    proxy.terminate();
    add_exit_code(proxy.exit_within(crate::support::TEST_TIMEOUT).code(), "after SIGTERM");
    contract.push(format!("ready line {ready}"));
    contract.push("page /".to_owned());
    contract.extend(endpoints.iter().map(|endpoint| format!("page {endpoint}")));
}

// === Metrics ===

pub(crate) fn metrics_with_all_families() -> Metrics {
    let metrics = Metrics::new();
    // A labeled family is only exported once it has a series.
    for family in
        [&metrics.session_rejected, &metrics.dispatch_stored_less, &metrics.dispatch_retries]
    {
        drop(family.get_or_create(&Why { why: "..." }));
    }
    for family in metrics.topics.all() {
        drop(family.get_or_create(&OfTopic { topic: "...".to_owned() }));
    }
    metrics.create_condition_series("...");
    metrics.create_journal_series("...", "...");
    metrics
}

fn collect_metrics(contract: &mut Vec<String>) {
    let metrics = metrics_with_all_families();
    let mut text = String::new();
    encode(&mut text, metrics.registry()).unwrap();
    let families = format!("{:?}", metrics.registry()).matches("Descriptor {").count();
    let shown = text.matches("# TYPE ").count();
    assert_eq!(shown, families, "a metric family has no series; create one for it above");

    let mut kind = "";
    let mut lines = BTreeSet::new();
    for line in text.lines() {
        if let Some((_, metric_type)) =
            line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '))
        {
            kind = metric_type;
        }
        let Some((sample, _)) = line.rsplit_once(' ').filter(|_| !line.starts_with('#')) else {
            continue;
        };
        let (name, labels) = sample.split_once('{').unwrap_or((sample, ""));
        lines.insert(format!("metric {name} {kind}"));
        // Histogram bucket bounds are not part of the contract.
        if !labels.is_empty() && !labels.starts_with("le=") {
            lines.insert(format!("metric {sample}"));
        }
    }
    contract.extend(lines);
}
