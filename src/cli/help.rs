//! Groups the commands in the top-level help, which clap would list under a single heading.

use std::fmt::Write;

use clap::Command;

const GROUPS: [(&str, &[&str]); 8] = [
    ("Run the proxy", &["serve", "check", "health"]),
    ("Messages", &["find", "list", "cancel", "reschedule", "send"]),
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
