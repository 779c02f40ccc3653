//! Handles admin commands inside the dispatcher.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;

use super::Dispatcher;
use super::results::TOPIC_REJECTIONS;
use crate::config::topic_scope::TopicScope;
use crate::dispatch::admin_handle::{BrokerRejection, DispatchCommand, Overview, ParkedMessage};
use crate::dispatch::broker_table::BrokerIndex;
use crate::dispatch::lane::DeliveryStatus;
use crate::dispatch::source::Source;
use crate::overrides::Overrides;
use crate::store::{LaneId, Lsn};

/// Maximum number of topics with a delivery counter.
const MAX_COUNTED_TOPICS: usize = 4_096;

/// Deliveries since startup, by topic.
#[derive(Debug, Default)]
pub(super) struct DeliveryCounts(HashMap<Bytes, u64>);

impl DeliveryCounts {
    pub(super) fn add(&mut self, topic: &Bytes) {
        if let Some(count) = self.0.get_mut(topic) {
            *count += 1;
        } else if self.0.len() < MAX_COUNTED_TOPICS {
            self.0.insert(topic.clone(), 1);
        }
    }
}

impl<S: Source> Dispatcher<S> {
    pub(super) fn on_command(&mut self, command: DispatchCommand) {
        // Send errors are ignored: the caller may have stopped waiting.
        match command {
            DispatchCommand::Parked(reply) => {
                let parked = self.lanes.values().flat_map(|state| {
                    state.lane.parked().iter().map(|(due, why)| ParkedMessage {
                        due: *due,
                        lane: Arc::clone(&state.key),
                        why: *why,
                    })
                });
                drop(reply.send(parked.collect()));
            }
            DispatchCommand::Redrive(topics, reply) => {
                _ = reply.send(self.redrive(&topics));
            }
            DispatchCommand::Overview(reply) => drop(reply.send(self.overview())),
            DispatchCommand::DeliveryStatuses(messages, reply) => {
                drop(reply.send(self.delivery_statuses(&messages)))
            }
            DispatchCommand::InFlight(reply) => {
                drop(reply.send(self.in_flight.values().map(|(due, _)| *due).collect()))
            }
            DispatchCommand::SetOverrides(overrides, reply) => {
                self.set_overrides(*overrides);
                let _ignored = reply.send(());
            }
        }
    }

    /// Retries the parked messages of one topic, or of all topics. Returns their number.
    pub(super) fn redrive(&mut self, topics: &TopicScope) -> usize {
        let mut lanes = Vec::new();
        let mut count = 0;
        for (id, state) in &mut self.lanes {
            if !topics.contains(&state.key.topic) {
                continue;
            }
            let redriven = state.lane.redrive();
            if redriven > 0 {
                state.rejections = None;
                lanes.push(*id);
                count += redriven;
            }
        }
        let parked = i64::try_from(count).unwrap_or(i64::MAX);
        self.parts.metrics.dispatch_parked.dec_by(parked);
        for id in lanes {
            self.mark_ready(id);
            self.update_lane(id);
        }
        self.dispatch_all();
        count
    }

    /// Called when a broker accepts a message. Retries the topic's messages that this broker
    /// rejected with a topic-level error.
    pub(super) fn retry_rejected_topic(&mut self, id: LaneId, broker: BrokerIndex) {
        let topic = self.lanes.get(&id).map(|state| state.key.topic.clone());
        let Some(topic) = topic.filter(|_| !self.rejected_topics.is_empty()) else { return };
        if !self.rejected_topics.remove(&(topic.clone(), broker)) {
            return;
        }
        let (mut lanes, mut count) = (Vec::new(), 0);
        for (id, state) in &mut self.lanes {
            if state.key.topic == topic && state.broker == broker {
                count += state.lane.requeue_rejected(|cause| TOPIC_REJECTIONS.contains(&cause));
                lanes.push(*id);
            }
        }
        self.parts.metrics.dispatch_parked.dec_by(i64::try_from(count).unwrap_or(i64::MAX));
        lanes.into_iter().for_each(|id| self.mark_ready(id));
    }

    fn overview(&self) -> Overview {
        let now = self.parts.clock.monotonic();
        let mut overview = Overview::default();
        for state in self.lanes.values() {
            let key = (state.key.topic.clone(), state.key.broker_name().to_owned());
            let backlog = overview.backlogs.entry(key).or_default();
            let parked = state.lane.parked().len();
            backlog.overdue += (state.lane.len() - parked) as u64;
            backlog.parked += parked as u64;
            backlog.is_throttled = self.gates.is_throttled(&state.key.topic, now);
            backlog.last_paused_ms = self.gates.last_paused_ms.get(&state.key.topic).copied();
            backlog.oldest_ms = backlog.oldest_ms.into_iter().chain(state.lane.oldest_ms()).min();
            backlog.refused += (state.lane.refused_now() + parked) as u64;
            if let Some(streak) = &state.rejections {
                let by = Some(self.brokers[streak.broker].name.clone())
                    .filter(|by| by != state.key.broker_name());
                backlog.last_rejection =
                    Some(BrokerRejection { remark: streak.remark.clone(), rejected_by: by });
            }
            backlog.unwritable |= state.routing.unwritable && state.lane.len() > parked;
            let target = state.routing.target.as_ref().map(|target| target.broker.clone());
            backlog.failover_to = backlog.failover_to.take().or(target);
        }
        let brokers = self.brokers.iter();
        overview.brokers =
            brokers.map(|broker| (broker.name.clone(), broker.outage(now))).collect();
        overview.delivered =
            self.delivered.0.iter().map(|(topic, count)| (topic.clone(), *count)).collect();
        overview
    }

    fn delivery_statuses(&self, messages: &[Lsn]) -> BTreeMap<Lsn, DeliveryStatus> {
        let wanted: BTreeSet<_> = messages.iter().copied().collect();
        let statuses = self.lanes.values().flat_map(|state| state.lane.statuses());
        let mut found: BTreeMap<_, _> = statuses.filter(|(lsn, _)| wanted.contains(lsn)).collect();
        for lsn in wanted.into_iter().filter(|lsn| self.in_flight.contains_key(lsn)) {
            found.insert(lsn, DeliveryStatus { in_flight: true, ..DeliveryStatus::default() });
        }
        found
    }

    fn set_overrides(&mut self, overrides: Overrides) {
        self.gates.set_overrides(overrides);
        // Only new overrides can pause another topic, so pruning here bounds the remembered pauses.
        let routes = &self.routes;
        self.gates.prune_pauses(self.parts.clock.wall_ms(), |topic| routes.has_lanes(topic));
        let lanes: Vec<_> = self.lanes.keys().copied().collect();
        for id in lanes {
            self.reroute(id);
            self.mark_ready(id);
        }
        self.dispatch_all();
    }
}
