//! The deliveries of a message: its own, or the runs of a series.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::api::messages::Message;
use crate::dispatch::forward::occurrence_key_of;
use crate::domain::runs::RunOutcome;
use crate::intercept::hold::RETRY_KEY_INFIX;
use crate::remoting::send::{RETRY_PREFIX, is_retry_topic};

/// What the proxies know about one delivery.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Delivery {
    pub(crate) id: String,
    pub(crate) topic: String,
    pub(crate) tag: Option<String>,
    pub(crate) due_ms: Option<i64>,
    pub(crate) run_due_ms: Option<i64>,
    /// Without a position, it is only the likeliest broker.
    pub(crate) broker: String,
    /// The queue and the offset. A run has none.
    pub(crate) position: Option<(i32, u64)>,
    /// The keys that the broker may have for it, the likeliest first.
    pub(crate) unique_keys: Vec<String>,
    /// The due times of the retries that proxies hold, by retry topic.
    pub(crate) waiting_retries: BTreeMap<String, i64>,
}

impl Delivery {
    /// The consumer group, if this is a retry.
    pub(super) fn retry_group(&self) -> Option<&str> {
        self.topic.strip_prefix(RETRY_PREFIX)
    }

    /// Whether `other` delivers the same message: once more, or as one of its retries.
    pub(super) fn is_same_message(&self, other: &Self) -> bool {
        let Some(key) = self.unique_keys.first() else {
            return (&self.id, self.due_ms) == (&other.id, other.due_ms);
        };
        let is_its_retry = self.retry_group().is_none() && other.retry_group().is_some();
        other.unique_keys.first() == Some(key) && (self.topic == other.topic || is_its_retry)
    }
}

/// The latest delivery of up to `limit` messages, newest first. The report on a message covers its
/// retries, so a retry counts only without its original, and comes last.
pub(crate) fn latest_deliveries(messages: &[Message], limit: usize) -> Vec<Delivery> {
    let mut all = Vec::from_iter(messages.iter().flat_map(deliveries_of));
    all.sort_by_key(|it| (it.retry_group().is_some(), Reverse(it.due_ms)));
    let mut latest: Vec<Delivery> = Vec::new();
    for delivery in all {
        if latest.len() < limit && !latest.iter().any(|it| it.is_same_message(&delivery)) {
            latest.push(delivery);
        }
    }
    latest
}

/// Newest first.
pub(super) fn deliveries_of(message: &Message) -> Vec<Delivery> {
    let Some(topic) = &message.topic else { return Vec::new() };
    let common = Delivery {
        id: message.id.clone(),
        topic: topic.clone(),
        tag: message.tag.clone(),
        due_ms: message.due_ms,
        broker: message.broker.clone().unwrap_or_default(),
        ..Delivery::default()
    };
    let mut all = Vec::new();
    if let Some(delivered) = &message.delivered {
        all.push(Delivery {
            run_due_ms: message.series.as_ref().and(message.due_ms),
            broker: delivered.broker.clone(),
            position: delivered.offset.map(|offset| (delivered.queue, offset)),
            unique_keys: unique_keys(message, topic),
            ..common.clone()
        });
    }
    for described in message.series.iter().flat_map(|it| &it.runs) {
        let run_due_ms = Some(described.run.due_ms);
        let is_listed = all.iter().any(|it: &Delivery| it.run_due_ms == run_due_ms);
        if described.run.outcome == RunOutcome::Delivered && !is_listed {
            let unique_keys = vec![described.unique_key.clone()];
            all.push(Delivery { due_ms: run_due_ms, run_due_ms, unique_keys, ..common.clone() });
        }
    }
    all
}

/// A series completes with its last occurrence, which has a key of its own. A lookup in the history
/// does not show whether a named message was a series.
fn unique_keys(message: &Message, topic: &str) -> Vec<String> {
    let mut keys = Vec::new();
    if let (Some(key), None) = (&message.unique_key, &message.series) {
        match key.rsplit_once(RETRY_KEY_INFIX) {
            Some((original, _)) if is_retry_topic(topic.as_bytes()) => keys.push(original.into()),
            _ if key.is_empty() => {}
            _ => keys.push(key.clone()),
        }
    }
    let may_be_series = message.series.is_some() || message.history_only;
    if may_be_series && let (Some(name), Some(due_ms)) = (&message.name, message.due_ms) {
        keys.push(occurrence_key_of(topic.as_bytes(), name, due_ms));
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::messages::{Delivered, Series};
    use crate::api::series::DescribedRun;
    use crate::domain::runs::Run;

    fn delivered(topic: &str, unique_key: &str) -> Message {
        Message {
            topic: Some(topic.into()),
            unique_key: Some(unique_key.into()),
            due_ms: Some(30),
            delivered: Some(Delivered { broker: "b".into(), queue: 1, offset: Some(7) }),
            ..Message::default()
        }
    }

    fn keys(message: &Message) -> Vec<String> {
        deliveries_of(message).into_iter().flat_map(|it| it.unique_keys).collect()
    }

    #[test]
    fn a_retry_has_the_key_of_its_original() {
        assert_eq!(keys(&delivered("%RETRY%pay", "K-retry-2")), ["K"]);
        assert_eq!(keys(&delivered("Orders", "K-retry-2")), ["K-retry-2"]);
        assert!(keys(&delivered("Orders", "")).is_empty());
    }

    #[test]
    fn a_message_counts_with_its_latest_delivery() {
        let at = |due_ms, topic, key| Message { due_ms: Some(due_ms), ..delivered(topic, key) };
        let messages = [
            at(10, "Orders", "K"),
            at(20, "%RETRY%pay", "K-retry-1"),
            at(30, "Orders", "K"),
            at(40, "%RETRY%pay", "L-retry-1"),
            at(50, "%RETRY%pay", "L-retry-2"),
            at(45, "%RETRY%sms", "L-retry-1"),
        ];
        let due_times = |limit| {
            Vec::from_iter(latest_deliveries(&messages, limit).iter().filter_map(|it| it.due_ms))
        };
        assert_eq!(due_times(5), [30, 50, 45]);
        assert_eq!(due_times(1), [30]);
    }

    #[test]
    fn a_series_has_its_last_occurrence_and_its_delivered_runs() {
        let run = |due_ms: i64, outcome| DescribedRun {
            run: Run { due_ms, lateness_ms: 0, outcome, merged: false, count: 1 },
            unique_key: format!("run-{due_ms}"),
        };
        let runs = vec![
            run(30, RunOutcome::Delivered),
            run(20, RunOutcome::Skipped),
            run(10, RunOutcome::Delivered),
        ];
        let last = occurrence_key_of(b"Jobs", "job", 30);
        let named = Message { name: Some("job".into()), ..delivered("Jobs", "K") };
        let series =
            Message { series: Some(Series { runs, ..Series::default() }), ..named.clone() };
        assert_eq!(keys(&series), [last.as_str(), "run-10"]);
        assert_eq!(keys(&named), ["K"]);
        assert_eq!(keys(&Message { history_only: true, ..named }), ["K", last.as_str()]);
    }
}
