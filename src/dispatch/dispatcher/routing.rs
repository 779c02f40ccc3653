//! Chooses each lane's broker whenever an input changes, and applies the choice.
//!
//! Route lookups and health probes run in background tasks. The dispatcher never waits for them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::Rng;

use super::lane_state::{Away, Course, Queue, Slot};
use super::{Dispatcher, Event, route_lookup};
use crate::dispatch::failover::{Case, Choice, Route, choose, choose_heir, redirect};
use crate::dispatch::isolated_send::harmless;
use crate::dispatch::lane::Parked;
use crate::dispatch::source::Source;
use crate::remoting::code::response::TOPIC_NOT_EXIST;
use crate::store::{LaneId, LaneKey};

/// Interval and number of name server polls while waiting for a new master.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const LOOKS: u32 = 30;

impl<S: Source> Dispatcher<S> {
    /// Creates the routing state of a new lane. Restores the failure time saved when the lane last
    /// closed, unless the broker has recovered since.
    pub(super) fn first_course(&mut self, key: &LaneKey, home: usize) -> Course {
        let after = self.parts.failover.after.of(&key.topic).filter(|_| !key.ordered);
        let failing = self.brokers.get_mut(home).and_then(|broker| broker.failing.remove(key));
        Course::new(home, after, failing.filter(|_| after.is_some()))
    }

    /// Reevaluates which broker receives the lane's messages.
    pub(super) fn steer(&mut self, id: LaneId) {
        let now = self.parts.clock.monotonic();
        let Some(slot) = self.lanes.get_mut(&id) else {
            return;
        };
        let (route, fresh_until) = self.routes.look(&slot.key.topic, now);
        let (topic, home) = (&slot.key.topic, &slot.key.broker);
        let is_elsewhere = self.routes.is_elsewhere(topic, home);
        slot.course.denied = self.routes.is_denied(topic, home);
        if is_elsewhere {
            // The broker is up but lacks the topic, so probing it is pointless.
            slot.course.failing_since = None;
        }
        let away = slot.course.away.as_ref().filter(|away| !away.failed);
        let case = Case {
            home,
            queue: slot.key.queue,
            ordered: slot.key.ordered,
            after: slot.course.after,
            failing: slot.course.failing(now),
            route: route.as_deref(),
            current: away.map(|away| away.broker.as_str()),
            round: slot.course.round,
        };
        let redirected = self.gates.steering.redirects.get(home);
        let choice = match &slot.course.away {
            Some(Away { broker, queue, .. })
                if is_elsewhere && slot.key.ordered && !self.routes.is_elsewhere(topic, broker) =>
            {
                Choice::Other { broker: broker.clone(), queue: *queue }
            }
            _ if is_elsewhere => choose_heir(&case),
            _ => redirected.and_then(|to| redirect(&case, to)).unwrap_or_else(|| choose(&case)),
        };
        slot.course.fresh_until = fresh_until;
        self.go(id, choice, is_elsewhere, now);
        self.ask_routes();
    }

    /// `permanent` means that the topic was removed from the home broker.
    fn go(&mut self, id: LaneId, choice: Choice, for_good: bool, now: Duration) {
        let other = match &choice {
            Choice::Other { broker, .. } => Some(self.index_of(broker)),
            Choice::Home | Choice::Nobody => None,
        };
        let jitter = self.jitter.random();
        let Some(slot) = self.lanes.get_mut(&id) else {
            return;
        };
        let home = slot.course.home;
        let broker = other.unwrap_or(home);
        let stopped = choice == Choice::Nobody;
        let changed = slot.course.stopped != stopped;
        let moved = slot.broker != broker;
        slot.broker = broker;
        slot.course.stopped = stopped;
        slot.course.away = match choice {
            Choice::Other { broker, queue } => Some(Away { broker, queue, failed: false }),
            Choice::Home | Choice::Nobody => None,
        };
        slot.course.look = next_look(&slot.course, now);
        let probed = slot.course.away.is_some() && slot.course.failing_since.is_some();
        if moved {
            slot.listed = false;
            // Send one trial message immediately, before the rest.
            slot.lane.stall(now, &self.parts.pace, jitter);
            slot.lane.hurry(now);
            // The new broker may have the topic. After a permanent switch, retry all rejections.
            let parked = slot.lane.forgive(|cause| match cause {
                Parked::Refused(TOPIC_NOT_EXIST) => true,
                cause => for_good && cause != Parked::Unreadable,
            });
            let parked = i64::try_from(parked).unwrap_or(i64::MAX);
            self.parts.metrics.dispatch_parked.dec_by(parked);
            if slot.lane.refused_now() == 0 && slot.lane.parked().is_empty() {
                slot.refusing = None;
            }
        }
        if changed {
            self.stopped(id, stopped, now);
        }
        if moved {
            self.log_move(id, now);
            self.settle(id);
        }
        if moved || changed {
            self.changed.insert(broker);
            self.list(id);
        }
        if probed {
            self.probe(home);
        }
    }

    /// Updates the gauge of lanes without a writable broker, and warns about new ones.
    fn stopped(&self, id: LaneId, stopped: bool, now: Duration) {
        if !stopped {
            self.parts.metrics.dispatch_unwritable.dec();
            return;
        }
        self.parts.metrics.dispatch_unwritable.inc();
        if let Some(slot) = self.lanes.get(&id)
            && let Some(unlogged) = self.log.may_log("unwritable", now)
        {
            tracing::warn!(
                broker = slot.key.broker,
                topic = %slot.key.topic.escape_ascii(),
                queue = slot.key.queue,
                unlogged,
                "deliveries are blocked: the topic is not writable on this broker; check its \
                 write permission and queue count"
            );
        }
    }

    fn log_move(&self, id: LaneId, now: Duration) {
        let Some(slot) = self.lanes.get(&id) else {
            return;
        };
        let (kind, to) = match &slot.course.away {
            Some(away) => ("failover", away.broker.as_str()),
            None => ("home", slot.key.broker.as_str()),
        };
        if let Some(unlogged) = self.log.may_log(kind, now) {
            tracing::warn!(
                broker = slot.key.broker,
                to,
                topic = %slot.key.topic.escape_ascii(),
                queue = slot.key.queue,
                failing = ?slot.course.failing(now),
                topic_missing = slot.course.away.is_some() && slot.course.denied,
                unlogged,
                "deliveries switched to {}",
                if slot.course.away.is_some() { "another broker" } else { "the original broker" }
            );
        }
    }

    /// Cleans up after a closed lane, and saves its failure time if it had failed over.
    pub(super) fn forget(&mut self, id: LaneId, slot: &Slot) {
        self.routes.leave(&slot.key.topic, id);
        if slot.course.stopped {
            self.parts.metrics.dispatch_unwritable.dec();
        }
        if slot.course.away.is_some()
            && let Some(since) = slot.course.failing_since
            && let Some(home) = self.brokers.get_mut(slot.course.home)
        {
            home.remember(&slot.key, since);
        }
    }

    // === Delivery results ===

    /// Records that `broker` responded to one of the lane's messages.
    pub(super) fn lane_answered(&mut self, id: LaneId, broker: usize) {
        let Some(slot) = self.lanes.get_mut(&id) else {
            return;
        };
        if slot.course.answered(broker) {
            if let Some(home) = self.brokers.get_mut(broker) {
                home.probe_wait = None;
            }
            self.steer(id);
        }
    }

    // === Routes ===

    /// Starts queued route lookups, up to the concurrency limit.
    pub(super) fn ask_routes(&mut self) {
        if self.draining {
            return;
        }
        while let Some(topic) = self.routes.next() {
            let (nameservers, events) = (self.parts.nameservers.clone(), self.events_in.clone());
            self.tasks.spawn(async move {
                let route = route_lookup::ask(&nameservers, &topic).await;
                // The dispatcher is only dropped at shutdown.
                drop(events.send(Event::Route { topic, route }));
                Ok(())
            });
        }
    }

    /// Handles a result of [`Dispatcher::start_route_lookups`].
    pub(super) fn routed(&mut self, topic: &Bytes, route: Result<Route, String>) {
        let now = self.parts.clock.monotonic();
        let known = route.as_ref().ok().cloned();
        for id in self.routes.answered(topic, known, now) {
            if self.lanes.get(&id).is_some_and(|slot| slot.queue == Queue::Asking) {
                self.queues_known(id, &route, now);
            }
            self.steer(id);
        }
        self.ask_routes();
    }

    /// Polls the name servers every second for a while, because a new master may be elected soon.
    pub(super) fn look_for_masters(&mut self, now: Duration) {
        if now < self.looks_until || self.draining {
            return;
        }
        self.looks_until = now + LOOK_EVERY * LOOKS;
        let cluster = self.parts.cluster.clone();
        self.tasks.spawn(async move {
            for _ in 0..LOOKS {
                tokio::time::sleep(LOOK_EVERY).await;
                cluster.refresh().await;
            }
            Ok(())
        });
    }

    // === Probes ===

    /// Schedules a health probe of a failed broker, with exponential backoff.
    fn probe(&mut self, index: usize) {
        let jitter: f64 = self.jitter.random();
        let (first, most) = self.parts.pace.pause;
        let Some(broker) = self.brokers.get_mut(index).filter(|broker| !broker.probing) else {
            return;
        };
        if self.draining {
            return;
        }
        let wait = broker.probe_wait.map_or(first, |wait| wait.saturating_mul(2).min(most));
        broker.probe_wait = Some(wait);
        broker.probing = true;
        let (name, events) = (broker.name.clone(), self.events_in.clone());
        let (cluster, pool) = (self.parts.cluster.clone(), self.parts.pool.clone());
        let mut wait = wait.mul_f64(0.75 + 0.25 * jitter);
        let mut master = cluster.master(&name);
        self.tasks.spawn(async move {
            let up = loop {
                let probe = async {
                    tokio::time::sleep(wait).await;
                    harmless(&pool, master.as_deref()?).await.ok()
                };
                tokio::select! {
                    client = probe => break client.is_some(),
                    () = cluster.master_changed(&name, master.as_deref()) => {}
                }
                // A new master does not inherit the old one's backoff.
                (wait, master) = (Duration::ZERO, cluster.master(&name));
            };
            // The dispatcher is only dropped at shutdown.
            drop(events.send(Event::Probed { broker: index, up }));
            Ok(())
        });
    }

    /// Handles the result of [`Dispatcher::probe`]. Lanes return home only on trial, because a
    /// broker that responds to probes may still fail sends.
    pub(super) fn probed(&mut self, index: usize, up: bool) {
        let Some(broker) = self.brokers.get_mut(index) else {
            return;
        };
        broker.probing = false;
        if up {
            broker.failing.clear();
        }
        let remembered = !broker.failing.is_empty();
        let mut lanes = Vec::new();
        for (id, slot) in &mut self.lanes {
            let course = &mut slot.course;
            if course.home == index && course.away.is_some() && course.failing_since.is_some() {
                course.on_trial = up;
                lanes.push(*id);
            }
        }
        if up {
            if lanes.is_empty()
                && let Some(broker) = self.brokers.get_mut(index)
            {
                broker.probe_wait = None;
            }
            lanes.into_iter().for_each(|id| self.steer(id));
        } else if remembered || !lanes.is_empty() {
            self.probe(index);
        }
    }

    /// Returns a broker's index, spawning its worker on first use.
    pub(super) fn index_of(&mut self, name: &str) -> usize {
        match self.by_name.get(name) {
            Some(broker) => *broker,
            None => self.meet(name),
        }
    }

    /// Applies the route that [`Dispatcher::on_invalid_queue`] requested.
    fn queues_known(&mut self, id: LaneId, route: &Result<Route, String>, now: Duration) {
        let jitter = self.jitter.random();
        let Some(slot) = self.lanes.get_mut(&id) else {
            return;
        };
        let key = Arc::clone(&slot.key);
        let topic = key.topic.escape_ascii();
        let here = match route {
            Ok(route) => route.write_queues(&key.broker).ok_or("the topic is not on this broker"),
            Err(why) => Err(why.as_str()),
        };
        match here {
            Ok(count) if count > 0 => {
                let queue = key.queue.rem_euclid(count);
                tracing::info!(
                    broker = key.broker, %topic, from = key.queue, to = queue, count,
                    "the topic's queue count shrank; delivering to another queue"
                );
                slot.queue = Queue::Other(queue);
            }
            other => {
                let why = other.err().unwrap_or("no write queues");
                tracing::debug!(broker = key.broker, %topic, why, "cannot get the queue count");
                slot.queue = Queue::AsAsked;
                slot.lane.stall(now, &self.parts.pace, jitter);
            }
        }
        self.changed.insert(slot.broker);
        self.list(id);
    }
}

/// When to reevaluate routing if no event occurs: at the failover deadline or when the route
/// expires, whichever is first.
fn next_look(course: &Course, now: Duration) -> Option<Duration> {
    let waits = course.after.is_some() && course.failing_since.is_some();
    if !(waits || course.away.is_some() || course.stopped || course.denied) {
        return None;
    }
    let long_enough = course.failing_since.zip(course.after).map(|(since, after)| since + after);
    let long_enough = long_enough.filter(|at| *at > now && !course.on_trial);
    long_enough.into_iter().chain([course.fresh_until]).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lane_is_looked_at_when_its_time_has_come_and_when_its_route_is_old() {
        const S: Duration = Duration::from_secs(1);
        let course = |after: u32, since: u32| Course {
            fresh_until: 40 * S,
            ..Course::new(0, (after > 0).then(|| after * S), (since > 0).then(|| since * S))
        };
        for (course, look) in [
            (course(0, 0), None),
            (course(0, 5), None),
            (course(9, 0), None),
            (course(9, 5), Some(14 * S)),
            (course(60, 5), Some(40 * S)),
            // The deadline has passed, but there is no failover target.
            (course(5, 5), Some(40 * S)),
            (Course { on_trial: true, ..course(9, 5) }, Some(40 * S)),
            (Course { stopped: true, ..course(0, 0) }, Some(40 * S)),
            (Course { denied: true, ..course(0, 0) }, Some(40 * S)),
        ] {
            assert_eq!(next_look(&course, 10 * S), look, "{course:?}");
        }
    }
}
