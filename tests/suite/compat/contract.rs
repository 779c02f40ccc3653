//! What users rely on: the command line, exit codes, the ready line, pages and metrics, and that programs built on
//! the library still can be. Read off the product, and compared with `snapshots/suite__contract__offered.snap`.
//!
//! What is new there is accepted like any snapshot. What is lost never is: whoever means it takes the line out by hand.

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

/// How the lines begin, and what it means to lose one.
const KINDS: [(&str, &str); 10] = [
    ("command", "scripts that call it end with exit code 64"),
    ("argument", "command lines written for it end with exit code 64, or mean something else"),
    ("flag", "command lines and unit files with it end with exit code 64"),
    ("value", "whoever set it cannot start the proxy any more"),
    ("default", "whoever never set it gets something else after the upgrade"),
    ("variable", "containers that set it start with the default, and only a warning says so"),
    ("exit code", "supervisors and scripts take one outcome for another"),
    ("ready line", "scripts and supervisors wait for it in vain"),
    ("page", "probes, scrapers and scripts get code 404"),
    ("metric", "dashboards go empty and alerts fall silent"),
];

#[test]
fn nothing_that_users_rely_on_is_lost() {
    let mut offered = Vec::new();
    let mut command = cli::command();
    command.build();
    command_line(&command, "", &mut offered);
    process(&mut offered);
    metrics(&mut offered);
    assert_eq!(offered.iter().collect::<BTreeSet<_>>().len(), offered.len(), "a line twice");

    let file = "tests/suite/snapshots/suite__contract__offered.snap";
    let kept = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file));
    let kept = kept.unwrap_or_default();
    let kept = kept.splitn(3, "---\n").nth(2).unwrap_or_default().lines();
    // Frozen copies, which accepting or editing the snapshot does not change.
    let released: Vec<_> = Release::all().map(|release| release.read("contract.txt")).collect();
    let kept: BTreeSet<_> = kept.chain(released.iter().flat_map(|text| text.lines())).collect();
    // What had to be said may be left out now: whoever says it is understood.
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
        "the last release offered this, and the program does not:\n{}\nBring it back; or, for a release \
         that may break this, take the lines out of {file} and tests/suite/compat/*/contract.txt.",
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
        offered.push(format!("exit code {} {when}", code.expect("it ends by itself")));
    };
    let dir = tempfile::tempdir().unwrap();
    // Nobody listens there: the proxy starts all the same.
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
    // Their reasons appear when they are first counted, and they with them.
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
    assert_eq!(shown, families, "a family that shows nothing before its first count goes above");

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
        // The limits of a histogram's buckets are no names.
        if !labels.is_empty() && !labels.starts_with("le=") {
            lines.insert(format!("metric {sample}"));
        }
    }
    offered.extend(lines);
}

// === Programs built on the library ===

/// Written as outsiders write it: every field named, and a `Config` given to `run` and to `start`.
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
    // Never polled: that they take it is the test.
    drop(app::run(config.clone(), Arc::clone(&clock)));
    drop(App::start(config.clone(), clock));
    assert_eq!(Settings::from(config), Settings::new("10.0.0.1:9876").unwrap());
}
