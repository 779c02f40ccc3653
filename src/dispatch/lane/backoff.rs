//! A lane's exponential backoff after a broker failure, and the ways to end it early.

use std::time::Duration;

use super::{Lane, LaneConfig};
use crate::clock::EpochMs;

/// No attempt starts before `until`. Then one trial message goes first.
#[derive(Debug, Clone, Copy)]
pub(super) struct LaneBackoff {
    pub(super) until: Duration,
    wait: Duration,
    /// Allows one trial message before `until`.
    pub(super) early_trial: bool,
}

impl Lane {
    /// Starts a backoff, twice as long as the previous one unless the broker has responded since.
    /// If an early trial failed, the current backoff continues unchanged.
    pub fn stall(&mut self, now: Duration, config: &LaneConfig, jitter: f64) {
        self.epoch = self.epoch.wrapping_add(1);
        self.epoch_in_flight = 0;
        if let Some(backoff) =
            self.backoff.as_mut().filter(|backoff| backoff.early_trial && now < backoff.until)
        {
            backoff.early_trial = false;
            return;
        }
        let wait = match self.backoff {
            Some(last) => last.wait.saturating_mul(2).clamp(config.pause.0, config.pause.1),
            None => config.pause.0,
        };
        let jittered = wait.mul_f64(0.75 + 0.25 * jitter.clamp(0.0, 1.0));
        self.backoff =
            Some(LaneBackoff { until: now.saturating_add(jittered), wait, early_trial: false });
    }

    /// Ends the backoff delay because the broker has probably recovered. If the next attempt still
    /// fails, for example during broker startup, the backoff restarts at its initial value.
    pub fn hurry(&mut self, now: Duration) {
        if let Some(backoff) = &mut self.backoff {
            *backoff = LaneBackoff {
                until: backoff.until.min(now),
                wait: Duration::ZERO,
                early_trial: false,
            };
        }
    }

    /// Allows one early trial because the broker handled another lane's message. Returns whether a
    /// message can start now.
    pub(in crate::dispatch) fn allow_early_trial(&mut self, now: Duration, wall: EpochMs) -> bool {
        let Some(backoff) = self.backoff.as_mut().filter(|backoff| !backoff.early_trial) else {
            return false;
        };
        backoff.early_trial = true;
        let can_start = self.wake(now, wall).is_some_and(|at| at <= now);
        if let Some(backoff) = &mut self.backoff {
            backoff.early_trial = can_start;
        }
        can_start
    }

    /// Undoes [`Lane::go_singly`].
    pub(in crate::dispatch) fn resume_batches(&mut self) {
        self.unbatched_until = Duration::ZERO;
    }

    /// Whether the lane is backing off. This is unrelated to an operator's topic pause.
    pub fn is_paused(&self) -> bool {
        self.backoff.is_some()
    }
}
