//! Chooses each lane's broker whenever an input changes, and applies the choice. Starts and ends
//! the backoff of lanes as their broker fails and recovers.
//!
//! Route lookups and health probes run in background tasks. The dispatcher never waits for them.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;

use super::lane_state::{FailoverTarget, LaneRouting, LaneState, QueueChoice};
use super::{DispatchEvent, Dispatcher, route_lookup};
use crate::dispatch::broker_table::BrokerIndex;
use crate::dispatch::failover::{
    Case, Choice, Route, choose, choose_after_move, choose_leader, redirect,
};
use crate::dispatch::isolated_send::connect_and_ping;
use crate::dispatch::lane::{Attempt, Parked};
use crate::dispatch::source::Source;
use crate::remoting::code::response::{NOT_LEADER_FOR_QUEUE, TOPIC_NOT_EXIST};
use crate::store::{LaneId, LaneKey};
use crate::task::JoinSetExt;
use crate::util::log_limit::LogLimiter;

/// Interval and number of name server polls while waiting for a new master.
const MASTER_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MASTER_POLL_COUNT: u32 = 30;
/// More than one, so that recovery spreads exponentially.
const WAKEUPS_PER_RESPONSE: usize = 2;

impl<S: Source> Dispatcher<S> {
    /// Creates the routing state of a new lane. Restores the failure time saved when the lane last
    /// closed, unless the broker has recovered since.
    pub(super) fn initial_routing(&mut self, key: &LaneKey, home: BrokerIndex) -> LaneRouting {
        let after = self.parts.failover.after.of(&key.topic).filter(|_| !key.ordered);
        let failing_since = self.brokers[home].failing.remove(key).filter(|_| after.is_some());
        LaneRouting { home, after, failing_since, ..LaneRouting::default() }
    }

    /// Reevaluates which broker receives the lane's messages.
    pub(super) fn reroute(&mut self, id: LaneId) {
        let now = self.parts.clock.monotonic();
        let Some(state) = self.lanes.get_mut(&id) else {
            return;
        };
        let (route, fresh_until) = self.routes.get(&state.key.topic, now);
        let (topic, home) = (&state.key.topic, state.key.broker_name());
        let topic_moved = self.routes.has_moved(topic, home);
        state.routing.topic_missing = self.routes.is_missing(topic, home);
        if topic_moved {
            // The broker is up but lacks the topic, so probing it is pointless.
            state.routing.failing_since = None;
        }
        let target = state.routing.target.as_ref().filter(|target| !target.failed);
        let case = Case {
            home,
            queue: state.key.queue,
            ordered: state.key.ordered,
            after: state.routing.after,
            failing: state.routing.failing_for(now),
            route: route.as_deref(),
            current: target.map(|target| target.broker.as_str()),
            round: state.routing.failed_targets,
        };
        let redirected = self.gates.overrides.redirects.get(home);
        let leader = choose_leader(&case);
        state.routing.is_static = leader.is_some();
        if matches!(leader, Some(Choice::Other { .. })) {
            // The lane does not return when its home broker recovers.
            state.routing.failing_since = None;
        }
        let choice = leader.unwrap_or_else(|| match &state.routing.target {
            Some(FailoverTarget { broker, queue, .. })
                if topic_moved && state.key.ordered && !self.routes.has_moved(topic, broker) =>
            {
                Choice::Other { broker: broker.clone(), queue: *queue }
            }
            _ if topic_moved => choose_after_move(&case),
            _ => redirected.and_then(|to| redirect(&case, to)).unwrap_or_else(|| choose(&case)),
        });
        state.routing.is_redirected =
            matches!(&choice, Choice::Other { broker, .. } if redirected == Some(broker));
        state.routing.fresh_until = fresh_until;
        self.apply_choice(id, choice, topic_moved, now);
        self.start_route_lookups();
    }

    /// `permanent` means that the topic was removed from the home broker.
    fn apply_choice(&mut self, id: LaneId, choice: Choice, permanent: bool, now: Duration) {
        // A broker that the route lists as not writable may still accept sends. So block the lane
        // only after the broker has rejected one.
        let is_listed_unwritable = choice == Choice::Nobody;
        let target = match choice {
            Choice::Other { broker, queue } => {
                Some(FailoverTarget { broker, queue, failed: false })
            }
            Choice::Home | Choice::Nobody => None,
        };
        let other = target.as_ref().map(|target| self.index_of(&target.broker));
        let Some(state) = self.lanes.get_mut(&id) else { return };
        let home = state.routing.home;
        let broker = other.unwrap_or(home);
        let unwritable = is_listed_unwritable && state.routing.write_rejected;
        let changed = state.routing.unwritable != unwritable;
        let moved = state.broker != broker;
        state.broker = broker;
        state.routing.unwritable = unwritable;
        state.routing.target = target;
        state.routing.recheck_at = next_recheck(&state.routing, now);
        let needs_probe = state.routing.target.is_some() && state.routing.failing_since.is_some();
        if moved {
            state.is_ready = false;
            // Send one trial message immediately, before the rest.
            state.lane.stall(now, &self.parts.pace, self.rng.random());
            state.lane.hurry(now);
            // The new broker may have the topic. After a permanent switch, retry all rejections.
            let parked = state.lane.requeue_rejected(|cause| match cause {
                Parked::Refused(TOPIC_NOT_EXIST | NOT_LEADER_FOR_QUEUE) => true,
                cause => permanent && cause != Parked::Unreadable,
            });
            let parked = i64::try_from(parked).unwrap_or(i64::MAX);
            self.parts.metrics.dispatch_parked.dec_by(parked);
            if state.lane.refused_now() == 0 && state.lane.parked().is_empty() {
                state.rejections = None;
            }
        }
        if changed {
            // Keep the backoff while the route lists the broker as not writable. Otherwise two
            // lanes would keep waking each other with their route lookups.
            if !is_listed_unwritable {
                state.lane.hurry(now);
            }
            self.parts.metrics.dispatch_unwritable.inc_by(if unwritable { 1 } else { -1 });
            warn_if_unwritable(state, &self.log, now);
        }
        if moved {
            log_move(state, &self.log, now);
            self.update_lane(id);
        }
        if moved || changed {
            self.changed_brokers.insert(broker);
            self.mark_ready(id);
        }
        if needs_probe {
            self.probe(home);
        }
    }

    /// Removes an empty lane, and saves its failure time if it had failed over.
    pub(super) fn close_lane(&mut self, id: LaneId) {
        let Some(state) = self.lanes.remove(&id) else { return };
        self.wakeups.set(id, None);
        self.routes.remove_lane(&state.key.topic, id);
        if state.routing.unwritable {
            self.parts.metrics.dispatch_unwritable.dec();
        }
        if state.routing.target.is_some()
            && let Some(since) = state.routing.failing_since
        {
            self.brokers[state.routing.home].remember_failure(&state.key, since);
        }
    }

    // === Delivery results ===

    /// Records that `broker` responded to one of the lane's messages.
    pub(super) fn on_lane_response(&mut self, id: LaneId, broker: BrokerIndex) {
        if self.lanes.get_mut(&id).is_some_and(|state| state.routing.on_response(broker)) {
            self.brokers[broker].probe_delay = None;
            self.reroute(id);
        }
    }

    /// Whether the lane's home broker rejected a message with `code` because it is not writable.
    pub(super) fn is_write_rejection(&mut self, id: LaneId, by: BrokerIndex, code: i32) -> bool {
        let Some(state) = self.lanes.get(&id).filter(|state| state.routing.home == by) else {
            return false;
        };
        let (route, _) = self.routes.get(&state.key.topic, self.parts.clock.monotonic());
        route.is_some_and(|route| route.explains_rejection(state.key.broker_name(), code))
    }

    /// Blocks the lane until the next route lookup. Its messages keep their order and are not
    /// parked, however long the maintenance takes.
    pub(super) fn on_write_rejection(&mut self, attempt: Attempt, now: Duration) {
        let id = attempt.due.lane;
        if let Some(state) = self.lanes.get_mut(&id) {
            state.routing.write_rejected = true;
            state.lane.failed(attempt, false, now, &self.parts.pace, self.rng.random());
        }
        self.reroute(id);
    }

    // === Routes ===

    /// Starts queued route lookups, up to the concurrency limit.
    pub(super) fn start_route_lookups(&mut self) {
        if self.draining {
            return;
        }
        while let Some(topic) = self.routes.next() {
            let (nameservers, events) = (self.parts.nameservers.clone(), self.events_tx.clone());
            self.tasks.spawn_boxed(async move {
                let route = route_lookup::fetch(&nameservers, &topic).await;
                // The dispatcher is only dropped at shutdown.
                drop(events.send(DispatchEvent::Route { topic, route }));
                Ok(())
            });
        }
    }

    /// Handles a result of [`Dispatcher::start_route_lookups`].
    pub(super) fn on_route(&mut self, topic: &Bytes, route: Result<Route, String>) {
        let now = self.parts.clock.monotonic();
        let known = route.as_ref().ok().cloned();
        for id in self.routes.on_result(topic, known, now) {
            if let Some(state) = self.lanes.get_mut(&id) {
                // Try again, since the broker may accept sends before its route says so.
                state.routing.write_rejected = false;
                if state.queue == QueueChoice::AwaitingRoute {
                    self.remap_queue(id, &route, now);
                }
            }
            self.reroute(id);
        }
        self.start_route_lookups();
    }

    /// Polls the name servers every second for a while, because a new master may be elected soon.
    pub(super) fn poll_for_masters(&mut self, now: Duration) {
        if now < self.fast_poll_until || self.draining {
            return;
        }
        self.fast_poll_until = now + MASTER_POLL_INTERVAL * MASTER_POLL_COUNT;
        let cluster = self.parts.cluster.clone();
        self.tasks.spawn_boxed(async move {
            for _ in 0..MASTER_POLL_COUNT {
                tokio::time::sleep(MASTER_POLL_INTERVAL).await;
                cluster.refresh().await;
            }
            Ok(())
        });
    }

    // === Probes ===

    /// Schedules a health probe of a failed broker, with exponential backoff.
    fn probe(&mut self, index: BrokerIndex) {
        let jitter: f64 = self.rng.random();
        let (first, max) = self.parts.pace.pause;
        let broker = &mut self.brokers[index];
        if broker.probing || self.draining {
            return;
        }
        let wait = broker.probe_delay.map_or(first, |wait| wait.saturating_mul(2).min(max));
        broker.probe_delay = Some(wait);
        broker.probing = true;
        let (name, events) = (broker.name.clone(), self.events_tx.clone());
        let (cluster, pool) = (self.parts.cluster.clone(), self.parts.pool.clone());
        let mut wait = wait.mul_f64(0.75 + 0.25 * jitter);
        let mut master = cluster.master(&name);
        self.tasks.spawn_boxed(async move {
            let up = loop {
                let probe = async {
                    tokio::time::sleep(wait).await;
                    connect_and_ping(&pool, master.as_deref()?).await.ok()
                };
                tokio::select! {
                    client = probe => break client.is_some(),
                    () = cluster.master_changed(&name, master.as_deref()) => {}
                }
                // A new master does not inherit the old one's backoff.
                (wait, master) = (Duration::ZERO, cluster.master(&name));
            };
            // The dispatcher is only dropped at shutdown.
            drop(events.send(DispatchEvent::Probed { broker: index, up }));
            Ok(())
        });
    }

    /// Handles the result of [`Dispatcher::probe`]. Lanes return home only on trial, because a
    /// broker that responds to probes may still fail sends.
    pub(super) fn on_probe_result(&mut self, index: BrokerIndex, up: bool) {
        let broker = &mut self.brokers[index];
        broker.probing = false;
        if up {
            broker.failing.clear();
        }
        let remembered = !broker.failing.is_empty();
        let mut lanes = Vec::new();
        for (id, state) in &mut self.lanes {
            let routing = &mut state.routing;
            if routing.home == index && routing.target.is_some() && routing.failing_since.is_some()
            {
                routing.on_trial = up;
                lanes.push(*id);
            }
        }
        if up {
            if lanes.is_empty() {
                broker.probe_delay = None;
            }
            lanes.into_iter().for_each(|id| self.reroute(id));
        } else if remembered || !lanes.is_empty() {
            self.probe(index);
        }
    }

    /// Applies the route that [`Dispatcher::on_invalid_queue`] requested.
    fn remap_queue(&mut self, id: LaneId, route: &Result<Route, String>, now: Duration) {
        let Some(state) = self.lanes.get_mut(&id) else {
            return;
        };
        let key = &state.key;
        let topic = key.topic.escape_ascii();
        let queue_count = route.as_ref().map_err(String::as_str).and_then(|route| {
            route.write_queues(key.broker_name()).ok_or("the topic is not on this broker")
        });
        match queue_count {
            Ok(count) if count > 0 => {
                let queue = key.queue.rem_euclid(count);
                tracing::info!(
                    broker = key.broker_name(), %topic, from = key.queue, to = queue, count,
                    "the topic's queue count shrank; delivering to another queue"
                );
                state.queue = QueueChoice::Remapped(queue);
            }
            other => {
                let why = other.err().unwrap_or("no write queues");
                tracing::debug!(broker = key.broker_name(), %topic, why, "cannot get the queue count");
                state.queue = QueueChoice::Original;
                state.routing.write_rejected = other == Ok(0);
                state.lane.stall(now, &self.parts.pace, self.rng.random());
            }
        }
        self.changed_brokers.insert(state.broker);
        self.mark_ready(id);
    }

    // === Backoff ===

    /// Retries all lanes in backoff. Those with a new master may also send batches again: without
    /// batches, the backlog from the election would be delivered out of order.
    pub(super) fn on_cluster_change(&mut self) {
        for (index, broker) in self.brokers.iter_mut() {
            let master = self.parts.cluster.master(&broker.name);
            if broker.master != master {
                broker.master = master;
                let lanes = self.lanes.values_mut().filter(|state| state.broker == index);
                lanes.for_each(|state| state.lane.resume_batches());
            }
        }
        self.end_backoffs(None);
        self.dispatch_all();
    }

    /// Makes the lanes in backoff ready, for one broker or for all. It starts no delivery, because
    /// the caller may have requeued a message whose attempt is not marked as finished yet.
    pub(super) fn end_backoffs(&mut self, broker: Option<BrokerIndex>) {
        let now = self.parts.clock.monotonic();
        let mut paused = Vec::new();
        for (id, state) in &mut self.lanes {
            if state.lane.is_paused() && broker.is_none_or(|broker| state.broker == broker) {
                state.lane.hurry(now);
                paused.push(*id);
            }
        }
        for id in paused {
            self.mark_ready(id);
        }
    }

    /// Lets a few lanes in backoff retry early after each response from the broker. If it has
    /// recovered, their responses wake more lanes until none is left. If it is still busy, the
    /// extra load stays proportional to what it handles.
    pub(super) fn wake_some_lanes(&mut self, index: BrokerIndex, now: Duration) {
        let mut woken = 0;
        while woken < WAKEUPS_PER_RESPONSE
            && let Some((id, ())) = self.brokers[index].backing_off.pop_lru()
        {
            let wall = self.brokers[index].clock.wall_ms();
            if let Some(state) = self.lanes.get_mut(&id)
                && state.broker == index
                && state.queue().is_ok()
                && state.lane.allow_early_trial(now, wall)
            {
                woken += 1;
                self.mark_ready(id);
            }
        }
    }

    /// Fails the lanes that wait for capacity at an unresponsive broker, so that they need not time
    /// out one after another.
    pub(super) fn fail_waiting(&mut self, index: BrokerIndex) {
        let now = self.parts.clock.monotonic();
        for id in self.brokers[index].ready.clone() {
            if let Some(state) = self.lanes.get_mut(&id)
                && state.broker == index
                && !state.lane.is_paused()
            {
                state.lane.stall(now, &self.parts.pace, self.rng.random());
                state.routing.on_failure(index, index, now);
                self.brokers[index].back_off(id);
                self.reroute(id);
                self.mark_ready(id);
            }
        }
    }
}

/// When to reevaluate routing if no event occurs: at the failover deadline or when the route
/// expires, whichever is first.
fn next_recheck(routing: &LaneRouting, now: Duration) -> Option<Duration> {
    let waits = routing.after.is_some() && routing.failing_since.is_some();
    if !(waits || routing.target.is_some() || routing.unwritable || routing.topic_missing) {
        return None;
    }
    let failover_at = routing.failing_since.zip(routing.after).map(|(since, after)| since + after);
    let failover_at = failover_at.filter(|at| *at > now && !routing.on_trial);
    failover_at.into_iter().chain([routing.fresh_until]).min()
}

fn warn_if_unwritable(state: &LaneState, log: &LogLimiter, now: Duration) {
    if state.routing.unwritable
        && let Some(unlogged) = log.may_log("unwritable", now)
    {
        tracing::warn!(
            broker = state.key.broker_name(),
            topic = %state.key.topic.escape_ascii(),
            queue = state.key.queue,
            unlogged,
            "deliveries are blocked: the topic is not writable on this broker; check its write \
             permission and queue count"
        );
    }
}

fn log_move(state: &LaneState, log: &LogLimiter, now: Duration) {
    if state.routing.is_static {
        return;
    }
    let (kind, to, description) = match &state.routing.target {
        Some(target) => ("failover", target.broker.as_str(), "another broker"),
        None => ("home", state.key.broker_name(), "the original broker"),
    };
    let Some(unlogged) = log.may_log(kind, now) else { return };
    tracing::warn!(
        broker = state.key.broker_name(),
        to,
        topic = %state.key.topic.escape_ascii(),
        queue = state.key.queue,
        failing = ?state.routing.failing_for(now),
        topic_missing = state.routing.target.is_some() && state.routing.topic_missing,
        unlogged,
        "deliveries switched to {description}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rechecks_at_failover_deadline_or_route_expiry() {
        const S: Duration = Duration::from_secs(1);
        let routing = |after: u32, since: u32| LaneRouting {
            fresh_until: 40 * S,
            after: (after > 0).then(|| after * S),
            failing_since: (since > 0).then(|| since * S),
            ..LaneRouting::default()
        };
        for (routing, expected) in [
            (routing(0, 0), None),
            (routing(0, 5), None),
            (routing(9, 0), None),
            (routing(9, 5), Some(14 * S)),
            (routing(60, 5), Some(40 * S)),
            // The deadline has passed, but there is no failover target.
            (routing(5, 5), Some(40 * S)),
            (LaneRouting { on_trial: true, ..routing(9, 5) }, Some(40 * S)),
            (LaneRouting { unwritable: true, ..routing(0, 0) }, Some(40 * S)),
            (LaneRouting { topic_missing: true, ..routing(0, 0) }, Some(40 * S)),
        ] {
            assert_eq!(next_recheck(&routing, 10 * S), expected, "{routing:?}");
        }
    }
}
