//! A new command, flag or route fails here until it has a row or is listed as harmless.

use std::collections::BTreeSet;

use serde_json::Value;

use super::request::as_route;
use super::table::{self, Column, TOKENS};
use crate::journal::A;
use crate::journal::names::Test;

/// These do not address a running proxy's messages, whatever their flags.
const STANDALONE: [&str; 5] = ["serve", "check", "bench", "bench-child", "help"];
/// These change nothing.
const READ_ONLY: [&str; 13] = [
    "audit",
    "brokers",
    "completions",
    "export",
    "forecast",
    "health",
    "inspect",
    "man",
    "observed",
    "parked",
    "status",
    "topics",
    "verify",
];
/// Their topic is one of the brokers, and selects no held messages.
const BROKER_TOPICS: [&str; 2] = ["audit", "import"];
/// Flags that do not decide what kind of change a command makes.
const COMMON_FLAGS: &str = "admin admin-ca help json local-time settings token-file topic";
const NEUTRAL_FLAGS: [(&str, &str); 12] = [
    ("audit", "namesrv since access-key secret-key-file"),
    ("cancel", "tag expect from sent-from sent-to client contains no-backup"),
    ("evacuate", "ids"),
    ("export", "from to tag sent-from sent-to client contains series local resume"),
    ("find", "tag exact"),
    ("forecast", "step from to"),
    (
        "import",
        "name due body tag keys property as-of zone format columns access-key secret-key-file",
    ),
    ("list", "from state limit after tag sent-from sent-to client contains series"),
    ("migrate", "tls access-key secret-key-file"),
    ("pause", "reason"),
    ("reschedule", "tag expect from sent-from sent-to client contains"),
    ("send", "namesrv keys zone until expire body tls access-key secret-key-file"),
];

/// The requests of the rows that try every token. `send` takes no token.
fn requests_with_tokens() -> Vec<&'static str> {
    let mut rows = table::rows();
    rows.retain(|row| {
        let has_cell = |column: &Column| row.cells.iter().any(|it| it.column == *column);
        row.text.starts_with("send ") || TOKENS.iter().all(has_cell)
    });
    rows.into_iter().flat_map(|row| row.requests).collect()
}

/// The requests of the rows in which a misspelled topic fails or is reported.
fn requests_that_report_a_misspelled_topic() -> Vec<&'static str> {
    let reports = |cell: &table::Cell| {
        let is_stated = cell.statements.iter().any(|it| ["warns", "unknown"].contains(it));
        cell.column == Column::MisspelledTopic && (is_stated || !matches!(cell.code, 0 | 200))
    };
    let rows = table::rows().into_iter().filter(|row| row.cells.iter().any(reports));
    rows.flat_map(|row| row.requests).collect()
}

/// The other tests would accept a cell that records such a fault as expected.
#[test]
fn no_request_for_a_topic_does_nothing_silently() {
    let mut silent = Vec::new();
    for row in table::rows().iter().filter(|it| it.text.contains("{topic}")) {
        for cell in row.cells.iter().filter(|it| matches!(it.code, 0 | 200)) {
            if cell.changes.is_empty() && cell.statements.is_empty() {
                silent.push(format!("[{:?}] {}", cell.column, row.text));
            }
        }
    }
    assert!(silent.is_empty(), "these must say that they have done nothing: {silent:#?}");
}

#[test]
fn every_command_with_a_topic_reports_a_misspelled_one() {
    let requests = requests_that_report_a_misspelled_topic();
    let mut missing = Vec::new();
    for command in rocketmq_timer_proxy::cli::command().get_subcommands() {
        let name = command.get_name();
        let has_topic = command.get_arguments().any(|it| it.get_long() == Some("topic"));
        let is_exempt = STANDALONE.contains(&name) || BROKER_TOPICS.contains(&name);
        let has_row = requests.iter().any(|it| it.split(' ').next() == Some(name));
        if has_topic && !is_exempt && !has_row {
            missing.push(name.to_owned());
        }
    }
    assert!(missing.is_empty(), "give these a row with a cell for topic?: {missing:?}");
}

#[test]
fn every_command_and_flag_has_a_row() {
    let requests = requests_with_tokens();
    let root = rocketmq_timer_proxy::cli::command();
    let mut missing = Vec::new();
    for command in root.get_subcommands().filter(|it| !STANDALONE.contains(&it.get_name())) {
        let name = command.get_name();
        let rows = requests.iter().filter(|it| it.split(' ').next() == Some(name));
        let words = Vec::from_iter(rows.flat_map(|it| it.split(' ')));
        if words.is_empty() && !READ_ONLY.contains(&name) {
            missing.push(name.to_owned());
        }
        let mut known = BTreeSet::from_iter(COMMON_FLAGS.split(' '));
        known.extend(words.iter().filter_map(|word| word.strip_prefix("--")));
        for (owner, flags) in NEUTRAL_FLAGS {
            if owner == name {
                known.extend(flags.split(' '));
            }
        }
        for flag in command.get_arguments().filter_map(|it| it.get_long()) {
            if !known.contains(flag) {
                missing.push(format!("{name} --{flag}"));
            }
        }
    }
    assert!(missing.is_empty(), "add these to table.txt, or list them as harmless: {missing:?}");
}

/// Otherwise a cell could record a refusal that the command has caused itself, by a further request.
#[test]
fn an_id_outside_the_topics_of_a_token_counts_as_unknown() {
    let mut checked = 0;
    for row in table::rows() {
        let code = |column| row.cells.iter().find(|it| it.column == column).map(|it| it.code);
        let is_only_by_id = row.text.contains("{id}") && !row.text.contains("{topic}");
        if is_only_by_id && matches!(code(Column::AppToken), Some(0 | 200)) {
            let unknown = code(Column::MisspelledName);
            assert_eq!(code(Column::OtherAppToken), unknown, "{}", row.text);
            checked += 1;
        }
    }
    assert!(checked > 0, "no row selects only by id");
}

fn routes_of(requests: Vec<&'static str>) -> BTreeSet<String> {
    let mut routes = BTreeSet::new();
    for (method, path, _) in requests.into_iter().filter_map(as_route) {
        let path = path.split('?').next().unwrap();
        routes.insert(format!("{} /api/v1/{path}", method.to_lowercase()));
    }
    routes
}

/// A confirm has the topic of its preview, and a proxy forwards the topic of its caller.
fn takes_topic_from_user(operation: &Value) -> bool {
    let parameters = operation["parameters"].as_array().map_or(&[][..], Vec::as_slice);
    parameters.iter().any(|it| it["name"] == "topic")
        && !parameters.iter().any(|it| it["name"] == "confirm" && it["required"] == true)
        && !operation["summary"].as_str().unwrap().starts_with("between proxies")
}

#[test]
fn every_route_that_changes_something_or_takes_a_topic_has_a_row() {
    let with_tokens = routes_of(requests_with_tokens());
    let with_misspelling = routes_of(requests_that_report_a_misspelled_topic());
    let test = Test::single(&[]);
    let document = test.group.api(A, "GET", "openapi.json", "").json();
    let mut missing = Vec::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            let route = format!("{method} {path}");
            if method != "get" && !with_tokens.contains(&route) {
                missing.push(route);
            } else if takes_topic_from_user(operation) && !with_misspelling.contains(&route) {
                missing.push(format!("{route} with a misspelled topic"));
            }
        }
    }
    assert!(missing.is_empty(), "add these routes to table.txt: {missing:?}");
}
