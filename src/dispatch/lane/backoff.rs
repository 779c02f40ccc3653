//! A lane's exponential backoff after a broker failure, and the ways to end it early.

use std::time::Duration;

use super::{Lane, Pace};
use crate::clock::EpochMs;

/// No attempt starts before `until`. Then one trial message goes first.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pause {
    pub(super) until: Duration,
    wait: Duration,
    /// Allows one trial message before `until`.
    pub(super) roused: bool,
}

impl Lane {
    /// Starts a backoff, twice as long as the previous one unless the broker has responded since.
    /// If an early trial failed, the current backoff continues unchanged.
    pub fn stall(&mut self, now: Duration, pace: &Pace, jitter: f64) {
        self.era = self.era.wrapping_add(1);
        self.of_this_era = 0;
        if let Some(pause) = self.pause.as_mut().filter(|pause| pause.roused && now < pause.until) {
            pause.roused = false;
            return;
        }
        let wait = match self.pause {
            Some(last) => last.wait.saturating_mul(2).clamp(pace.pause.0, pace.pause.1),
            None => pace.pause.0,
        };
        let jittered = wait.mul_f64(0.75 + 0.25 * jitter.clamp(0.0, 1.0));
        self.pause = Some(Pause { until: now.saturating_add(jittered), wait, roused: false });
    }

    /// Ends the backoff delay because the broker has probably recovered. If the next attempt still
    /// fails, for example during broker startup, the backoff restarts at its initial value.
    pub fn hurry(&mut self, now: Duration) {
        if let Some(pause) = &mut self.pause {
            *pause = Pause { until: pause.until.min(now), wait: Duration::ZERO, roused: false };
        }
    }

    /// Allows one early trial because the broker handled another lane's message. Returns whether a
    /// message can start now.
    pub(in crate::dispatch) fn rouse(&mut self, now: Duration, wall: EpochMs) -> bool {
        let Some(pause) = self.pause.as_mut().filter(|pause| !pause.roused) else {
            return false;
        };
        pause.roused = true;
        let goes = self.wake(now, wall).is_some_and(|at| at <= now);
        if let Some(pause) = &mut self.pause {
            pause.roused = goes;
        }
        goes
    }

    /// Undoes [`Lane::go_singly`].
    pub(in crate::dispatch) fn resume_batches(&mut self) {
        self.singly_until = Duration::ZERO;
    }

    /// Whether the lane is backing off. This is unrelated to an operator's topic pause.
    pub fn is_paused(&self) -> bool {
        self.pause.is_some()
    }
}
