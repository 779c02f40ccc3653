//! Describes what a named send has done, from the report in the proxy's response.

use anyhow::bail;

use super::SendOutcome;
use crate::api::names::TopicAndName;
use crate::cli::text::Text;
use crate::clock::EpochMs;
use crate::intercept::cancel_outcome::CancelOutcome;
use crate::intercept::name_report::{NameReport, Replaceable, ReportedMessage};
use crate::intercept::schedule::{KEPT_REMARK, NameMode};
use crate::remoting::command::Command;
use crate::util::shell::ShellCommand;

const NOT_PENDING: &str = "no message of this name is pending any more";
const UNREPORTED: &str = "this proxy is too old to say what it has replaced; check with `find`";

/// The report of a send that the proxy has not applied, because of what is pending.
pub(super) fn blocked_report(response: &Command) -> Option<NameReport> {
    NameReport::of(&response.header).filter(|it| it.blocked_by.is_some())
}

pub(super) fn describe_blocked(report: &NameReport) -> anyhow::Result<(SendOutcome, String)> {
    let TopicAndName { topic, name } = &report.of;
    if report.blocked_by == Some(Replaceable::Single) {
        let command = ShellCommand::new("run").topic(topic).flag("--name", name);
        bail!(
            "nothing was sent: {name} is a series, which this message would end; deliver an extra \
             occurrence with `{command}`, or end the series by adding --mode replace"
        );
    }
    let pending = if report.had_series { "series" } else { "message" };
    let line = format!("not stored: skipped {name} of {topic}, which has a pending {pending}");
    Ok((SendOutcome::Skipped, line))
}

/// For a proxy's response with code 0. `due_ms` is the requested time, for a proxy that reports none.
pub(super) fn describe_applied(
    response: &Command,
    id: &str,
    mode: NameMode,
    due_ms: EpochMs,
) -> (SendOutcome, String) {
    if response.remark() == KEPT_REMARK {
        return (SendOutcome::Skipped, format!("not stored  id {id}: {KEPT_REMARK}"));
    }
    let report = NameReport::of(&response.header);
    let effects = match &report {
        Some(report) => effects_of(report, mode),
        None if matches!(mode, NameMode::Keep | NameMode::Cancel) => Vec::new(),
        None => vec![UNREPORTED.to_owned()],
    };
    let effects = effects.join("; ");
    if mode == NameMode::Cancel {
        let line = match report {
            Some(NameReport { of, had_message: false, .. }) => {
                format!("nothing to cancel: no message of this name is pending in {}", of.topic)
            }
            _ if effects.is_empty() => NOT_PENDING.to_owned(),
            _ => effects,
        };
        let outcome = CancelOutcome::of(&response.header).describe();
        return (SendOutcome::Sent, format!("{line}; outcome: {outcome}"));
    }
    let state = if mode == NameMode::Repeat { "repeats from" } else { "held until" };
    let due = Text::time(report.and_then(|it| it.due_ms).unwrap_or(due_ms));
    let separator = if effects.is_empty() { "" } else { ": " };
    (SendOutcome::Sent, format!("{state} {due}  id {id}{separator}{effects}"))
}

fn effects_of(report: &NameReport, mode: NameMode) -> Vec<String> {
    let mut effects = Vec::from_iter(report.withdrawn.iter().map(|it| effect_on(it, mode)));
    if report.had_series && !report.withdrawn.iter().any(|it| it.is_series) {
        let verb = if mode == NameMode::Repeat { "replaced" } else { "ended" };
        effects.push(format!("{verb} the series of this name"));
    }
    if report.is_paused {
        let TopicAndName { topic, name } = &report.of;
        let command = ShellCommand::new("resume").topic(topic).flag("--name", name);
        effects.push(format!("a pause skips that occurrence; lift it with `{command}`"));
    }
    effects
}

fn effect_on(old: &ReportedMessage, mode: NameMode) -> String {
    let (id, due) = (&old.id, Text::time(old.due_ms));
    let effect = match (old.is_series, mode) {
        (true, NameMode::Repeat) => match old.differences.as_deref() {
            None => format!("replaced the series {id}"),
            Some([]) => format!("replaced the series {id}, with nothing changed"),
            Some(parts) => {
                format!("replaced the series {id}, and changed its {}", parts.join(", "))
            }
        },
        (true, _) => format!("ended the series {id}, which was next due {due}"),
        (false, NameMode::Cancel) => format!("cancelled {id}, which was due {due}"),
        (false, _) => format!("replaced {id}, which was due {due}"),
    };
    if old.may_arrive { format!("{effect} (a broker may already have it)") } else { effect }
}
