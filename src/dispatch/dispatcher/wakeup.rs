//! Ends lane backoff early when a broker recovers, and starts it when a broker stops responding.

use std::time::Duration;

use rand::Rng;

use super::Dispatcher;
use crate::dispatch::broker_table::BrokerIndex;
use crate::dispatch::source::Source;

/// More than one, so that recovery spreads exponentially.
const WAKEUPS_PER_RESPONSE: usize = 2;

impl<S: Source> Dispatcher<S> {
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
    }

    /// Immediately retries the lanes in backoff, for one broker or for all.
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
        self.dispatch_all();
    }

    /// Lets a few lanes in backoff retry early after each response from the broker. If it has
    /// recovered, their responses wake more lanes until none is left. If it is still busy, the
    /// extra load stays proportional to what it handles.
    pub(super) fn wake_some_lanes(&mut self, index: BrokerIndex, now: Duration) {
        let mut woken = 0;
        while woken < WAKEUPS_PER_RESPONSE
            && let Some((id, ())) = self.brokers[index].backing_off.pop_lru()
        {
            let wall = self.parts.clock.wall_ms();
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
