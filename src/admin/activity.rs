//! Keeps the last hour's rates and lateness in memory, from samples of the metrics.

use std::collections::VecDeque;
use std::time::Duration;

use crate::api::activity::{Activity, ActivityInterval};
use crate::clock::EpochMs;
use crate::domain::distribution::Distribution;
use crate::metrics::Metrics;

/// Intervals start at multiples of this, so that those of all proxies can be added.
const STEP_MS: i64 = 30_000;
const INTERVALS: usize = 120;

/// The counters at one time.
#[derive(Debug, Clone)]
pub(super) struct Sample {
    at: Duration,
    accepted: u64,
    produced: u64,
    delivered: u64,
    /// Of the deliveries since the previous sample.
    lateness: Distribution,
}

impl Sample {
    /// `at` is on a monotonic clock.
    pub(super) fn of(metrics: &Metrics, at: Duration) -> Self {
        Self {
            at,
            accepted: metrics.store_accepted.get(),
            produced: metrics.intercept_accepted.get(),
            delivered: metrics.dispatch_delivered.get(),
            lateness: metrics.lateness.take_recent(),
        }
    }

    fn interval_since(&self, first: &Self) -> ActivityInterval {
        let seconds = self.at.saturating_sub(first.at).as_secs_f64().max(0.001);
        let rate = |now: u64, before| (now.saturating_sub(before) as f64 / seconds * 100.0).round();
        ActivityInterval {
            accepted_per_second: rate(self.accepted, first.accepted) / 100.0,
            produced_per_second: rate(self.produced, first.produced) / 100.0,
            delivered_per_second: rate(self.delivered, first.delivered) / 100.0,
            ..ActivityInterval::default()
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ActivityLog {
    intervals: VecDeque<ActivityInterval>,
    /// The sample from which the last interval counts, and the latest one.
    samples: Option<(Sample, Sample)>,
}

impl ActivityLog {
    /// Adds what has happened since the previous sample to the interval of `now_ms`.
    pub(super) fn record(&mut self, sample: Sample, now_ms: EpochMs, late_ms: i64) {
        let Some((first, latest)) = &mut self.samples else {
            self.samples = Some((sample.clone(), sample));
            return;
        };
        let from_ms = now_ms.div_euclid(STEP_MS) * STEP_MS;
        // Later intervals exist if the clock was set back.
        self.intervals
            .retain(|it| (0..INTERVALS as i64).contains(&((from_ms - it.from_ms) / STEP_MS)));
        let current = self.intervals.pop_back_if(|it| it.from_ms == from_ms);
        if current.is_none() {
            first.clone_from(latest);
        }
        let ActivityInterval { oldest_late_ms, mut lateness, .. } = current.unwrap_or_default();
        lateness.add_all(&sample.lateness);
        self.intervals.push_back(ActivityInterval {
            from_ms,
            oldest_late_ms: oldest_late_ms.max(late_ms),
            lateness_p99_ms: lateness.percentile(99),
            lateness,
            ..sample.interval_since(first)
        });
        *latest = sample;
    }

    pub(super) fn snapshot(&self) -> Activity {
        Activity { step_ms: STEP_MS, intervals: self.intervals.iter().cloned().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Merge;

    fn record(log: &mut ActivityLog, metrics: &Metrics, seconds: u64, late_ms: i64) {
        let sample = Sample::of(metrics, Duration::from_secs(seconds));
        log.record(sample, seconds as i64 * 1_000, late_ms);
    }

    #[test]
    fn each_interval_has_only_its_own_messages() {
        let (mut log, metrics) = (ActivityLog::default(), Metrics::new());
        record(&mut log, &metrics, 0, 0);
        metrics.store_accepted.inc_by(100);
        metrics.record_lateness(Duration::from_secs(130));
        record(&mut log, &metrics, 10, 7_000);
        record(&mut log, &metrics, 20, 0);
        metrics.dispatch_delivered.inc_by(30);
        record(&mut log, &metrics, 30, 0);
        let mut activity = log.snapshot();
        let [first, second] = activity.intervals.clone().try_into().unwrap();
        assert_eq!((first.accepted_per_second, first.oldest_late_ms), (5.0, 7_000));
        assert_eq!(first.lateness_p99_ms, Some(130_000.0));
        let expected = ActivityInterval {
            from_ms: 30_000,
            produced_per_second: 0.0,
            delivered_per_second: 3.0,
            ..Default::default()
        };
        assert_eq!(second, expected);

        activity.merge(log.snapshot());
        let merged = &mut activity.intervals[0];
        assert_eq!((merged.accepted_per_second, merged.oldest_late_ms), (10.0, 7_000));
        assert_eq!(merged.lateness_p99_ms, Some(130_000.0));

        // Two late messages are less than 1% of the group's.
        let mut busy_peer = ActivityInterval::default();
        busy_peer.lateness.add(4, 1_000);
        merged.merge(busy_peer);
        assert_eq!(merged.lateness_p99_ms, Some(4.0));
        assert_eq!(metrics.lateness.since_start(), first.lateness);
    }

    #[test]
    fn keeps_one_hour_and_drops_the_future_when_the_clock_is_set_back() {
        let (mut log, metrics) = (ActivityLog::default(), Metrics::new());
        (0..1_000).for_each(|step| record(&mut log, &metrics, step * 10, 0));
        assert_eq!(log.snapshot().intervals.len(), INTERVALS);
        record(&mut log, &metrics, 9_000, 0);
        let starts: Vec<_> = log.snapshot().intervals.iter().map(|it| it.from_ms).collect();
        assert!(starts.is_sorted() && starts.last() == Some(&9_000_000), "{starts:?}");
    }
}
