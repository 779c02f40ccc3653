//! Adapts the number of in-flight requests to a broker's response times.
//!
//! A broker that waits for a hung slave handles one request at a time, taking 5 s for each. Further
//! requests queue up, and delay the sends of its other clients.
//!
//! Owned by [`super::broker_state`]. It reads no clock: times are passed in.

use std::time::Duration;

/// In-flight request limit for a new or idle broker.
const FIRST: usize = 16;
const MOST: usize = 1_024;
/// Stock brokers handle a single request faster than this, so a slower one was queued.
const IN_LINE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Flow {
    most: usize,
    under_way: usize,
    /// The last capacity check found the limit reached.
    is_short: bool,
    /// The last response took at least `CONGESTION_THRESHOLD`.
    is_behind: bool,
}

impl Default for Flow {
    fn default() -> Self {
        Self { most: FIRST, under_way: 0, is_short: false, is_behind: false }
    }
}

impl Flow {
    /// Whether another request may start.
    pub(super) fn has_room(&mut self) -> bool {
        self.is_short = self.under_way >= self.most;
        !self.is_short
    }

    /// Whether lanes are waiting for capacity.
    pub(super) fn is_short(&self) -> bool {
        self.is_short
    }

    /// Whether the broker responds slowly. Lanes then keep only one request in flight.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Number of additional requests that may start.
    pub(super) fn room(&self) -> usize {
        self.most.saturating_sub(self.under_way)
    }

    pub(super) fn started(&mut self) {
        self.under_way += 1;
    }

    /// Records a finished request; `latency` is `None` if it was not sent. While lanes are waiting
    /// and responses are timely, the limit doubles with each round trip.
    pub(super) fn ended(&mut self, took: Option<Duration>) {
        self.under_way = self.under_way.saturating_sub(1);
        let Some(took) = took else { return };
        self.is_behind = took >= IN_LINE;
        if self.is_behind {
            self.most = (self.most / 2).max(1);
        } else if self.is_short {
            self.most = (self.most + 1).min(MOST);
        }
    }

    /// Called when no lane is waiting. Once idle, the limit drops back, because past capacity does
    /// not predict the capacity at the next burst.
    pub(super) fn rests(&mut self) {
        self.is_short = false;
        if self.under_way == 0 {
            self.most = self.most.min(FIRST);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    /// Starts as many requests as the limit allows, simulating unlimited demand.
    fn start(flow: &mut Flow) -> usize {
        let before = flow.under_way;
        while flow.has_room() {
            flow.started();
        }
        flow.under_way - before
    }

    #[test]
    fn a_broker_that_keeps_up_soon_has_all() {
        for took in [S / 1_000, 5 * S] {
            let mut flow = Flow::default();
            let mut rounds = Vec::new();
            while rounds.last() != Some(&MOST) {
                rounds.push(start(&mut flow));
                (0..flow.under_way).for_each(|_| flow.ended(Some(took)));
            }
            assert_eq!(rounds, [16, 32, 64, 128, 256, 512, 1_024]);
            flow.rests();
            assert_eq!(start(&mut flow), FIRST);
        }
    }

    #[test]
    fn one_that_answers_one_after_the_other_has_no_long_line() {
        let mut flow = Flow::default();
        let (mut now, mut line) = (Duration::ZERO, VecDeque::new());
        let mut lengths = Vec::new();
        for _ in 0..100 {
            line.extend(std::iter::repeat_n(now, start(&mut flow)));
            lengths.push(line.len());
            now += 5 * S;
            let sent = line.pop_front().unwrap();
            flow.ended(Some(now - sent));
        }
        assert!(lengths[..20].iter().all(|length| *length <= FIRST + 2), "{lengths:?}");
        assert!(lengths[20..].iter().all(|length| *length <= 3), "{lengths:?}");
        // The broker recovers.
        for _ in 0..10 {
            start(&mut flow);
            (0..flow.under_way).for_each(|_| flow.ended(Some(S)));
        }
        assert!(start(&mut flow) > 500 && !flow.is_behind());
    }
}
