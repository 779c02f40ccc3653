//! The last part of `find`: what the consumer groups have done with a delivered message, or with the
//! runs of a series. It never changes the exit code.

use super::render::{finding, run_line};
use crate::api::consumption::{Consumption, DeliveryReport, GroupReport, Verdict, WhyUnknown};
use crate::api::messages::Message;
use crate::api::search::FindResult;
use crate::cli::text::{Text, escaped};

const LABEL: &str = "consumers";
const NO_PROOF: &str = "an offset that has passed a message does not prove that it was handled";

/// `text` has the messages of `result`.
pub(super) fn add(result: &FindResult, text: &mut Text) {
    if let Some(consumption) = &result.consumption {
        for message in &result.found.messages {
            mark_runs(message, consumption, &mut text.0);
        }
        render(consumption, text);
    }
    if let Some(why) = &result.consumption_error {
        text.line(format!("{LABEL:<10} unknown: {why}"));
    }
}

/// Adds the worst finding about each run to the run's own line.
fn mark_runs(message: &Message, consumption: &Consumption, text: &mut String) {
    for described in message.series.iter().flat_map(|it| &it.runs) {
        let due_ms = Some(described.run.due_ms);
        let delivery = consumption.deliveries.iter().find(|it| it.run_due_ms == due_ms);
        if let Some(worst) = delivery.and_then(|it| it.finding.as_ref()) {
            let marked = escaped(&run_line(described, Some(finding(worst).as_str())));
            *text = text.replacen(&run_line(described, None), &marked, 1);
        }
    }
}

fn render(consumption: &Consumption, text: &mut Text) {
    for delivery in &consumption.deliveries {
        text.line(format!("{LABEL:<10} {}", heading(delivery)));
        for group in &delivery.groups {
            text.line(format!("{:<10} {}: {}", "  group", group.group, findings(group).join("; ")));
        }
        if delivery.more_groups > 0 {
            let count = delivery.more_groups;
            text.line(format!("{:<10} {count} more groups were not looked up", ""));
        }
    }
    if consumption.more {
        text.line(format!("{LABEL:<10} of earlier messages were not looked up"));
    }
    let mut groups = consumption.deliveries.iter().flat_map(|it| &it.groups);
    if groups.any(|it| it.passed == Verdict::Yes) {
        text.line(format!("{:<10} {NO_PROOF}", "note"));
    }
}

fn heading(delivery: &DeliveryReport) -> String {
    let subject = match delivery.run_due_ms {
        Some(due_ms) => format!("of the run at {}", Text::time(due_ms)),
        None => format!("of message {}", delivery.id),
    };
    match &delivery.groups_unknown {
        Some(why) => format!("{subject}: unknown: {why}"),
        None if delivery.groups.is_empty() => {
            format!("{subject}: the broker knows no consumer group of {}", delivery.topic)
        }
        None => subject,
    }
}

/// A failure comes first.
fn findings(group: &GroupReport) -> Vec<String> {
    let mut all = Vec::new();
    if group.dead_letter == Verdict::Yes {
        let since = group.dead_letter_ms.map(Text::time).unwrap_or_default();
        all.push(format!("DEAD LETTER since {since}"));
    }
    if let Some(retries) = group.retries {
        all.push(format!("FAILED, and reached retry {retries}"));
    }
    if let Some(due_ms) = group.next_retry_ms {
        all.push(format!("FAILED, and a retry is due at {}", Text::time(due_ms)));
    }
    if let Some(why) = &group.retries_unknown {
        all.push(unknown("retries", Some(why)));
    }
    all.push(match group.passed {
        Verdict::Yes => "its offset has passed the message".to_owned(),
        Verdict::No => {
            let earlier = group.earlier_messages.unwrap_or_default();
            format!("its offset has NOT PASSED the message, with {earlier} before it")
        }
        Verdict::Unknown => unknown("offset", group.passed_unknown.as_ref()),
    });
    all.extend(group.lag.map(|lag| format!("{lag} behind in this queue")));
    if group.offline {
        all.push("no consumer is connected".to_owned());
    }
    if group.tag_excluded {
        all.push("its subscription EXCLUDES the message's tag".to_owned());
    }
    match group.dead_letter {
        Verdict::Yes => {}
        Verdict::No => all.push("no dead letter".to_owned()),
        Verdict::Unknown if group.dead_letter_unknown == group.passed_unknown => {
            all.push("dead letter unknown for the same reason".to_owned());
        }
        Verdict::Unknown => all.push(unknown("dead letter", group.dead_letter_unknown.as_ref())),
    }
    all
}

fn unknown(subject: &str, why: Option<&WhyUnknown>) -> String {
    match why {
        Some(why) => format!("{subject} unknown: {why}"),
        None => format!("{subject} unknown"),
    }
}
