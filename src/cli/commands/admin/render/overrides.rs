//! Formats the overrides of a status, each with the command that removes it.

use super::command_completer::CommandCompleter;
use super::{Text, cell, json_name, named, nonzero, series_pause};
use crate::api::series::SeriesPause;
use crate::api::status::{ActiveOverride, OverrideKind};
use crate::util::shell::ShellCommand;
use crate::util::text::plural;

const MAX_ROWS: usize = 50;

pub(super) fn render(all: &[ActiveOverride], text: &mut Text) {
    if all.is_empty() {
        return;
    }
    let (shown, others) = all.split_at(all.len().min(MAX_ROWS));
    let completer = CommandCompleter::current();
    text.line("");
    text.table(shown, |it| {
        [
            ("OVERRIDE", json_name(it.kind)),
            ("OF", cell(&it.subject)),
            ("NAME", it.name.clone()),
            ("MISSING AT", Some(it.missing_at.join(", "))),
            ("DETAILS", details(it)),
            ("REMOVE WITH", removal(it).map(|it| completer.complete(&it.to_string()))),
        ]
    });
    text.optional("further overrides in --json", nonzero(others.len()));
}

pub(super) fn topic_pause(pause: &SeriesPause) -> Option<String> {
    let until = Text::date(pause.until.as_ref()?);
    let reason = named(":", Some(&pause.reason)).unwrap_or_default();
    Some(format!("until {until}, by {}{reason}", pause.by))
}

fn details(entry: &ActiveOverride) -> Option<String> {
    match entry.kind {
        OverrideKind::Pause => topic_pause(entry.pause.as_ref()?),
        OverrideKind::SeriesPause => entry.pause.as_ref().map(series_pause),
        OverrideKind::RateLimit => Some(format!("{} per second and proxy", entry.limit?)),
        OverrideKind::Quota => Some(format!("{} per proxy", plural(entry.limit?, "message"))),
        OverrideKind::Redirect => named("to", entry.to.as_ref()),
        OverrideKind::Other => None,
    }
}

fn removal(entry: &ActiveOverride) -> Option<ShellCommand> {
    if entry.needs_operator {
        return None;
    }
    let for_topic = |name: &'static str| ShellCommand::new(name).topic(&entry.subject);
    match entry.kind {
        OverrideKind::Pause => Some(for_topic("resume")),
        OverrideKind::SeriesPause => Some(for_topic("resume").flag("--name", entry.name.as_ref()?)),
        OverrideKind::RateLimit => Some(for_topic("rate").argument("off")),
        OverrideKind::Quota => Some(for_topic("quota").argument("off")),
        OverrideKind::Redirect => {
            Some(ShellCommand::new("redirect").argument(&entry.subject).argument("off"))
        }
        OverrideKind::Other => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_team_sees_its_quota_without_a_command_that_it_may_not_run() {
        let quota = ActiveOverride {
            kind: OverrideKind::Quota,
            subject: "Orders".into(),
            limit: Some(1),
            ..ActiveOverride::default()
        };
        assert_eq!(details(&quota).as_deref(), Some("1 message per proxy"));
        assert!(removal(&quota).is_some());
        assert!(removal(&ActiveOverride { needs_operator: true, ..quota }).is_none());
    }
}
