//! The user-facing contract: command line, exit codes, ready line, endpoints, metrics and library
//! API. It is extracted from this build and compared with the snapshot in `snapshots/`.
//!
//! Additions are accepted like any snapshot change. Removals require deleting the line manually.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::{Arg, Command};
use prometheus_client::encoding::text::encode;
use rocketmq_timer_proxy::app::{self, App};
use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::config::broker_map::BrokerMap;
use rocketmq_timer_proxy::config::topics::TopicPatterns;
use rocketmq_timer_proxy::config::{
    BadDelay, BrokerPorts, Config, Flush, OnStoreFailure, Policy, Settings,
};
use rocketmq_timer_proxy::metrics::{Metrics, OfTopic, Why};
use rocketmq_timer_proxy::{cli, clock};

use crate::compat::Release;
use crate::support::process::{ProxyProcess, Settings as Start};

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
fn nothing_that_users_rely_on_is_lost() {
    let mut offered = Vec::new();
    let mut command = cli::command();
    command.build();
    command_line(&command, "", &mut offered);
    process(&mut offered);
    metrics(&mut offered);
    assert_eq!(offered.iter().collect::<BTreeSet<_>>().len(), offered.len(), "duplicate line");

    let file = "tests/suite/compat/snapshots/suite__compat__contract__offered.snap";
    let kept = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file));
    let kept = kept.unwrap_or_default();
    let kept = kept.splitn(3, "---\n").nth(2).unwrap_or_default().lines();
    // Frozen copies, which accepting or editing the snapshot does not change.
    let released: Vec<_> = Release::all().map(|release| release.read("contract.txt")).collect();
    let kept: BTreeSet<_> = kept.chain(released.iter().flat_map(|text| text.lines())).collect();
    // Making a required argument optional is backward compatible.
    let serves = |have: &String, line: &str| have == line || have.replace(['[', ']'], "") == line;
    let lost: Vec<_> = kept
        .into_iter()
        .filter(|line| !offered.iter().any(|have| serves(have, line)))
        .map(|line| {
            let kind = KINDS.iter().find(|(kind, _)| line.starts_with(kind));
            format!("  {line}\n    {}", kind.map_or("users rely on it", |(_, loss)| loss))
        })
        .collect();
    assert!(
        lost.is_empty(),
        "this build removes parts of the released contract:\n{}\nRestore them or, for a breaking \
         release, delete the lines from {file} and tests/suite/compat/*/contract.txt.",
        lost.join("\n")
    );
    insta::assert_snapshot!("offered", offered.join("\n"));
}

// === The command line ===

fn command_line(command: &Command, path: &str, offered: &mut Vec<String>) {
    let offers = |sub: &&Command| !sub.is_hide_set() && sub.get_name() != "help";
    for sub in command.get_subcommands().filter(offers) {
        let path = format!("{path}{}", sub.get_name());
        offered.push(format!("command {path}"));
        let own = sub.get_arguments().filter(|arg| arg.get_id() != "help");
        own.for_each(|arg| argument(arg, &path, offered));
        command_line(sub, &format!("{path} "), offered);
    }
}

fn argument(arg: &Arg, command: &str, offered: &mut Vec<String>) {
    let takes = arg.get_num_args().map_or(1, |count| count.max_values());
    let value = match (takes, arg.is_require_equals_set()) {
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
    offered.push(format!("{kind} {command} {usage}"));
    let mut more = |kind: &str, what: &str| {
        offered.push(format!("{kind} {command} {name} {what}").trim_end().to_owned());
    };
    if takes > 0 {
        arg.get_possible_values().iter().for_each(|value| more("value", value.get_name()));
        arg.get_default_values().iter().for_each(|value| more("default", &value.to_string_lossy()));
    }
    arg.get_env().iter().for_each(|variable| more("variable", &variable.to_string_lossy()));
}

// === A running process ===

fn process(offered: &mut Vec<String>) {
    let mut exits = |code: Option<i32>, when| {
        offered.push(format!("exit code {} {when}", code.expect("killed by a signal")));
    };
    let dir = tempfile::tempdir().unwrap();
    // The proxy starts even though this name server is unreachable.
    let start = Start::new("127.0.0.1:1", dir.path());
    let mut proxy = ProxyProcess::start(start.clone());
    let ready =
        proxy.ready_line.replace(&proxy.namesrv, "IP:PORT").replace(&proxy.admin, "IP:PORT");
    let index = proxy.page("/");
    let pages = index.lines().filter_map(|line| line.split_whitespace().next());
    let pages: Vec<_> = pages.filter(|word| word.starts_with('/')).collect();

    let mut second = start.clone().command();
    exits(second.output().unwrap().status.code(), "when it cannot start");
    exits(
        start.flags(&["--grace", "x"]).command().output().unwrap().status.code(),
        "for wrong usage",
    );
    proxy.terminate();
    exits(proxy.exit_within(Duration::from_secs(30)).code(), "after SIGTERM");
    offered.push(format!("ready line {ready}"));
    offered.push("page /".to_owned());
    offered.extend(pages.iter().map(|page| format!("page {page}")));
}

// === Metrics ===

fn metrics(offered: &mut Vec<String>) {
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
    let mut page = String::new();
    encode(&mut page, metrics.registry()).unwrap();
    let families = format!("{:?}", metrics.registry()).matches("Descriptor {").count();
    let shown = page.matches("# TYPE ").count();
    assert_eq!(shown, families, "a metric family has no series; create one for it above");

    let mut kind = "";
    let mut lines = BTreeSet::new();
    for line in page.lines() {
        if let Some((_, of)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            kind = of;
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
    offered.extend(lines);
}

// === Programs built on the library ===

/// Mimics a downstream crate that passes a full `Config` literal to `run` and `start`.
#[test]
fn a_program_that_builds_its_configuration_whole_is_served_as_before() {
    let config = Config {
        namesrv: vec!["10.0.0.1:9876".to_owned()],
        listen: ([127, 0, 0, 1], 9877).into(),
        advertise: "127.0.0.1".to_owned(),
        broker_ports: BrokerPorts::Range(20_000, 20_999),
        broker_map: BrokerMap::default(),
        data_dir: "./timer-data".into(),
        policy: Policy {
            delay_levels_ms: Policy::default().delay_levels_ms,
            max_delay_ms: 366 * 86_400_000,
            bad_delay: BadDelay::Refuse,
            ordered_topics: TopicPatterns::default(),
        },
        flush: Flush::Sync,
        failover_after: "off".parse().unwrap(),
        park_after: Duration::from_secs(900),
        storm_batches: true,
        lame_duck: Duration::ZERO,
        grace: Duration::from_secs(10),
        near_memory: 128 << 20,
        min_free: 2 << 30,
        history: Duration::from_secs(3 * 86_400),
        scrub_rate: 4 << 20,
        on_store_failure: OnStoreFailure::Serve,
        adopt_store: false,
        admin: ([127, 0, 0, 1], 9878).into(),
    };
    let clock: Arc<dyn clock::Clock> = Arc::new(SystemClock::new());
    // The futures are never polled; the test is that these calls compile.
    drop(app::run(config.clone(), Arc::clone(&clock)));
    drop(App::start(config.clone(), clock));
    assert_eq!(Settings::from(config), Settings::new("10.0.0.1:9876").unwrap());
}
