//! Finds out from the brokers what has happened after a delivery. It stores nothing.

pub(super) mod delivery;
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

/// Where a delivery is, as far as the history and the brokers' indexes tell.
struct Location {
    broker: String,
    unique_key: Option<String>,
    position: Answer<Position>,
    /// If the index has the message, it would also have a later dead letter.
    indexed: Answer<()>,
}

/// A message in the index of one broker.
struct Found {
    broker: String,
    copy: StoredCopy,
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
        Err(why) => return DeliveryReport { groups_unknown: Some(why), ..report },
    };
    report.more_groups = groups.len().saturating_sub(MAX_GROUPS);
    groups.truncate(MAX_GROUPS);
    let mut lookups = Vec::new();
    for group in groups {
        lookups.push(report_group(queries, delivery, &location, end_offset, group));
    }
    report.groups = join_all(lookups).await;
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
            Ok(Some(Found { broker, copy })) => {
                let indexed = Position { queue: copy.queue, offset: copy.offset };
                let position = Ok(recorded.unwrap_or(indexed));
                return Location {
                    broker,
                    unique_key: Some(key.clone()),
                    position,
                    indexed: Ok(()),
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
    if delivery.position.is_none() {
        // A run may have gone to any broker of the topic.
        return find_anywhere(queries, broker, topic, key).await;
    }
    let copy = queries.find(broker, topic, key).await?;
    Ok(copy.map(|copy| Found { broker: broker.clone(), copy }))
}

/// Asks the likeliest broker, and then the topic's other brokers. `None` needs all their answers.
async fn find_anywhere(
    queries: &ConsumerQueries,
    likeliest: &str,
    topic: &str,
    key: &str,
) -> Answer<Option<Found>> {
    let mut failure = match queries.find(likeliest, topic, key).await {
        Ok(Some(copy)) => return Ok(Some(Found { broker: likeliest.to_owned(), copy })),
        Ok(None) => None,
        Err(why) => Some(why),
    };
    let mut others = queries.brokers_of(topic).await?;
    others.remove(likeliest);
    let mut lookups = Vec::new();
    for broker in &others {
        lookups.push(queries.find(broker, topic, key));
    }
    let answers = join_all(lookups).await;
    for (broker, answer) in others.iter().zip(answers) {
        match answer {
            Ok(Some(copy)) => return Ok(Some(Found { broker: broker.clone(), copy })),
            Ok(None) => {}
            Err(why) => failure = failure.or(Some(why)),
        }
    }
    match failure {
        Some(why) => Err(why),
        None => Ok(None),
    }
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
        // A send-back stays at the message's broker.
        retry = queries.find(broker, &retry_topic, key).await;
        // An orderly consumer sends its dead letters to any broker.
        let dead_letters = format!("{DEAD_LETTER_PREFIX}{group}");
        let found = find_anywhere(queries, broker, &dead_letters, key).await;
        dead_letter = found.map(|found| found.map(|it| it.copy));
    }
    let facts = GroupFacts {
        position: location.position.clone(),
        indexed: location.indexed.clone(),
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
