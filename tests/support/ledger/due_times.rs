//! When a message may be due.

use std::ops::RangeInclusive;

use crate::clock::Timeline;

/// The possible due times of a message, by the proxy's clock. A relative delay starts between
/// request and response, and an unconfirmed reschedule adds an alternative. The default is a
/// message without a delay.
#[derive(Debug, Clone, Default)]
pub struct DueTimes {
    ranges: Vec<RangeInclusive<i64>>,
    requested_ms: i64,
    is_rescheduled: bool,
}

impl DueTimes {
    /// `requested_ms` is the real time at which the request began. It matters only if the proxy's
    /// clock is set back: what that clock showed before the request does not make the message due.
    pub fn new(range: RangeInclusive<i64>, requested_ms: i64) -> Self {
        Self { ranges: vec![range], requested_ms, is_rescheduled: false }
    }

    pub fn at(due_ms: i64) -> Self {
        Self::new(due_ms..=due_ms, 0)
    }

    /// Records the [outcome](super::outcome) of a reschedule to a time in `range`.
    pub fn record_reschedule(
        &mut self,
        outcome: &str,
        range: RangeInclusive<i64>,
        requested_ms: i64,
    ) {
        match outcome {
            "moved" => *self = Self::new(range, requested_ms),
            "maybe" | "undecided" => self.allow(range),
            "never" | "delivered" | "unknown" => return,
            _ => panic!("a reschedule cannot have the outcome {outcome:?}"),
        }
        self.is_rescheduled = true;
    }

    /// Adds an alternative. A message without a delay stays free to arrive at any time.
    pub fn allow(&mut self, range: RangeInclusive<i64>) {
        if self.is_delayed() {
            self.ranges.push(range);
        }
    }

    /// Adds an alternative that was requested at an unknown time, as an import does.
    pub fn allow_former(&mut self, due_ms: i64) {
        self.allow(due_ms..=due_ms);
        self.requested_ms = 0;
    }

    pub fn is_delayed(&self) -> bool {
        !self.ranges.is_empty()
    }

    /// Whether a reschedule may have taken effect.
    pub fn is_rescheduled(&self) -> bool {
        self.is_rescheduled
    }

    /// The real time from which the proxy's clock counts.
    pub fn requested_ms(&self) -> i64 {
        self.requested_ms
    }

    /// The range of the due time, if there is exactly one.
    pub fn certain(&self) -> Option<&RangeInclusive<i64>> {
        match &self.ranges[..] {
            [range] => Some(range),
            _ => None,
        }
    }

    /// The earliest possible due time, or 0 without a delay.
    pub fn earliest(&self) -> i64 {
        self.ranges.iter().map(|range| *range.start()).min().unwrap_or(0)
    }

    pub fn contains(&self, time_ms: i64) -> bool {
        self.ranges.iter().any(|range| range.contains(&time_ms))
    }

    /// The highest reading of the proxy's clock from the request until this real time.
    pub fn reached_ms(&self, clock: &Timeline, real_ms: i64) -> i64 {
        clock.peak_between(self.requested_ms, real_ms)
    }
}
