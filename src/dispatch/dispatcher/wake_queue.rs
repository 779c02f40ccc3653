//! The scheduled wakeups of lanes, in monotonic time. A lane has at most one.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use crate::store::LaneId;

#[derive(Default)]
pub(super) struct WakeQueue {
    by_time: BTreeSet<(Duration, LaneId)>,
    by_lane: HashMap<LaneId, Duration>,
}

impl WakeQueue {
    /// Replaces or removes a lane's wakeup.
    pub(super) fn set(&mut self, lane: LaneId, at: Option<Duration>) {
        let old = match at {
            Some(at) => self.by_lane.insert(lane, at),
            None => self.by_lane.remove(&lane),
        };
        if old != at {
            if let Some(old) = old {
                self.by_time.remove(&(old, lane));
            }
            self.by_time.extend(at.map(|at| (at, lane)));
        }
    }

    /// Schedules a wakeup unless the lane has one.
    pub(super) fn set_if_absent(&mut self, lane: LaneId, at: Option<Duration>) {
        if at.is_some() && !self.by_lane.contains_key(&lane) {
            self.set(lane, at);
        }
    }

    pub(super) fn earliest(&self) -> Option<Duration> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Removes the earliest wakeup if it is due, and returns its lane.
    pub(super) fn pop_due(&mut self, now: Duration) -> Option<LaneId> {
        let (_, lane) = *self.by_time.first().filter(|(at, _)| *at <= now)?;
        self.set(lane, None);
        Some(lane)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lane_wakes_once_at_the_time_set_last() {
        const S: Duration = Duration::from_secs(1);
        let mut queue = WakeQueue::default();
        queue.set(LaneId(1), Some(S));
        queue.set(LaneId(1), Some(3 * S));
        queue.set_if_absent(LaneId(1), Some(S));
        queue.set_if_absent(LaneId(2), Some(2 * S));
        assert_eq!((queue.earliest(), queue.pop_due(S)), (Some(2 * S), None));
        let woken: Vec<_> = std::iter::from_fn(|| queue.pop_due(3 * S)).collect();
        assert_eq!(woken, [LaneId(2), LaneId(1)]);
    }
}
