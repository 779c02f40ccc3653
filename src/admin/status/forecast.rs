//! How many messages fall due in each interval.

use std::ops::Range;

use super::StatusService;
use crate::api::status::{Bar, Forecast};
use crate::clock::EpochMs;
use crate::config::topic_scope::TopicScope;
use crate::store::LookupError;

const HOUR_MS: i64 = 3_600_000;
pub(crate) const DAY_MS: i64 = 24 * HOUR_MS;
/// The widths of the default bars, and how many there are of each.
const DEFAULT_STEPS: [(i64, usize); 4] =
    [(HOUR_MS / 12, 12), (HOUR_MS, 23), (DAY_MS, 30), (30 * DAY_MS, 12)];

/// Each bar ends at a multiple of its width.
pub(crate) fn bars(
    mut start_ms: EpochMs,
    widths: impl Iterator<Item = i64>,
) -> Vec<Range<EpochMs>> {
    let next = |width| {
        let end_ms = (start_ms.div_euclid(width) + 1) * width;
        std::mem::replace(&mut start_ms, end_ms)..end_ms
    };
    widths.map(next).collect()
}

pub(crate) fn default_bars(start_ms: EpochMs) -> Vec<Range<EpochMs>> {
    bars(
        start_ms,
        DEFAULT_STEPS.into_iter().flat_map(|(width, count)| std::iter::repeat_n(width, count)),
    )
}

impl StatusService {
    pub(crate) fn forecast(
        &self,
        topics: &TopicScope,
        times: &[Range<EpochMs>],
    ) -> Result<Forecast, LookupError> {
        let paused = self.overrides.current().paused;
        let fastest_per_second = (self.rates.borrow().peak * 10.0).round() / 10.0;
        let end_ms = times.last().map_or(0, |time| time.end);
        let mut all_times = times.to_vec();
        all_times.push(end_ms..EpochMs::MAX);
        self.timers.store.current().due_histogram(|sums| {
            let mut counts = sums.forecast(topics, &all_times);
            let later = counts.pop().unwrap_or_default();
            let later_from_ms = if later > 0 {
                let selected =
                    sums.topics(end_ms).into_iter().filter(|it| topics.contains(&it.topic));
                selected.filter_map(|it| it.next_ms).min()
            } else {
                None
            };
            let due = times.iter().zip(counts);
            let mut bars: Vec<_> = due
                .map(|(time, due)| Bar { from_ms: time.start, to_ms: time.end, due, paused: 0 })
                .collect();
            for (name, pause) in paused.iter().filter(|it| topics.contains(it.0.as_bytes())) {
                let times = times.iter().take_while(|time| time.start < pause.until_ms);
                let times: Vec<_> = times.map(|it| it.start..it.end.min(pause.until_ms)).collect();
                bars.iter_mut()
                    .zip(sums.forecast(&TopicScope::one(name), &times))
                    .for_each(|(bar, due)| bar.paused += due);
            }
            Forecast {
                bars,
                exact_to_ms: sums.width_ms(),
                fastest_per_second,
                later,
                later_from_ms,
                warning: None,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_bars_have_no_gap_and_reach_a_year() {
        let now_ms = 1_800_000_123_456;
        let times = default_bars(now_ms);
        assert_eq!(times[0].start, now_ms);
        assert!(times.windows(2).all(|pair| pair[0].end == pair[1].start));
        assert!(times.iter().all(|time| time.start < time.end));
        assert!(times.last().unwrap().end > now_ms + 366 * DAY_MS);
    }
}
