//! Ends lane backoff early when a broker recovers, and starts it when a broker stops responding.

use std::time::Duration;

use rand::Rng;

use super::Dispatcher;
use crate::dispatch::source::Source;

/// More than one, so that recovery spreads exponentially.
const ROUSED: usize = 2;

impl<S: Source> Dispatcher<S> {
    /// Retries all lanes in backoff. Those with a new master may also send batches again: without
    /// batches, the backlog from the election would be delivered out of order.
    pub(super) fn cluster_changed(&mut self) {
        for (index, broker) in self.brokers.iter_mut().enumerate() {
            let master = self.parts.cluster.master(&broker.name);
            if broker.master != master {
                broker.master = master;
                let lanes = self.lanes.values_mut().filter(|slot| slot.broker == index);
                lanes.for_each(|slot| slot.lane.resume_batches());
            }
        }
        self.hurry(None);
    }

    /// Immediately retries the lanes in backoff, for one broker or for all.
    pub(super) fn hurry(&mut self, broker: Option<usize>) {
        let now = self.parts.clock.monotonic();
        let mut paused = Vec::new();
        for (id, slot) in &mut self.lanes {
            if slot.lane.is_paused() && broker.is_none_or(|broker| slot.broker == broker) {
                slot.lane.hurry(now);
                paused.push(*id);
            }
        }
        for id in paused {
            self.list(id);
        }
        self.pump_all();
    }

    /// Lets a few lanes in backoff retry early after each response from the broker. If it has
    /// recovered, their responses wake more lanes until none is left. If it is still busy, the
    /// extra load stays proportional to what it handles.
    pub(super) fn rouse(&mut self, index: usize, now: Duration) {
        let mut roused = 0;
        while roused < ROUSED
            && let Some(id) = self.brokers.get_mut(index).and_then(|broker| broker.pausing.pop())
        {
            let wall = self.parts.clock.wall_ms();
            if let Some(slot) = self.lanes.get_mut(&id)
                && slot.broker == index
                && slot.queue().is_ok()
                && slot.lane.rouse(now, wall)
            {
                roused += 1;
                self.list(id);
            }
        }
    }

    /// Fails the lanes that wait for capacity at an unresponsive broker, so that they need not time
    /// out one after another.
    pub(super) fn fail_waiting(&mut self, index: usize) {
        let now = self.parts.clock.monotonic();
        let ready = self.brokers.get(index).map(|broker| broker.ready.clone());
        for id in ready.into_iter().flatten() {
            let jitter = self.jitter.random();
            if let Some(slot) = self.lanes.get_mut(&id)
                && slot.broker == index
                && !slot.lane.is_paused()
            {
                slot.lane.stall(now, &self.parts.pace, jitter);
                slot.course.failed(index, index, now);
                if let Some(broker) = self.brokers.get_mut(index) {
                    broker.pausing.push(id);
                }
                self.steer(id);
                self.list(id);
            }
        }
    }
}
