//! Tells how far behind a standby is, even if it never reaches the end of its queue.

use std::collections::VecDeque;
use std::time::Duration;

/// Beyond this, observations are dropped, and the lag is overestimated.
const MAX_OBSERVATIONS: usize = 1_024;

/// The ends of the queue that have not been applied yet, each with the time of its observation.
#[derive(Default)]
pub(crate) struct QueueEnds(VecDeque<(u64, Duration)>);

impl QueueEnds {
    pub(crate) fn observe(&mut self, end: u64, at: Duration) {
        if self.0.len() < MAX_OBSERVATIONS {
            self.0.push_back((end, at));
        }
    }

    /// Forgets the ends up to `offset`, and returns when the latest of them was observed.
    pub(crate) fn apply(&mut self, offset: u64) -> Option<Duration> {
        let applied = std::iter::from_fn(|| self.0.pop_front_if(|(end, _)| *end <= offset));
        applied.last().map(|(_, at)| at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_that_stays_two_seconds_behind_has_a_constant_lag() {
        let mut ends = QueueEnds::default();
        for second in 0..2_000 {
            ends.observe(100 * (second + 2), Duration::from_secs(second));
            assert_eq!(ends.apply(100 * second), second.checked_sub(2).map(Duration::from_secs));
        }
    }
}
