//! Handles admin commands inside the dispatcher.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;

use super::Dispatcher;
use super::results::TOPIC_REFUSED;
use crate::dispatch::admin_handle::{Ask, Overview, ParkedMessage, Refusal};
use crate::dispatch::lane::Underway;
use crate::dispatch::overrides::{Gates, Steering};
use crate::dispatch::source::Source;
use crate::dispatch::startup_gate::StartupGate;
use crate::store::{LaneId, Lsn};

/// Maximum number of topics with a delivery counter.
const TOPICS: usize = 4_096;

/// Deliveries since startup, by topic.
#[derive(Debug, Default)]
pub(super) struct Delivered(HashMap<Bytes, u64>);

impl Delivered {
    pub(super) fn add(&mut self, topic: &Bytes) {
        if let Some(count) = self.0.get_mut(topic) {
            *count += 1;
        } else if self.0.len() < TOPICS {
            self.0.insert(topic.clone(), 1);
        }
    }
}

impl<S: Source> Dispatcher<S> {
    pub(super) fn asked(&mut self, ask: Ask) {
        // Send errors are ignored: the caller may have stopped waiting.
        match ask {
            Ask::Parked(reply) => {
                let parked = self.lanes.values().flat_map(|slot| {
                    slot.lane.parked().iter().map(|(due, why)| ParkedMessage {
                        due: *due,
                        lane: Arc::clone(&slot.key),
                        why: *why,
                    })
                });
                drop(reply.send(parked.collect()));
            }
            Ask::Redrive(topic, reply) => drop(reply.send(self.redrive(topic.as_ref()))),
            Ask::Overview(reply) => drop(reply.send(self.overview())),
            Ask::Underway(messages, reply) => drop(reply.send(self.underway(&messages))),
            Ask::InFlight(reply) => drop(reply.send(self.under_way.values().copied().collect())),
            Ask::Steer(steering, reply) => {
                self.heed(steering);
                let _gone = reply.send(());
            }
        }
    }

    /// Retries the parked messages of one topic, or of all topics. Returns their number.
    pub(super) fn redrive(&mut self, topic: Option<&Bytes>) -> usize {
        let mut lanes = Vec::new();
        let mut count = 0;
        for (id, slot) in &mut self.lanes {
            if topic.is_some_and(|topic| *topic != slot.key.topic) {
                continue;
            }
            let redriven = slot.lane.redrive();
            if redriven > 0 {
                slot.refusing = None;
                lanes.push(*id);
                count += redriven;
            }
        }
        let parked = i64::try_from(count).unwrap_or(i64::MAX);
        self.parts.metrics.dispatch_parked.dec_by(parked);
        for id in lanes {
            self.list(id);
            self.settle(id);
        }
        self.pump_all();
        count
    }

    /// Called when a broker accepts a message. Retries the topic's messages that this broker
    /// rejected with a topic-level error.
    pub(super) fn accepts_again(&mut self, id: LaneId, broker: usize) {
        let topic = self.lanes.get(&id).map(|slot| slot.key.topic.clone());
        let Some(topic) = topic.filter(|_| !self.shut.is_empty()) else { return };
        if !self.shut.remove(&(topic.clone(), broker)) {
            return;
        }
        let (mut lanes, mut count) = (Vec::new(), 0);
        for (id, slot) in &mut self.lanes {
            if slot.key.topic == topic && slot.broker == broker {
                count += slot.lane.forgive(|cause| TOPIC_REFUSED.contains(&cause));
                lanes.push(*id);
            }
        }
        self.parts.metrics.dispatch_parked.dec_by(i64::try_from(count).unwrap_or(i64::MAX));
        lanes.into_iter().for_each(|id| self.list(id));
    }

    fn overview(&self) -> Overview {
        let now = self.parts.clock.monotonic();
        let mut all = Overview::default();
        for slot in self.lanes.values() {
            let key = (slot.key.topic.clone(), slot.key.broker.clone());
            let backlog = all.backlogs.entry(key).or_default();
            let parked = slot.lane.parked().len();
            backlog.overdue += (slot.lane.len() - parked) as u64;
            backlog.parked += parked as u64;
            backlog.oldest_ms = backlog.oldest_ms.into_iter().chain(slot.lane.oldest_ms()).min();
            backlog.refused += (slot.lane.refused_now() + parked) as u64;
            if let Some(refusing) = &slot.refusing {
                let by = self.brokers.get(refusing.by).filter(|by| by.name != slot.key.broker);
                let by = by.map(|by| by.name.clone());
                backlog.refusal = Some(Refusal { words: refusing.words.clone(), by });
            }
            backlog.unwritable |= slot.course.stopped && slot.lane.len() > parked;
            let away = slot.course.away.as_ref().map(|away| away.broker.clone());
            backlog.away = backlog.away.take().or(away);
        }
        let brokers = self.brokers.iter();
        all.brokers = brokers.map(|broker| (broker.name.clone(), broker.trouble(now))).collect();
        all.delivered =
            self.delivered.0.iter().map(|(topic, count)| (topic.clone(), *count)).collect();
        all
    }

    fn underway(&self, messages: &[Lsn]) -> BTreeMap<Lsn, Underway> {
        let wanted: BTreeSet<_> = messages.iter().copied().collect();
        let mut found = BTreeMap::new();
        for slot in self.lanes.values() {
            slot.lane.tell(&mut |lsn, underway| {
                if wanted.contains(&lsn) {
                    found.insert(lsn, underway);
                }
            });
        }
        for lsn in wanted.into_iter().filter(|lsn| self.under_way.contains_key(lsn)) {
            found.insert(lsn, Underway { in_flight: true, ..Underway::default() });
        }
        found
    }

    /// Installs the persisted overrides and the startup gate before deliveries begin.
    pub(crate) fn steered(mut self, steering: Steering, startup: StartupGate) -> Self {
        self.gates = Gates::new(steering);
        self.gates.startup = startup;
        self
    }

    fn heed(&mut self, steering: Steering) {
        self.gates.startup = std::mem::replace(&mut self.gates, Gates::new(steering)).startup;
        let lanes: Vec<_> = self.lanes.keys().copied().collect();
        for id in lanes {
            self.steer(id);
            self.list(id);
        }
        self.pump_all();
    }
}
