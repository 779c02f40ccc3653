//! The second part of `find`: what the consumer groups have done with a delivered message, or with
//! the runs of a series. It never changes the exit code.

use serde_json::Value;

use super::connection::AdminOptions;
use super::render::run_line;
use crate::api::client::{Request, Response};
use crate::api::consumption::{
    Consumption, ConsumptionQuery, DeliveryReport, GroupReport, Verdict, WhyUnknown,
};
use crate::api::messages::{Message, Messages};
use crate::api::path;
use crate::cli::text::{Text, escaped};
use crate::domain::runs::RunOutcome;
use crate::remoting::send::is_retry_topic;

const LABEL: &str = "consumers";
const NO_PROOF: &str = "an offset that has passed a message does not prove that it was handled";

/// Adds to the text and to the JSON of a lookup, if it has found one message to ask about.
pub(super) async fn add(
    proxy: &AdminOptions,
    found: &Response,
    text: &mut String,
    json: &mut Value,
) {
    let Ok(found) = found.json::<Messages>() else { return };
    let Some(message) = subject(&found.messages) else { return };
    let mut lines = Text::default();
    let (field, value) = match request(proxy, &message.id).await {
        Ok(consumption) => {
            mark_runs(message, &consumption, text);
            render(&consumption, &mut lines);
            ("consumption", serde_json::to_value(consumption).unwrap_or_default())
        }
        Err(why) => {
            lines.line(format!("{LABEL:<10} unknown: {why}"));
            ("consumptionError", Value::String(why))
        }
    };
    text.push_str(&lines.0);
    if let Some(fields) = json.as_object_mut() {
        fields.insert(field.to_owned(), value);
    }
}

/// The only series that is running, or else the only message that has a delivery. The retries of a
/// message do not count.
fn subject(messages: &[Message]) -> Option<&Message> {
    let mut candidates = Vec::from_iter(messages.iter().filter(|it| has_delivery(it)));
    if candidates.iter().any(|it| it.state.is_held()) {
        candidates.retain(|it| it.state.is_held());
    }
    if candidates.len() > 1 {
        candidates.retain(|it| !is_retry_topic(it.topic.as_deref().unwrap_or("").as_bytes()));
    }
    match candidates[..] {
        [only] => Some(only),
        _ => None,
    }
}

fn has_delivery(message: &Message) -> bool {
    let mut runs = message.series.iter().flat_map(|it| &it.runs);
    message.delivered.is_some() || runs.any(|it| it.run.outcome == RunOutcome::Delivered)
}

async fn request(proxy: &AdminOptions, id: &str) -> Result<Consumption, String> {
    let request = Request::get(path::CONSUMPTION).query(&ConsumptionQuery { id: id.to_owned() });
    let response = proxy.send(request).await.map_err(|err| format!("{err:#}"))?;
    response.json().map_err(|problem| problem.detail)
}

/// Adds the worst finding about each run to the run's own line.
fn mark_runs(message: &Message, consumption: &Consumption, text: &mut String) {
    for described in message.series.iter().flat_map(|it| &it.runs) {
        let due_ms = Some(described.run.due_ms);
        let delivery = consumption.deliveries.iter().find(|it| it.run_due_ms == due_ms);
        if let Some(finding) = delivery.and_then(worst_finding) {
            let marked = escaped(&run_line(described, Some(finding.as_str())));
            *text = text.replacen(&run_line(described, None), &marked, 1);
        }
    }
}

/// With the groups to which it applies. `None` if no group shows a problem.
fn worst_finding(delivery: &DeliveryReport) -> Option<String> {
    type Applies = fn(&GroupReport) -> bool;
    let worst_first: [(&str, Applies); 4] = [
        ("DEAD LETTER", |it| it.dead_letter == Verdict::Yes),
        ("FAILED at least once", |it| it.retries.is_some() || it.next_retry_ms.is_some()),
        ("NOT PASSED", |it| it.passed == Verdict::No),
        ("unknown", |it| {
            [it.passed, it.dead_letter].contains(&Verdict::Unknown) || it.retries_unknown.is_some()
        }),
    ];
    for (finding, applies) in worst_first {
        let groups = delivery.groups.iter().filter(|it| applies(it));
        let names = Vec::from_iter(groups.map(|it| it.group.as_str()));
        if !names.is_empty() {
            return Some(format!("{finding} ({})", names.join(", ")));
        }
    }
    if delivery.groups_unknown.is_some() { Some("unknown".to_owned()) } else { None }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::messages::{Delivered, MessageState};

    #[test]
    fn asks_only_about_a_single_delivered_message() {
        let pending = Message::default();
        let delivered = |topic: &str| Message {
            state: MessageState::Delivered,
            topic: Some(topic.into()),
            delivered: Some(Delivered::default()),
            ..Message::default()
        };
        let (order, retry) = (delivered("Orders"), delivered("%RETRY%pay"));
        let chosen = |messages: &[&Message]| {
            let messages = Vec::from_iter(messages.iter().map(|it| (*it).clone()));
            subject(&messages).cloned()
        };
        assert_eq!(chosen(&[&pending]), None);
        assert_eq!(chosen(&[&order, &order]), None);
        assert_eq!(chosen(&[&retry]), Some(retry.clone()));
        assert_eq!(chosen(&[&retry, &pending, &order]), Some(order.clone()));
    }
}
