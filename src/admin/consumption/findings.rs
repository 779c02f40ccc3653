//! Sums up the reports on consumer groups as the worst finding of a delivery, and of a message.

use super::delivery::{Delivery, deliveries_of};
use crate::api::consumption::{DeliveryReport, GroupReport, Verdict};
use crate::api::messages::{Finding, FindingKind, Message};
use crate::domain::runs::RunOutcome;
use crate::remoting::send::RETRY_PREFIX;

/// `None` if no group shows a problem.
pub(super) fn of_report(report: &DeliveryReport) -> Option<Finding> {
    let unknown = report.groups_unknown.as_ref().map(|_| FindingKind::Unknown);
    let kind = report.groups.iter().filter_map(of_group).min().or(unknown)?;
    let groups = report.groups.iter().filter(|it| of_group(it) == Some(kind));
    Some(Finding { kind, groups: groups.map(|it| it.group.clone()).collect() })
}

fn of_group(group: &GroupReport) -> Option<FindingKind> {
    if group.dead_letter == Verdict::Yes {
        return Some(FindingKind::DeadLetter);
    }
    if group.retries.is_some() || group.next_retry_ms.is_some() {
        return Some(FindingKind::Failed);
    }
    if group.passed == Verdict::No {
        return Some(FindingKind::NotPassed);
    }
    let is_unknown = [group.passed, group.dead_letter].contains(&Verdict::Unknown);
    (is_unknown || group.retries_unknown.is_some()).then_some(FindingKind::Unknown)
}

/// Sets the finding of each message. `reports` has one for each of the `checked` deliveries.
pub(crate) fn add(messages: &mut [Message], checked: &[Delivery], reports: &[DeliveryReport]) {
    for message in messages {
        let deliveries = deliveries_of(message);
        let reported = deliveries.iter().filter_map(|it| of_delivery(it, checked, reports));
        let worst = reported.chain(before_delivery(message)).min_by_key(|it| it.kind);
        message.finding = worst.map(Box::new);
    }
}

fn before_delivery(message: &Message) -> Option<Finding> {
    let mut runs = message.series.iter().flat_map(|it| &it.runs);
    if runs.any(|it| it.run.outcome == RunOutcome::Expired) {
        return Some(Finding { kind: FindingKind::ExpiredRun, groups: Vec::new() });
    }
    let group = message.topic.as_ref()?.strip_prefix(RETRY_PREFIX)?;
    let failed = Finding { kind: FindingKind::Failed, groups: vec![group.to_owned()] };
    message.state.is_held().then_some(failed)
}

fn of_delivery(
    delivery: &Delivery,
    checked: &[Delivery],
    reports: &[DeliveryReport],
) -> Option<Finding> {
    let latest = checked.iter().zip(reports).find(|(it, _)| it.is_same_message(delivery));
    let was_sent_again =
        latest.is_some_and(|(it, _)| it.retry_group().is_none() && it.due_ms > delivery.due_ms);
    if was_sent_again {
        return None;
    }
    let report = latest.map(|(_, report)| report);
    let Some(group) = delivery.retry_group() else { return report?.finding.clone() };
    // A retry is a failure by itself.
    let mut groups = report.into_iter().flat_map(|it| &it.groups);
    let is_dead = groups.any(|it| it.group == group && it.dead_letter == Verdict::Yes);
    let kind = if is_dead { FindingKind::DeadLetter } else { FindingKind::Failed };
    Some(Finding { kind, groups: vec![group.to_owned()] })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::consumption::delivery::latest_deliveries;
    use crate::api::messages::{Delivered, MessageState};

    fn delivered(due_ms: i64, topic: &str, unique_key: &str) -> Message {
        Message {
            state: MessageState::Delivered,
            topic: Some(topic.into()),
            unique_key: Some(unique_key.into()),
            due_ms: Some(due_ms),
            delivered: Some(Delivered::default()),
            ..Message::default()
        }
    }

    /// The findings if the group `pay` has passed the one delivery that is checked.
    fn kinds(mut messages: Vec<Message>, dead_letter: Verdict) -> Vec<Option<FindingKind>> {
        let passed = GroupReport { passed: Verdict::Yes, ..GroupReport::default() };
        let groups = vec![GroupReport { group: "pay".into(), dead_letter, ..passed }];
        let mut report = DeliveryReport { groups, ..DeliveryReport::default() };
        report.finding = of_report(&report);
        let checked = latest_deliveries(&messages, 5);
        assert_eq!(checked.len(), 1);
        add(&mut messages, &checked, &[report]);
        messages.into_iter().map(|it| Some(it.finding?.kind)).collect()
    }

    #[test]
    fn retries_show_how_their_message_has_ended_unless_it_was_sent_again() {
        use FindingKind::{DeadLetter, Failed};
        let retries = vec![
            delivered(20, "%RETRY%pay", "K-retry-1"),
            delivered(30, "%RETRY%pay", "K-retry-2"),
        ];
        assert_eq!(kinds(retries.clone(), Verdict::Yes), [Some(DeadLetter); 2]);
        assert_eq!(kinds(retries.clone(), Verdict::No), [Some(Failed); 2]);
        let sends = vec![delivered(10, "Orders", "K"), delivered(40, "Orders", "K")];
        let all = [retries, sends].concat();
        assert_eq!(kinds(all.clone(), Verdict::No), [None; 4]);
        assert_eq!(kinds(all, Verdict::Yes), [None, None, None, Some(DeadLetter)]);
    }
}
