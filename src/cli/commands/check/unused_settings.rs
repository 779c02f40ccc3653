//! Finds the settings that `serve` accepts, but that have no effect.

use std::time::Duration;

use rustix::process::geteuid;

use super::CheckReport;
use crate::cli::sources::Sources;
use crate::cli::stray_environment;
use crate::config::Settings;
use crate::config::adoption::Mode;

/// `TimeoutStopSec` of the packaged unit, less the 65 s for which a stop may wait for a peer.
const UNIT_STOP_TIMEOUT: Duration = Duration::from_secs(90);
const JOURNAL_FLAGS: [&str; 7] = [
    "accept-async-replication",
    "wait-for-peers",
    "journal-wait",
    "journal-lease",
    "journal-rate",
    "journal-max-disk",
    "journal-old-secrets",
];

pub(super) fn check_sources(report: &CheckReport, sources: &Sources) {
    if let Some(file) = &sources.file {
        report.pass(
            "settings",
            format!("read {}, checking as user {}", file.path.display(), geteuid().as_raw()),
        );
    }
    sources.systemd_problems().iter().for_each(|problem| report.fail("settings", problem));
    sources.file_warnings().iter().for_each(|warning| report.warn("settings", warning));
    for variable in stray_environment() {
        report.warn("environment", sources.describe_unknown(&variable));
    }
    for (flag, value) in &sources.environment {
        if sources.flags.get(flag).is_some_and(|given| given != value) {
            report.warn("environment", format!("--{flag} overrides its variable"));
        }
    }
}

pub(super) fn check_combinations(report: &CheckReport, settings: &Settings, sources: &Sources) {
    let journal = &settings.journal;
    if !journal.is_enabled {
        let name = (!sources.is_set("group")).then_some("name");
        for flag in JOURNAL_FLAGS.into_iter().chain(name).filter(|flag| sources.is_set(flag)) {
            report.warn(&format!("--{flag}"), "has no effect without a journal");
        }
    }
    if !journal.standby_for.is_empty() && journal.standby_for.iter().all(|it| *it == journal.name) {
        report.warn("--standby-for", "names no other proxy");
    } else if !journal.standby_for.is_empty() && settings.peers.is_empty() {
        report.warn("--standby-for", "without --peers, a cancel or lookup covers only one proxy");
    }
    if settings.admin_token_file.is_none() {
        check_without_tokens(report, settings, sources);
    }
    if sources.is_packaged() && settings.lame_duck + settings.grace >= UNIT_STOP_TIMEOUT {
        let limit = UNIT_STOP_TIMEOUT.as_secs();
        report.warn(
            "--lame-duck and --grace",
            format!("the systemd unit allows {limit} s for them, unless you raise TimeoutStopSec"),
        );
    }
    check_topics(report, settings);
}

fn check_without_tokens(report: &CheckReport, settings: &Settings, sources: &Sources) {
    if sources.is_set("token-file") {
        report.warn(
            "--token-file",
            "applies only to admin commands; the proxy reads --admin-token-file",
        );
    }
    let has_remote_peers = !settings.peers.is_empty() && !settings.has_only_local_peers();
    if has_remote_peers && !settings.admin.ip().is_loopback() {
        let cause =
            "it is not a loopback address, so without --admin-token-file it rejects the peers";
        report.fail("--admin", cause);
    }
}

fn check_topics(report: &CheckReport, settings: &Settings) {
    let adoption = &settings.adoption;
    if adoption.mode == Mode::Observe {
        report.warn("--mode observe", "no new message is held, so delays have no effect");
    }
    let entries = |list: String| list.split_terminator(',').map(str::to_owned).collect::<Vec<_>>();
    let is_name = |entry: &String| !entry.contains(['*', '?']);
    for entry in entries(adoption.topics.to_string()) {
        // Two wildcards, so that a ? in the other list does not count as covering a *.
        if adoption.skipped.matches(entry.as_bytes())
            && adoption.skipped.matches(entry.replace('*', "**").as_bytes())
        {
            report.warn("--hold-topics", format!("{entry} has no effect: --skip-topics covers it"));
        }
    }
    for topic in entries(adoption.skipped.to_string()).into_iter().filter(is_name) {
        if !adoption.topics.matches_any_case(topic.as_bytes()) {
            report.warn(
                "--skip-topics",
                format!("{topic} has no effect: it is not in --hold-topics"),
            );
        }
    }
    for topic in entries(settings.policy.ordered_topics.to_string()).into_iter().filter(is_name) {
        if !adoption.concerns(topic.as_bytes()) {
            report.warn(
                "--ordered-topics",
                format!("{topic} has no effect: its messages are not held"),
            );
        }
    }
}
