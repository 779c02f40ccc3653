//! Brokers that say that they do not have a topic.
//!
//! A route alone does not tell: a broker that is dead for a while is missing from it, too. Only both
//! together do, and the route must be the later one. Owned by [`super::route_lookup`].

use std::collections::HashMap;

use bytes::Bytes;

use crate::dispatch::failover::Route;

/// See the module. Routes are numbered in the order in which they were asked for.
#[derive(Debug, Default)]
pub(super) struct Denials(HashMap<Bytes, HashMap<String, Denial>>);

#[derive(Debug)]
struct Denial {
    /// The last route that had been asked for.
    after: u64,
    /// A later one names the broker all the same.
    refuted: bool,
}

impl Denials {
    /// This broker says that it does not have the topic. Whether a route should be asked for at once.
    pub(super) fn add(&mut self, topic: &Bytes, broker: &str, after: u64) -> bool {
        let brokers = self.0.entry(topic.clone()).or_default();
        match brokers.get_mut(broker) {
            // Name servers and brokers can differ for a while: the next regular question will tell.
            Some(denial) if denial.refuted => {
                *denial = Denial { after, refuted: false };
                false
            }
            Some(_) => false,
            None => {
                brokers.insert(broker.to_owned(), Denial { after, refuted: false });
                true
            }
        }
    }

    /// This broker has stored a message of the topic.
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

    /// A route has come.
    pub(super) fn compare(&mut self, topic: &Bytes, route: &Route, number: u64) {
        for (broker, denial) in self.0.get_mut(topic).into_iter().flatten() {
            denial.refuted |= denial.after < number && route.names(broker);
        }
    }

    /// Whether the broker has denied the topic.
    pub(super) fn include(&self, topic: &Bytes, broker: &str) -> bool {
        self.0.get(topic).is_some_and(|brokers| brokers.contains_key(broker))
    }

    /// Whether a route bears the broker out, and has others in its place.
    pub(super) fn are_true(&self, topic: &Bytes, broker: &str, route: &Route, number: u64) -> bool {
        let denial = self.0.get(topic).and_then(|brokers| brokers.get(broker));
        denial.is_some_and(|denial| denial.after < number) && route.is_elsewhere_than(broker)
    }

    /// Forgets topics.
    pub(super) fn retain(&mut self, keep: impl Fn(&Bytes) -> bool) {
        self.0.retain(|topic, _| keep(topic));
    }
}
