//! The CLI and metrics references match the program. `INSTA_UPDATE=always` rewrites them.

use std::path::Path;

use clap::{Arg, Command};
use prometheus_client::encoding::text::encode;
use rocketmq_timer_proxy::cli;

use crate::compat::contract::metrics_with_all_families;
use crate::lint::sources::read;

const START: &str = "<!-- generated -->\n";
const END: &str = "<!-- end of generated -->";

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
        for value in arg.get_default_values().iter().filter(|value| !value.is_empty()) {
            text += &format!(" Default: `{}`.", value.display());
        }
    }
    text + "\n"
}

fn flags(command: &Command) -> Vec<String> {
    let arguments = command.get_arguments();
    arguments.filter(|arg| !arg.is_hide_set() && arg.get_id() != "help").map(argument).collect()
}

#[test]
fn cli_reference_is_current() {
    let mut root = cli::command().disable_help_subcommand(true);
    root.build();
    let admin_flags = flags(root.find_subcommand("status").unwrap());
    let serve_flags = flags(root.find_subcommand("serve").unwrap());
    let mut page = format!("\n## Common admin flags\n\n{}", admin_flags.concat());
    for command in root.get_subcommands().filter(|command| !command.is_hide_set()) {
        let (name, mut own) = (command.get_name(), flags(command));
        let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage: ");
        page +=
            &format!("\n## {name}\n\n    {usage}\n\n{}.\n", escape(about.trim_end_matches('.')));
        if name != "serve" && own == serve_flags {
            own = vec!["- All flags of [`serve`](#serve).\n".to_owned()];
        } else if admin_flags.iter().all(|flag| own.contains(flag)) {
            own.retain(|flag| !admin_flags.contains(flag));
            own.push("- The [common admin flags](#common-admin-flags).\n".to_owned());
        }
        if !own.is_empty() {
            page += &format!("\n{}", own.concat());
        }
    }
    check("docs/reference/cli.md", &(page + "\n"));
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
