//! Adapts the number of in-flight requests to a broker's response times.
//!
//! A broker that waits for a hung slave handles one request at a time, taking 5 s for each. Further
//! requests queue up, and delay the sends of its other clients.
//!
//! Owned by [`super::broker_state`]. It reads no clock: times are passed in.

use std::time::Duration;

/// In-flight request limit for a new or idle broker.
const INITIAL_LIMIT: usize = 16;
const MAX_LIMIT: usize = 1_024;
/// Stock brokers handle a single request faster than this, so a slower one was queued.
const CONGESTION_THRESHOLD: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct FlowControl {
    limit: usize,
    in_flight: usize,
    /// The last capacity check found the limit reached.
    is_saturated: bool,
    /// The last response took at least `CONGESTION_THRESHOLD`.
    is_congested: bool,
}

impl Default for FlowControl {
    fn default() -> Self {
        Self { limit: INITIAL_LIMIT, in_flight: 0, is_saturated: false, is_congested: false }
    }
}

impl FlowControl {
    /// Whether another request may start.
    pub(super) fn has_capacity(&mut self) -> bool {
        self.is_saturated = self.in_flight >= self.limit;
        !self.is_saturated
    }

    /// Whether lanes are waiting for capacity.
    pub(super) fn is_saturated(&self) -> bool {
        self.is_saturated
    }

    /// Whether the broker responds slowly. Lanes then keep only one request in flight.
    pub(super) fn is_congested(&self) -> bool {
        self.is_congested
    }

    /// Number of additional requests that may start.
    pub(super) fn free_slots(&self) -> usize {
        self.limit.saturating_sub(self.in_flight)
    }

    pub(super) fn on_start(&mut self) {
        self.in_flight += 1;
    }

    /// Records a finished request; `latency` is `None` if it was not sent. While lanes are waiting
    /// and responses are timely, the limit doubles with each round trip.
    pub(super) fn on_finish(&mut self, latency: Option<Duration>) {
        self.in_flight = self.in_flight.saturating_sub(1);
        let Some(latency) = latency else { return };
        self.is_congested = latency >= CONGESTION_THRESHOLD;
        if self.is_congested {
            self.limit = (self.limit / 2).max(1);
        } else if self.is_saturated {
            self.limit = (self.limit + 1).min(MAX_LIMIT);
        }
    }

    /// Called when no lane is waiting. Once idle, the limit drops back, because past capacity does
    /// not predict the capacity at the next burst.
    pub(super) fn on_idle(&mut self) {
        self.is_saturated = false;
        if self.in_flight == 0 {
            self.limit = self.limit.min(INITIAL_LIMIT);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    /// Starts as many requests as the limit allows, simulating unlimited demand.
    fn start(flow: &mut FlowControl) -> usize {
        let before = flow.in_flight;
        while flow.has_capacity() {
            flow.on_start();
        }
        flow.in_flight - before
    }

    #[test]
    fn limit_doubles_while_broker_keeps_up() {
        for latency in [S / 1_000, 5 * S] {
            let mut flow = FlowControl::default();
            let mut limits = Vec::new();
            while limits.last() != Some(&MAX_LIMIT) {
                limits.push(start(&mut flow));
                (0..flow.in_flight).for_each(|_| flow.on_finish(Some(latency)));
            }
            assert_eq!(limits, [16, 32, 64, 128, 256, 512, 1_024]);
            flow.on_idle();
            assert_eq!(start(&mut flow), INITIAL_LIMIT);
        }
    }

    #[test]
    fn limit_shrinks_for_slow_serial_broker() {
        let mut flow = FlowControl::default();
        let (mut now, mut queue) = (Duration::ZERO, VecDeque::new());
        let mut lengths = Vec::new();
        for _ in 0..100 {
            queue.extend(std::iter::repeat_n(now, start(&mut flow)));
            lengths.push(queue.len());
            now += 5 * S;
            let sent = queue.pop_front().unwrap();
            flow.on_finish(Some(now - sent));
        }
        assert!(lengths[..20].iter().all(|length| *length <= INITIAL_LIMIT + 2), "{lengths:?}");
        assert!(lengths[20..].iter().all(|length| *length <= 3), "{lengths:?}");
        // The broker recovers.
        for _ in 0..10 {
            start(&mut flow);
            (0..flow.in_flight).for_each(|_| flow.on_finish(Some(S)));
        }
        assert!(start(&mut flow) > 500 && !flow.is_congested());
    }
}
