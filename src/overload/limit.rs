//! Finds how much work can be in progress before it only queues inside the proxy.
//!
//! A request that finishes within the target latency raises the limit, and a slower one lowers it.
//! Three kinds of slowness are not caused by the load, so less work would not cure them:
//!
//! - The base latency, which a request has while the proxy has little to do. It raises the target.
//! - A pause, such as a slow sync. Queued requests finish steadily, but these finish together.
//! - A fault that only some requests meet, such as a frozen broker. The others overtake them.

use std::time::Duration;

use tokio::time::Instant;

use super::running::{Entry, TOTAL_ALLOWANCE, Usage};
use crate::util::slowdown::RequestTimeout;

const MIN_LIMIT: usize = 16;
/// The limit of a proxy that is not busy.
pub(super) const IDLE_LIMIT: usize = 256;
/// The target is this much above twice the base latency.
const QUEUEING_TARGET: RequestTimeout = RequestTimeout::from_millis(10);
/// The part of a latency at the minimum limit that is attributed to the topics' allowances.
const QUEUEING_AT_MINIMUM: RequestTimeout = RequestTimeout::from_millis(60);
const MIN_SLOW_AFTER: RequestTimeout = RequestTimeout::from_millis(60);
/// A first request can be slow for reasons that no later one has.
const MAX_FIRST_BASE_LATENCY: RequestTimeout = RequestTimeout::from_millis(150);
const MAX_BASE_LATENCY: RequestTimeout = RequestTimeout::from_millis(400);
/// A slower request comes close to its timeouts, so it lowers the limit whatever the cause.
pub(super) const MAX_LATENCY: RequestTimeout = RequestTimeout::from_millis(900);
/// A pause is a time of this length in which only very quick requests finish.
const MIN_PAUSE: RequestTimeout = RequestTimeout::from_millis(30);
/// Up to this latency, a paused request raises the limit, because more can share a slow sync.
const PAUSED_TARGET: RequestTimeout = RequestTimeout::from_millis(300);
/// How much a request counts that was stuck while much later ones met the target.
const STUCK_WEIGHT: f64 = 0.125;
/// The limit changes by at most this fraction while as much work as it allows finishes.
const GAIN: f64 = 0.5;
/// The weight of a new sample in a moving average.
const SAMPLE_WEIGHT: f64 = 0.125;
/// A quicker request has probably not met the disk.
const MIN_WORK_TIME: Duration = Duration::from_millis(1);
/// Once in this period, an unused limit is reduced.
const PERIOD: RequestTimeout = RequestTimeout::from_secs(1);

/// The gate's queue when a request starts.
#[derive(Debug, Clone, Copy)]
pub(super) enum QueueState {
    Empty,
    Waiting,
    Overloaded,
}

/// How busy the proxy was when a request started.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    is_idle: bool,
    is_light: bool,
    /// Whether the limit was so low that the topics' allowances decided the work in progress.
    is_at_minimum: bool,
    /// Whether the limit was at least half used. Otherwise the latency says nothing about it.
    is_near_limit: bool,
}

/// The latencies of consecutive requests, until as much work as the limit allows has finished.
#[derive(Default)]
struct Window {
    cost: usize,
    requests: u32,
    total_latency: Duration,
    was_above_minimum: bool,
}

pub(super) struct ConcurrencyLimit {
    limit: f64,
    base_latency: Duration,
    window: Window,
    /// The average latency. It normally leaves out the requests that a pause has delayed.
    usual_latency: Duration,
    last_slow_finish: Instant,
    last_pause_end: Instant,
    /// The latest start of a request that has met the target.
    last_timely_start: Instant,
    /// Whether a topic has been overloaded, or a request has exceeded [`MAX_LATENCY`], since one last
    /// started without waiting. A pause may then be a round that grows with the load.
    is_congested: bool,
    period_start: Instant,
    /// The most active work in this period.
    peak: usize,
}

impl ConcurrencyLimit {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            limit: IDLE_LIMIT as f64,
            base_latency: Duration::ZERO,
            window: Window::default(),
            usual_latency: Duration::ZERO,
            last_slow_finish: now,
            last_pause_end: now,
            last_timely_start: now,
            is_congested: false,
            period_start: now,
            peak: 0,
        }
    }

    /// In units of cost.
    pub(super) fn get(&self) -> usize {
        self.limit as usize
    }

    /// The time after which a request is taken to be waiting, not working.
    pub(super) fn slow_after(&self) -> Duration {
        MIN_SLOW_AFTER.get().max(2 * self.usual_latency)
    }

    /// `usage` does not include the request.
    pub(super) fn on_start(
        &mut self,
        usage: Usage,
        cost: usize,
        queue: QueueState,
        now: Instant,
    ) -> Load {
        self.end_period(now);
        match queue {
            QueueState::Empty => self.is_congested = false,
            QueueState::Waiting => {}
            QueueState::Overloaded => self.is_congested = true,
        }
        self.peak = self.peak.max(usage.active + cost);
        Load {
            is_idle: usage.total() == 0,
            is_light: usage.total() < MIN_LIMIT,
            is_at_minimum: self.get() < 2 * MIN_LIMIT && usage.total() <= TOTAL_ALLOWANCE,
            is_near_limit: 2 * (usage.total() + cost) >= self.get(),
        }
    }

    /// `usage` no longer includes the request.
    pub(super) fn on_finish(&mut self, entry: &Entry, load: Load, usage: Usage, now: Instant) {
        let latency = now.duration_since(entry.started);
        if load.is_idle && self.base_latency.is_zero() {
            // A proxy may be busy from its first request on.
            self.base_latency = latency.min(MAX_FIRST_BASE_LATENCY.get());
        } else if load.is_light && usage.total() < MIN_LIMIT {
            add_sample(&mut self.base_latency, latency.min(MAX_BASE_LATENCY.get()));
        }
        let window_length = self.get().max(IDLE_LIMIT);
        if let Some(window) = self.window.add(entry.cost, latency, load, window_length) {
            self.correct_base_latency(&window);
        }
        let headroom = self.headroom(entry.started, now);
        let change = GAIN * headroom * (entry.cost as f64).min(self.limit);
        if load.is_near_limit || (change > 0.0 && self.get() < IDLE_LIMIT) {
            self.limit = (self.limit + change).max(MIN_LIMIT as f64);
        }
    }

    /// A busy proxy cannot measure its base latency, but its requests are at least that slow. If they
    /// are slow even at the minimum limit, most of that is base latency.
    fn correct_base_latency(&mut self, window: &Window) {
        let average = window.total_latency / window.requests;
        self.base_latency = self.base_latency.min(average);
        if !window.was_above_minimum {
            let least =
                average.saturating_sub(QUEUEING_AT_MINIMUM.get()).min(MAX_BASE_LATENCY.get());
            self.base_latency = self.base_latency.max(least);
        }
    }

    /// Says how far a finished request suggests raising the limit, from -1 to 1.
    fn headroom(&mut self, started: Instant, now: Instant) -> f64 {
        let latency = now.duration_since(started);
        let target = QUEUEING_TARGET.get() + 2 * self.base_latency;
        if latency > target / 2 {
            if now.duration_since(self.last_slow_finish) >= MIN_PAUSE.get() {
                self.last_pause_end = now;
            }
            self.last_slow_finish = now;
        }
        let was_paused = started < self.last_pause_end && !self.is_congested;
        if latency <= target {
            self.last_timely_start = self.last_timely_start.max(started);
        } else if was_paused && latency <= MAX_LATENCY.get() {
            return (1.0 - latency.div_duration_f64(PAUSED_TARGET.get())).max(0.0);
        } else if latency > MAX_LATENCY.get() && started + latency / 2 < self.last_timely_start {
            return -STUCK_WEIGHT;
        }
        self.is_congested |= latency > MAX_LATENCY.get();
        add_sample(&mut self.usual_latency, latency.min(MAX_LATENCY.get()));
        (1.0 - latency.div_duration_f64(target)).max(-1.0)
    }

    /// A limit that cheap requests have reached must not admit a later flood of costly ones.
    fn end_period(&mut self, now: Instant) {
        let elapsed = now.duration_since(self.period_start);
        if elapsed < PERIOD.get() {
            return;
        }
        let was_idle = elapsed >= 2 * PERIOD.get();
        let needed = if was_idle { 0 } else { 2 * self.peak };
        self.limit = self.limit.min(needed.max(IDLE_LIMIT) as f64);
        self.period_start = now;
        self.peak = 0;
    }
}

impl Window {
    /// Returns the window when it is complete, and starts the next.
    fn add(&mut self, cost: usize, latency: Duration, load: Load, length: usize) -> Option<Self> {
        if latency < MIN_WORK_TIME {
            return None;
        }
        self.cost += cost;
        self.requests += 1;
        self.total_latency += latency;
        self.was_above_minimum |= !load.is_at_minimum;
        if self.cost >= length { Some(std::mem::take(self)) } else { None }
    }
}

fn add_sample(average: &mut Duration, sample: Duration) {
    *average = average.mul_f64(1.0 - SAMPLE_WEIGHT) + sample.mul_f64(SAMPLE_WEIGHT);
}
