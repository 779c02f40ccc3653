//! Finds out from the brokers what has happened after a delivery. It stores nothing.

pub(super) mod delivery;
pub(super) mod findings;
mod verdict;

use futures_util::future::join_all;

use self::delivery::Delivery;
use self::verdict::{GroupFacts, Position};
use crate::api::consumption::{DeliveryReport, GroupReport, UnknownCause, WhyUnknown};
use crate::api::messages::Delivered;
use crate::remoting::send::RETRY_PREFIX;
use crate::upstream::consumer_queries::{Answer, ConsumerQueries, QueueId, StoredCopy};

const MAX_GROUPS: usize = 32;
const DEAD_LETTER_PREFIX: &str = "%DLQ%";
/// How much the clocks of two brokers may differ before a dead letter seems to precede its message.
const MAX_CLOCK_SKEW_MS: i64 = 5_000;

/// Where a delivery is, as far as the history and the brokers' indexes tell.
struct Location {
    broker: String,
    unique_key: Option<String>,
    position: Answer<Position>,
    /// If the index has the message, it would also have a later dead letter.
    indexed: Answer<Found>,
}

/// A message in the index of one broker.
struct Found {
    broker: String,
    copy: StoredCopy,
}

impl Found {
    /// A message that is sent again keeps its unique key. The retries and the dead letter of the
    /// earlier send say nothing about it.
    fn precedes(&self, other: &Self) -> bool {
        if self.broker == other.broker {
            self.copy.log_offset < other.copy.log_offset
        } else {
            self.copy.stored_ms.saturating_add(MAX_CLOCK_SKEW_MS) < other.copy.stored_ms
        }
    }
}

/// A search for the latest message with a unique key.
#[derive(Clone, Copy)]
struct KeySearch<'a> {
    queries: &'a ConsumerQueries,
    topic: &'a str,
    key: &'a str,
    /// Leaves out the messages that precede this one.
    since: Option<&'a Found>,
}

impl KeySearch<'_> {
    async fn at(self, broker: &str) -> Answer<Option<Found>> {
        let latest = self.queries.find(broker, self.topic, self.key).await?.pop();
        let found = latest.map(|copy| Found { broker: broker.to_owned(), copy });
        Ok(found.filter(|it| self.since.is_none_or(|since| !it.precedes(since))))
    }

    /// Asks the likeliest broker, and then the topic's other brokers. `None` needs all their answers.
    async fn anywhere(self, likeliest: &str) -> Answer<Option<Found>> {
        let mut failure = match self.at(likeliest).await {
            Ok(Some(found)) => return Ok(Some(found)),
            Ok(None) => None,
            Err(why) => Some(why),
        };
        let mut others = self.queries.brokers_of(self.topic).await?;
        others.remove(likeliest);
        let mut lookups = Vec::new();
        for broker in &others {
            lookups.push(self.at(broker));
        }
        for answer in join_all(lookups).await {
            match answer {
                Ok(Some(found)) => return Ok(Some(found)),
                Ok(None) => {}
                Err(why) => failure = failure.or(Some(why)),
            }
        }
        match failure {
            Some(why) => Err(why),
            None => Ok(None),
        }
    }
}

/// Whether a broker's index has a message with this unique key in the topic.
pub(super) async fn is_in_topic(
    queries: &ConsumerQueries,
    topic: &str,
    key: &str,
    likeliest_broker: &str,
) -> Answer<bool> {
    let search = KeySearch { queries, topic, key, since: None };
    Ok(search.anywhere(likeliest_broker).await?.is_some())
}

pub(super) async fn report(queries: &ConsumerQueries, delivery: &Delivery) -> DeliveryReport {
    let location = locate(queries, delivery).await;
    let mut report = DeliveryReport {
        id: delivery.id.clone(),
        topic: delivery.topic.clone(),
        unique_key: location.unique_key.clone(),
        run_due_ms: delivery.run_due_ms,
        ..DeliveryReport::default()
    };
    let mut end_offset = None;
    if let Ok(Position { queue, offset }) = location.position {
        let broker = location.broker.clone();
        end_offset =
            queries.end_offset(&broker, &delivery.topic, queue_id(delivery, queue)).await.ok();
        report.delivered = Some(Delivered { broker, queue, offset: Some(offset) });
    }
    let mut groups = match queries.groups(&location.broker, &delivery.topic).await {
        Ok(groups) => Vec::from_iter(groups),
        Err(why) => {
            report.groups_unknown = Some(why);
            Vec::new()
        }
    };
    report.more_groups = groups.len().saturating_sub(MAX_GROUPS);
    groups.truncate(MAX_GROUPS);
    let mut lookups = Vec::new();
    for group in groups {
        lookups.push(report_group(queries, delivery, &location, end_offset, group));
    }
    report.groups = join_all(lookups).await;
    report.finding = findings::of_report(&report);
    report
}

/// Without a recorded position, `queue` is from the broker's index.
fn queue_id(delivery: &Delivery, queue: i32) -> QueueId {
    if delivery.position.is_some() { QueueId::Logical(queue) } else { QueueId::Physical(queue) }
}

async fn locate(queries: &ConsumerQueries, delivery: &Delivery) -> Location {
    let recorded = delivery.position.map(|(queue, offset)| Position { queue, offset });
    let mut why = WhyUnknown::from(UnknownCause::NoUniqueKey);
    for key in &delivery.unique_keys {
        match find_original(queries, delivery, key).await {
            Ok(Some(found)) => {
                let indexed = Position { queue: found.copy.queue, offset: found.copy.offset };
                return Location {
                    broker: found.broker.clone(),
                    unique_key: Some(key.clone()),
                    position: Ok(recorded.unwrap_or(indexed)),
                    indexed: Ok(found),
                };
            }
            Ok(None) => why = UnknownCause::NotIndexed.into(),
            Err(failure) => {
                why = failure;
                break;
            }
        }
    }
    Location {
        broker: delivery.broker.clone(),
        unique_key: delivery.unique_keys.first().cloned(),
        position: recorded.ok_or_else(|| why.clone()),
        indexed: Err(why),
    }
}

async fn find_original(
    queries: &ConsumerQueries,
    delivery: &Delivery,
    key: &str,
) -> Answer<Option<Found>> {
    let (broker, topic) = (&delivery.broker, &delivery.topic);
    let Some(position) = delivery.position else {
        // A run may have gone to any broker of the topic.
        return KeySearch { queries, topic, key, since: None }.anywhere(broker).await;
    };
    let copies = queries.find(broker, topic, key).await?;
    // In a static topic, the recorded position is not that of the stored message.
    let copy = copies.iter().find(|it| (it.queue, it.offset) == position).or(copies.last());
    Ok(copy.map(|&copy| Found { broker: broker.clone(), copy }))
}

async fn report_group(
    queries: &ConsumerQueries,
    delivery: &Delivery,
    location: &Location,
    end_offset: Option<u64>,
    group: String,
) -> GroupReport {
    let (broker, topic) = (&location.broker, &delivery.topic);
    let membership = queries.membership(broker, &group, topic).await;
    let committed = match &location.position {
        Ok(position) => {
            queries
                .committed_offset(broker, &group, topic, queue_id(delivery, position.queue))
                .await
        }
        Err(why) => Err(why.clone()),
    };
    let retry_topic = format!("{RETRY_PREFIX}{group}");
    let mut retry = Ok(None);
    let mut dead_letter = Ok(None);
    if let Some(key) = &location.unique_key {
        let retries =
            KeySearch { queries, topic: &retry_topic, key, since: location.indexed.as_ref().ok() };
        // A send-back stays at the message's broker.
        retry = retries.at(broker).await.map(|found| found.map(|it| it.copy));
        // An orderly consumer sends its dead letters to any broker.
        let dead_letters = format!("{DEAD_LETTER_PREFIX}{group}");
        let found = KeySearch { topic: &dead_letters, ..retries }.anywhere(broker).await;
        dead_letter = found.map(|found| found.map(|it| it.copy));
    }
    let facts = GroupFacts {
        position: location.position.clone(),
        indexed: location.indexed.as_ref().map(|_| ()).map_err(WhyUnknown::clone),
        tag: delivery.tag.clone(),
        end_offset,
        membership,
        committed,
        retry,
        dead_letter,
    };
    let next_retry_ms = delivery.waiting_retries.get(&retry_topic).copied();
    GroupReport { group, next_retry_ms, ..facts.judge() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_broker_orders_by_its_log_and_two_by_their_clocks() {
        let found = |broker: &str, log_offset, stored_ms| Found {
            broker: broker.to_owned(),
            copy: StoredCopy { queue: 0, offset: 0, log_offset, stored_ms, retries: 0 },
        };
        let delivery = found("a", 500, 60_000);
        for (dead_letter, expected) in [
            (found("a", 400, 60_000), true),
            (found("a", 600, 10_000), false),
            (found("b", 600, 10_000), true),
            (found("b", 400, 59_000), false),
        ] {
            assert_eq!(dead_letter.precedes(&delivery), expected, "{:?}", dead_letter.copy);
        }
    }
}
