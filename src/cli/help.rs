//! Keeps the help readable: groups the commands, and fits `serve -h` on one screen.

use std::fmt::Write;

use clap::Command;

const GROUPS: [(&str, &[&str]); 8] = [
    ("Run the proxy", &["serve", "check", "health"]),
    ("Messages", &["find", "list", "cancel", "reschedule", "undo", "send", "expired"]),
    ("Monitoring", &["status", "topics", "brokers", "forecast", "observed", "audit"]),
    (
        "Delivery control",
        &["pause", "resume", "skip", "run", "rate", "quota", "redirect", "parked", "redrive"],
    ),
    ("Backup and migration", &["export", "import", "evacuate", "migrate", "handoff", "peers"]),
    ("High availability", &["journal"]),
    ("Offline checks", &["inspect", "verify"]),
    ("Tools", &["bench", "completions", "man"]),
];

const FIRST_DEPLOYMENT_FLAGS: [&str; 7] =
    ["namesrv", "listen", "advertise", "broker-ports", "data-dir", "admin-token-file", "admin"];

/// Limits `-h` of `serve` and `check` to the flags of a first deployment.
pub(super) fn shorten(command: Command) -> Command {
    if !matches!(command.get_name(), "serve" | "check") {
        return command;
    }
    let footer = "--help has examples and all flags, including high availability, TLS and ACL.";
    command.after_help(footer).mut_args(|flag| {
        let is_shown = FIRST_DEPLOYMENT_FLAGS.contains(&flag.get_long().unwrap_or_default());
        // The man page describes a flag that is hidden from `-h` only if it has a long help.
        let help = flag.get_long_help().or(flag.get_help()).cloned().unwrap_or_default();
        flag.long_help(help).hide_short_help(!is_shown)
    })
}

/// Clap would list all commands under a single heading.
pub(super) fn group_commands(command: Command) -> Command {
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
        _ = writeln!(template, "{header}{heading}:{header:#}");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.cloned().unwrap_or_default();
            _ = writeln!(template, "  {literal}{name:<11}{literal:#}  {about}");
        }
        template.push('\n');
    }
    _ = write!(template, "{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_short_help_omits_flags() {
        for name in ["serve", "check"] {
            let root = crate::cli::command();
            let mut command = root.find_subcommand(name).unwrap().clone().term_width(100);
            let short = command.render_help().to_string();
            assert!(short.lines().count() <= 40, "{short}");
            for flag in FIRST_DEPLOYMENT_FLAGS {
                assert!(short.contains(&format!("  --{flag} <")), "--{flag}: {short}");
            }
            let long = command.render_long_help().to_string();
            for flag in command.get_arguments() {
                assert!(long.contains(&flag.to_string()), "{flag}");
            }
            let mut page = Vec::new();
            clap_mangen::Man::new(command).render_options_section(&mut page).unwrap();
            assert!(String::from_utf8(page).unwrap().contains("Topics with strict ordering"));
        }
    }

    #[test]
    fn every_visible_command_is_in_one_group() {
        let command = crate::cli::command();
        let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }
}
