//! Reads where the queues of a static topic (5.x) are, from a 105 body.
//!
//! A send to such a topic names a logical queue. One broker at a time, its leader, accepts it and
//! stores the message in one of its physical queues. An operator can move it to another broker.

use std::collections::BTreeMap;

use super::{RouteError, for_each_field, for_each_member, number, queues, text};
use crate::remoting::json::Reader;

/// Empty for an ordinary topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct QueueMapping {
    by_broker: BTreeMap<String, BrokerMapping>,
    /// The brokers that have queues but no mapping, and so treat the topic as an ordinary one.
    ordinary_brokers: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct BrokerMapping {
    /// Name servers keep the mapping of a broker that has left, so the highest epoch counts.
    epoch: i64,
    total_queues: i32,
    /// The logical queues that the broker leads, by physical queue.
    logical_queues: BTreeMap<i32, i32>,
}

impl QueueMapping {
    pub(crate) fn read(body: &[u8]) -> Result<Self, RouteError> {
        let mut by_broker = BTreeMap::new();
        for_each_member(body, &mut |reader, key| match key {
            b"topicQueueMappingByBroker" => for_each_field(reader, &mut |reader, broker| {
                by_broker.insert(String::from_utf8_lossy(broker).into_owned(), read_entry(reader)?);
                Ok(())
            }),
            _ => Ok(reader.skip()?),
        })?;
        if by_broker.is_empty() {
            return Ok(Self::default());
        }
        let brokers = queues(body)?.into_iter().map(|it| it.broker);
        let ordinary_brokers = brokers.filter(|it| !by_broker.contains_key(it)).collect();
        Ok(Self { by_broker, ordinary_brokers })
    }

    /// Whether the queue id of a send to `broker` is a logical one.
    pub(crate) fn applies_to(&self, broker: &str) -> bool {
        !self.by_broker.is_empty() && self.ordinary_brokers.iter().all(|it| it != broker)
    }

    /// The number of logical queues, if the mapping applies to `broker`.
    pub(crate) fn queue_count(&self, broker: &str) -> Option<i32> {
        self.by_broker.values().map(|it| it.total_queues).max().filter(|_| self.applies_to(broker))
    }

    /// The broker that accepts the sends to a logical queue.
    pub(crate) fn leader(&self, queue: i32) -> Option<&str> {
        let mut claims = Vec::from_iter(&self.by_broker);
        claims.retain(|(_, mapping)| mapping.logical_queues.values().any(|it| *it == queue));
        claims.into_iter().max_by_key(|(_, mapping)| mapping.epoch).map(|(name, _)| name.as_str())
    }

    /// The logical queues that `broker` leads, by physical queue.
    pub(crate) fn logical_queues(&self, broker: &str) -> BTreeMap<i32, i32> {
        self.by_broker.get(broker).map(|it| it.logical_queues.clone()).unwrap_or_default()
    }

    /// Like [`Self::logical_queues`], but keeps the queues in `earlier` that have moved away. Half
    /// messages from before the move still name their physical queues.
    pub(crate) fn logical_queues_since(
        &self,
        broker: &str,
        mut earlier: BTreeMap<i32, i32>,
    ) -> BTreeMap<i32, i32> {
        let count = self.queue_count(broker).unwrap_or(0);
        earlier.retain(|_, logical| *logical < count);
        earlier.extend(self.logical_queues(broker));
        earlier
    }
}

fn read_entry(reader: &mut Reader<'_>) -> Result<BrokerMapping, RouteError> {
    let mut entry = BrokerMapping::default();
    for_each_field(reader, &mut |reader, key| {
        match key {
            b"epoch" => entry.epoch = text(reader)?.and_then(|it| it.parse().ok()).unwrap_or(0),
            b"totalQueues" => entry.total_queues = number(reader)?,
            b"currIdMap" => for_each_field(reader, &mut |reader, logical| {
                let logical = std::str::from_utf8(logical).ok().and_then(|it| it.parse().ok());
                let logical = logical
                    .ok_or_else(|| RouteError("logical queue id is not an integer".to_owned()))?;
                entry.logical_queues.insert(number(reader)?, logical);
                Ok(())
            })?,
            _ => reader.skip()?,
        }
        Ok(())
    })?;
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queue 2 has moved from `a`, which has not registered since, to `b`.
    const BODY: &str = r#"{"queueDatas":[{"brokerName":"b"},{"brokerName":"plain"}],
        "topicQueueMappingByBroker":{
        "a":{"bname":"a","currIdMap":{0:0,2:1},"epoch":1800000000000,"totalQueues":3},
        "b":{"bname":"b","currIdMap":{"1":0,"2":1,"3":2},"epoch":1800000001000,"totalQueues":4}}}"#;

    #[test]
    fn the_latest_claim_to_a_queue_wins() {
        let mapping = QueueMapping::read(BODY.as_bytes()).unwrap();
        let leaders = [0, 1, 2, 3, 4].map(|queue| mapping.leader(queue));
        assert_eq!(leaders, [Some("a"), Some("b"), Some("b"), Some("b"), None]);
        assert_eq!(mapping.logical_queues("b"), BTreeMap::from([(0, 1), (1, 2), (2, 3)]));
        let counts = ["a", "b", "removed", "plain"].map(|broker| mapping.queue_count(broker));
        assert_eq!(counts, [Some(4), Some(4), Some(4), None]);
    }

    #[test]
    fn a_queue_that_has_moved_away_keeps_its_logical_id() {
        let mapping = QueueMapping::read(BODY.as_bytes()).unwrap();
        let earlier = || BTreeMap::from([(1, 1), (2, 3)]);
        let known = mapping.logical_queues_since("a", earlier());
        assert_eq!(known, BTreeMap::from([(0, 0), (1, 2), (2, 3)]));
        assert_eq!(QueueMapping::default().logical_queues_since("a", earlier()), BTreeMap::new());
    }

    #[test]
    fn an_ordinary_topic_has_no_mapping() {
        for body in ["{}", r#"{"topicQueueMappingByBroker":null}"#] {
            assert!(!QueueMapping::read(body.as_bytes()).unwrap().applies_to("a"), "{body}");
        }
        assert!(QueueMapping::read(BODY.replace("{0:0", "{\"x\":0").as_bytes()).is_err());
    }
}
