//! The CLI and metrics references and the table of conditions match the program.
//! `INSTA_UPDATE=always` rewrites them.

use std::collections::BTreeMap;
use std::path::Path;

use clap::{Arg, Command};
use prometheus_client::encoding::text::encode;
use rocketmq_timer_proxy::cli;
use test_support::conditions::{alerts, join_continued_lines, severities_by_code, texts_by_code};

use crate::compat::contract::metrics_with_all_families;
use crate::lint::sources::read;

const START: &str = "<!-- generated -->\n";
const END: &str = "<!-- end of generated -->";
/// A flag is described only once if this many commands have it.
const MIN_SHARING_COMMANDS: usize = 3;

/// Compares the text between the markers of a page with `expected`.
fn check(page: &str, expected: &str) {
    let text = read(page);
    let (before, rest) = text.split_once(START).unwrap();
    let (actual, after) = rest.split_once(END).unwrap();
    if std::env::var("INSTA_UPDATE").is_ok_and(|mode| mode == "always") {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
        return std::fs::write(path, [before, START, expected, END, after].concat()).unwrap();
    }
    let difference = actual.lines().zip(expected.lines()).find(|(a, b)| a != b);
    assert!(actual == expected, "{page} is outdated; set INSTA_UPDATE=always: {difference:#?}");
}

/// Keeps help text from being read as Markdown, except for its code spans.
fn escape(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(at, part)| match at % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*").replace("__", "\\_\\_"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

fn argument(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).unwrap().to_string();
    let mut text = format!("- `{arg}`: {}", escape(help.trim_end_matches('.')));
    text = text.replace("\n\n", " ").replace('\n', " ") + ".";
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values: Vec<_> = values.iter().map(|it| format!("`{}`", it.get_name())).collect();
        if !values.is_empty() {
            text += &format!(" Values: {}.", values.join(", "));
        }
        let is_shown = !arg.is_hide_default_value_set();
        for value in arg.get_default_values().iter().filter(|it| is_shown && !it.is_empty()) {
            text += &format!(" Default: `{}`.", value.display());
        }
    }
    text + "\n"
}

fn flags(command: &Command) -> Vec<String> {
    let arguments = command.get_arguments();
    arguments.filter(|arg| !arg.is_hide_set() && arg.get_id() != "help").map(argument).collect()
}

/// The flag that a line of [`argument`] describes; `None` for a positional argument.
fn flag_name(line: &str) -> Option<&str> {
    line.split(['`', ' ', '[']).nth(2).filter(|name| name.starts_with("--"))
}

/// The lines that several commands have, by flag. A flag with two such lines is left out, because
/// its name would not tell which one applies.
fn shared_flags(lines: &[String]) -> BTreeMap<&str, &str> {
    let mut common: Vec<&str> = lines.iter().map(String::as_str).collect();
    common.retain(|line| {
        lines.iter().filter(|it| it.as_str() == *line).count() >= MIN_SHARING_COMMANDS
    });
    let mut shared = BTreeMap::new();
    for &line in &common {
        let Some(name) = flag_name(line) else { continue };
        if common.iter().all(|&other| other == line || flag_name(other) != Some(name)) {
            shared.insert(name, line);
        }
    }
    shared
}

/// Replaces the shared lines of a command with one line that names their flags.
fn abridge(lines: &[String], shared: &BTreeMap<&str, &str>) -> String {
    let (mut text, mut names) = (String::new(), Vec::new());
    for line in lines {
        match shared.iter().find(|(_, it)| **it == line.as_str()) {
            Some((name, _)) => names.push(format!("`{name}`")),
            None => text.push_str(line),
        }
    }
    if !names.is_empty() {
        text += &format!("- [Shared flags](#shared-flags): {}.\n", names.join(", "));
    }
    text
}

#[test]
fn cli_reference_is_current() {
    let mut root = cli::command().disable_help_subcommand(true);
    root.build();
    let commands: Vec<&Command> = root.get_subcommands().filter(|it| !it.is_hide_set()).collect();
    let serve_flags = flags(root.find_subcommand("serve").unwrap());
    let other_flags: Vec<String> =
        commands.iter().copied().map(flags).filter(|own| *own != serve_flags).flatten().collect();
    let shared = shared_flags(&other_flags);
    assert!(shared.contains_key("--admin"), "{shared:?}");
    let mut page = "\n## Shared flags\n\n".to_owned();
    page.extend(shared.values().copied());
    for command in commands {
        let (name, own) = (command.get_name(), flags(command));
        let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage: ");
        page +=
            &format!("\n## {name}\n\n    {usage}\n\n{}.\n", escape(about.trim_end_matches('.')));
        let list = if name == "serve" {
            own.concat()
        } else if own == serve_flags {
            "- All flags of [`serve`](#serve).\n".to_owned()
        } else {
            abridge(&own, &shared)
        };
        if !list.is_empty() {
            page += &format!("\n{list}");
        }
    }
    check("docs/reference/cli.md", &(page + "\n"));
}

/// A title or a remedy as a table cell, with its placeholders in capitals.
fn condition_cell(text: &str) -> String {
    let text = join_continued_lines(text);
    let parts = text.split(['{', '}']).enumerate().map(|(at, part)| match at % 2 {
        0 => part.to_owned(),
        _ => part.to_uppercase(),
    });
    escape(&parts.collect::<String>()).replace('|', "\\|")
}

#[test]
fn table_of_conditions_is_current() {
    let english = read("src/api/status/codes.rs");
    let chinese = read("src/admin/console/zh-conditions.js");
    let rules = read("deploy/monitoring/alerts.yml");
    let (severities, all_alerts) = (severities_by_code(&english), alerts(&rules));
    for (page, source, header) in [
        ("troubleshooting.md", &english, "Condition | Severity | Alert | Meaning | Remedy"),
        ("troubleshooting.zh-CN.md", &chinese, "状况 | 级别 | 告警 | 含义 | 处理办法"),
    ] {
        let mut table = format!("\n| {header} |\n|---|---|---|---|---|\n");
        for (code, texts) in texts_by_code(source) {
            let severity = severities[code].to_lowercase();
            let alert = all_alerts.iter().find(|(_, codes)| codes.contains(&code));
            let alert = alert.map(|(name, _)| format!("`{name}`")).unwrap_or_default();
            let [title, remedy] = texts.map(condition_cell);
            table += &format!("| `{code}` | {severity} | {alert} | {title} | {remedy} |\n");
        }
        assert!(table.contains("| `disk-full` | page | `TimerProxyDiskFull` |"), "{table}");
        check(&format!("docs/guide/{page}"), &(table + "\n"));
    }
}

#[test]
fn metrics_reference_is_current() {
    let mut exposition = String::new();
    encode(&mut exposition, metrics_with_all_families().registry()).unwrap();
    let lines = |kind: &str| {
        let prefix = format!("# {kind} rocketmq_timer_proxy_");
        let lines = exposition.lines().filter_map(|line| line.strip_prefix(&prefix));
        lines.map(|line| line.split_once(' ').unwrap()).collect::<Vec<_>>()
    };
    let mut page = "\n".to_owned();
    for ((name, help), (_, kind)) in lines("HELP").into_iter().zip(lines("TYPE")) {
        page += &format!("- `{name}` ({kind}): {}\n", escape(help));
    }
    assert!(page.contains("`store_pending` (gauge)"), "{page}");
    check("docs/reference/metrics.md", &(page + "\n"));
}
