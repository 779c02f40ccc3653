//! A new command, flag or route fails here until it has a row or is listed as harmless.

use std::collections::BTreeSet;

use super::request::as_route;
use super::table::{self, TOKENS};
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
/// Flags that do not decide what kind of change a command makes.
const COMMON_FLAGS: &str = "admin admin-ca help json local-time settings token-file topic";
const NEUTRAL_FLAGS: [(&str, &str); 12] = [
    ("audit", "namesrv since access-key secret-key-file"),
    ("cancel", "tag expect from sent-from sent-to client contains no-backup"),
    ("evacuate", "ids"),
    ("export", "from to tag sent-from sent-to client contains series local resume"),
    ("find", "tag"),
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
        let has_cell = |column: &table::Column| row.cells.iter().any(|it| it.column == *column);
        row.text.starts_with("send ") || TOKENS.iter().all(has_cell)
    });
    rows.into_iter().flat_map(|row| row.requests).collect()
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

#[test]
fn every_route_that_changes_something_has_a_row() {
    let mut covered = BTreeSet::new();
    for (method, path, _) in requests_with_tokens().into_iter().filter_map(as_route) {
        let path = path.split('?').next().unwrap();
        covered.insert(format!("{} /api/v1/{path}", method.to_lowercase()));
    }
    let test = Test::single(&[]);
    let document = test.group.api(A, "GET", "openapi.json", "").json();
    let mut missing = Vec::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for method in operations.as_object().unwrap().keys() {
            let route = format!("{method} {path}");
            if method != "get" && !covered.contains(&route) {
                missing.push(route);
            }
        }
    }
    assert!(missing.is_empty(), "add these routes to table.txt: {missing:?}");
}
