//! Tracks brokers that report a topic as missing.
//!
//! A route alone does not prove that a topic was removed from a broker, because routes also omit
//! brokers that are down. The proof is the broker's report plus a route requested after it. Owned
//! by [`super::route_lookup`].

use std::collections::HashMap;

use bytes::Bytes;

use crate::dispatch::failover::Route;

/// Reports by topic and broker name. Route lookups are numbered in the order they start.
#[derive(Debug, Default)]
pub(super) struct MissingTopics(HashMap<Bytes, HashMap<String, MissingReport>>);

#[derive(Debug)]
struct MissingReport {
    /// Sequence number of the last lookup started before the report.
    after_seq: u64,
    /// A later route still lists the broker.
    refuted: bool,
}

impl MissingTopics {
    /// Records a report. Returns whether the route should be looked up immediately.
    pub(super) fn add(&mut self, topic: &Bytes, broker: &str, after_seq: u64) -> bool {
        let brokers = self.0.entry(topic.clone()).or_default();
        match brokers.get_mut(broker) {
            // Name servers can lag behind brokers, so wait for the next periodic lookup.
            Some(report) if report.refuted => {
                *report = MissingReport { after_seq, refuted: false };
                false
            }
            Some(_) => false,
            None => {
                brokers.insert(broker.to_owned(), MissingReport { after_seq, refuted: false });
                true
            }
        }
    }

    /// Clears the report after the broker has stored a message of the topic.
    pub(super) fn remove(&mut self, topic: &Bytes, broker: &str) {
        if !self.0.is_empty()
            && let Some(brokers) = self.0.get_mut(topic)
        {
            brokers.remove(broker);
            if brokers.is_empty() {
                self.0.remove(topic);
            }
        }
    }

    /// Marks the reports that a new route contradicts.
    pub(super) fn on_route(&mut self, topic: &Bytes, route: &Route, lookup_seq: u64) {
        for (broker, report) in self.0.get_mut(topic).into_iter().flatten() {
            report.refuted |= report.after_seq < lookup_seq && route.has_broker(broker);
        }
    }

    pub(super) fn contains(&self, topic: &Bytes, broker: &str) -> bool {
        self.0.get(topic).is_some_and(|brokers| brokers.contains_key(broker))
    }

    /// Whether a later route confirms the report and lists other writable brokers.
    pub(super) fn is_confirmed(
        &self,
        topic: &Bytes,
        broker: &str,
        route: &Route,
        lookup_seq: u64,
    ) -> bool {
        let report = self.0.get(topic).and_then(|brokers| brokers.get(broker));
        report.is_some_and(|report| report.after_seq < lookup_seq) && route.has_moved_from(broker)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&Bytes) -> bool) {
        self.0.retain(|topic, _| keep(topic));
    }
}
