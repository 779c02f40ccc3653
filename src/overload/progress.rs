//! Tells from the finished requests why one is slow. Less work cures only one of the causes.

use std::time::Duration;

use tokio::time::Instant;

use crate::util::slowdown::RequestTimeout;

/// A pause is a time of this length in which only quicker requests finish.
const MIN_PAUSE: RequestTimeout = RequestTimeout::from_millis(30);
/// Requests that share rounds finish together, so a shorter pause can be caused by their number.
/// So can one below twice the usual latency.
const LONG_PAUSE: RequestTimeout = RequestTimeout::from_millis(150);
/// A slower request comes close to its timeouts, so its end is no progress.
const MAX_LATENCY: RequestTimeout = RequestTimeout::from_millis(900);
/// A long pause may set aside the work of this period, which covers a handback. If it turns out to
/// be a flood, that work still finishes before its timeouts.
const WORK_PERIOD: RequestTimeout = RequestTimeout::from_millis(1_500);
/// The weight of a new sample in a moving average.
pub(super) const SAMPLE_WEIGHT: f64 = 0.125;

/// What explains a request's latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The work in front of it. Such requests finish steadily.
    Load,
    /// A slow sync, a handback or a busy host. Such requests finish together.
    Pause,
    /// Something that much later requests have not met, such as a frozen broker.
    Overtaken,
}

pub(super) struct Progress {
    /// The average, without the requests that a pause has delayed or that were stuck.
    usual_latency: Duration,
    /// When a request last made progress, or work began at an idle gate.
    progressed_at: Instant,
    /// The latest start of a request that has made progress.
    newest_start: Instant,
    last_slow_finish: Instant,
    last_pause_end: Instant,
    period_start: Instant,
    /// The cost that has made progress in this [`WORK_PERIOD`] and in the last.
    finished_cost: [usize; 2],
}

impl Progress {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            usual_latency: Duration::ZERO,
            progressed_at: now,
            newest_start: now,
            last_slow_finish: now,
            last_pause_end: now,
            period_start: now,
            finished_cost: [0; 2],
        }
    }

    pub(super) fn usual_latency(&self) -> Duration {
        self.usual_latency
    }

    /// The cost that is known to finish within [`WORK_PERIOD`].
    pub(super) fn recent_work(&self) -> usize {
        self.finished_cost[0].max(self.finished_cost[1])
    }

    /// Whether the admitted requests do not finish in time, however few they are.
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        now.duration_since(self.progressed_at) > MAX_LATENCY.get()
    }

    /// Since when requests have finished without a pause.
    pub(super) fn steady_since(&self, now: Instant) -> Instant {
        let is_paused = now.duration_since(self.progressed_at) >= MIN_PAUSE.get();
        if is_paused { now } else { self.last_pause_end }
    }

    pub(super) fn on_end_of_idle(&mut self, now: Instant) {
        self.progressed_at = now;
    }

    /// Classifies a request that is still running.
    pub(super) fn cause_so_far(&self, started: Instant, is_flood: bool, now: Instant) -> Cause {
        let is_long =
            now.duration_since(self.progressed_at) >= LONG_PAUSE.get().max(2 * self.usual_latency);
        if self.is_overtaken(started, now) {
            Cause::Overtaken
        } else if is_long && self.has_met_pause(started, is_flood, now) {
            Cause::Pause
        } else {
            Cause::Load
        }
    }

    /// Classifies a finished request, and learns from it.
    pub(super) fn on_finish(
        &mut self,
        started: Instant,
        cost: usize,
        is_flood: bool,
        now: Instant,
    ) -> Cause {
        let latency = now.duration_since(started);
        let is_progress = latency <= MAX_LATENCY.get();
        let cause = if is_progress && self.has_met_pause(started, is_flood, now) {
            Cause::Pause
        } else if self.is_overtaken(started, now) {
            Cause::Overtaken
        } else {
            Cause::Load
        };
        // Quick lookups overtake a flood too, until its latency has become the usual one.
        if cause == Cause::Load || (cause == Cause::Overtaken && is_progress) {
            add_sample(&mut self.usual_latency, latency, SAMPLE_WEIGHT);
        }
        if is_progress {
            self.record_progress(started, cost, now);
        }
        cause
    }

    fn record_progress(&mut self, started: Instant, cost: usize, now: Instant) {
        self.progressed_at = now;
        self.newest_start = self.newest_start.max(started);
        if now.duration_since(started) >= MIN_PAUSE.get() {
            if self.is_paused(now) {
                self.last_pause_end = now;
            }
            self.last_slow_finish = now;
        }
        if now.duration_since(self.period_start) >= WORK_PERIOD.get() {
            self.period_start = now;
            self.finished_cost = [0, self.finished_cost[0]];
        }
        self.finished_cost[0] += cost;
    }

    fn is_overtaken(&self, started: Instant, now: Instant) -> bool {
        let latency = now.duration_since(started);
        latency >= MIN_PAUSE.get().max(2 * self.usual_latency)
            && self.newest_start > started + latency / 2
    }

    /// Writes and peer rounds that grow with a flood look like pauses, so none counts during one.
    fn has_met_pause(&self, started: Instant, is_flood: bool, now: Instant) -> bool {
        !is_flood
            && now.duration_since(started) >= MIN_PAUSE.get()
            && (self.is_paused(now) || started < self.last_pause_end)
    }

    fn is_paused(&self, now: Instant) -> bool {
        now.duration_since(self.last_slow_finish) >= MIN_PAUSE.get()
    }
}

pub(super) fn add_sample(average: &mut Duration, sample: Duration, weight: f64) {
    *average = average.mul_f64(1.0 - weight) + sample.mul_f64(weight);
}
