//! Decides which of several messages a conclusion is about.

use std::cmp::Reverse;

use crate::api::messages::{FindingKind, Message, MessageState};
use crate::domain::ending::EndedAs;

/// The most urgent comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    DeadLetter,
    Stuck,
    Expired,
    Late,
    Failed,
    NotConsumed,
    Unknown,
    Skipped,
    Waiting,
    Completed,
    Replaced,
}

/// The index of the most urgent message, or of the latest among equals.
pub(super) fn worst(messages: &[Message]) -> Option<usize> {
    let ranked = messages.iter().enumerate().filter(|(_, it)| !was_renewed(it, messages));
    ranked.min_by_key(|&(_, it)| (urgency(it), Reverse(&it.accepted))).map(|(index, _)| index)
}

/// The delivery of a saved expired message makes a new one, which tells how it has gone on.
fn was_renewed(message: &Message, all: &[Message]) -> bool {
    let is_renewal = |other: &Message| {
        (&other.topic, &other.unique_key) == (&message.topic, &message.unique_key)
            && other.due_ms > message.due_ms
    };
    message.ended_as == Some(EndedAs::Expired)
        && message.unique_key.as_ref().is_some_and(|key| !key.is_empty())
        && all.iter().any(is_renewal)
}

fn urgency(message: &Message) -> Urgency {
    let of_state = match (message.state, message.ended_as) {
        (MessageState::Parked | MessageState::InDoubt, _) => Urgency::Stuck,
        (MessageState::Overdue | MessageState::InFlight, _) => Urgency::Late,
        (MessageState::Pending, _) if message.skipped_by().is_some() => Urgency::Skipped,
        (MessageState::Pending, _) => Urgency::Waiting,
        (_, Some(EndedAs::Expired)) => Urgency::Expired,
        (_, Some(EndedAs::Replaced)) => Urgency::Replaced,
        (_, None) => Urgency::Completed,
    };
    let of_finding = match message.finding.as_ref().map(|it| it.kind) {
        // A later registration of a series has its runs too.
        _ if of_state == Urgency::Replaced => of_state,
        Some(FindingKind::DeadLetter) => Urgency::DeadLetter,
        Some(FindingKind::ExpiredRun) => Urgency::Expired,
        Some(FindingKind::Failed) => Urgency::Failed,
        Some(FindingKind::NotPassed) => Urgency::NotConsumed,
        Some(FindingKind::Unknown) => Urgency::Unknown,
        None => of_state,
    };
    of_state.min(of_finding)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::messages::Finding;

    #[test]
    fn the_worst_message_is_chosen_wherever_it_is_listed() {
        use MessageState::{Cancelled, Delivered, Overdue, Parked, Pending};
        let message = |state| Message { state, ..Message::default() };
        let ended = |ended_as| Message { ended_as: Some(ended_as), ..message(Cancelled) };
        let delivered = |kind| Message {
            finding: Some(Box::new(Finding { kind, groups: Vec::new() })),
            ..message(Delivered)
        };
        let worst_first = [
            delivered(FindingKind::DeadLetter),
            message(Parked),
            ended(EndedAs::Expired),
            message(Overdue),
            delivered(FindingKind::Failed),
            message(Pending),
            Message { accepted: Some("2027-01-02".into()), ..message(Cancelled) },
            Message { accepted: Some("2027-01-01".into()), ..message(Delivered) },
            ended(EndedAs::Replaced),
        ];
        for [worse, better] in worst_first.array_windows::<2>().cloned() {
            assert_eq!(worst(&[worse.clone(), better.clone()]), Some(0), "{worse:?}");
            assert_eq!(worst(&[better, worse]), Some(1));
        }
        assert_eq!(worst(&[]), None);
    }

    #[test]
    fn an_expired_message_yields_to_its_later_delivery() {
        let delivered = |key: &str, due_ms| Message {
            state: MessageState::Delivered,
            unique_key: Some(key.into()),
            due_ms: Some(due_ms),
            ..Message::default()
        };
        let expired = Message {
            state: MessageState::Cancelled,
            ended_as: Some(EndedAs::Expired),
            ..delivered("K", 10)
        };
        assert_eq!(worst(&[expired.clone(), delivered("K", 20)]), Some(1));
        assert_eq!(worst(&[expired.clone(), delivered("K", 5)]), Some(0));
        assert_eq!(worst(&[expired, delivered("other", 20)]), Some(0));
    }
}
