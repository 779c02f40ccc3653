//! The pause of a lane whose broker took nothing: how long it is, and what ends it.

use std::time::Duration;

use super::{Lane, Pace};
use crate::clock::EpochMs;

/// The lane failed: nothing starts before `until`, then one message goes ahead of the others.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pause {
    pub(super) until: Duration,
    wait: Duration,
    /// One message may go before `until`.
    pub(super) roused: bool,
}

impl Lane {
    /// Nothing starts for a while: twice as long as the last time, unless a broker has answered
    /// since. Whoever was roused in vain waits on as if he had not been.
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

    /// Ends the wait of a pause: there is reason to believe that its cause is gone. What fails all the
    /// same, at a broker that is still warming up or a moment ago, waits as after a first failure.
    pub fn hurry(&mut self, now: Duration) {
        if let Some(pause) = &mut self.pause {
            *pause = Pause { until: pause.until.min(now), wait: Duration::ZERO, roused: false };
        }
    }

    /// The broker has taken something of another lane: one message may go before a pause is over. Whether
    /// there is one that does.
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

    /// Whether a pause is on.
    pub fn is_paused(&self) -> bool {
        self.pause.is_some()
    }
}
