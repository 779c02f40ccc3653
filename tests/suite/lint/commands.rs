//! A value reaches a printed command only through `util::shell`, which quotes it.

use crate::lint::sources::{Source, assert_none, sources};

/// The first has templates for `fill_command`. The others have backquotes that start no command.
const EXEMPT: [&str; 5] = [
    "api/status/codes.rs",
    "api/status/conditions.rs",
    "admin/handlers/cancel_list.rs",
    "cli/settings_file.rs",
    "util/shell.rs",
];
/// How the commands of other programs start, and those that are printed without backquotes.
const COMMAND_STARTS: [&str; 6] =
    ["mqadmin ", "chown ", "chmod ", "install -", "curl ", "send --from "];

/// The commands that have both fixed words and a placeholder of `format!`.
fn interpolated_commands(source: &Source) -> Vec<String> {
    let code = Vec::from_iter(source.statements()).join("\n");
    let mut commands = Vec::from_iter(code.split('`').skip(1).step_by(2));
    for start in COMMAND_STARTS {
        for (at, _) in code.match_indices(start) {
            commands.extend(code[at..].split(['"', '`', ',', ';']).next());
        }
    }
    commands.retain(|command| command.contains('{') && command.contains(' '));
    commands.into_iter().map(|command| format!("{}: {command}", source.name)).collect()
}

#[test]
fn no_value_is_formatted_into_a_command() {
    let mut violations = Vec::new();
    for source in sources("src") {
        if !source.is_test() && !EXEMPT.contains(&source.name.as_str()) {
            violations.extend(interpolated_commands(&source));
        }
    }
    assert_none(&violations);
}

#[test]
fn the_lint_accepts_only_a_whole_command_as_a_placeholder() {
    for (text, count) in [
        (r#"format!("run `quota {topic} 5`")"#, 1),
        (r#"format!("chown -R {user} {}", dir)"#, 1),
        (r#"format!("run `{command}`, then `status --json`")"#, 0),
    ] {
        let source = Source { name: "example.rs".into(), text: text.into() };
        assert_eq!(interpolated_commands(&source).len(), count, "{text}");
    }
}
