//! Estimates how long a new request would wait for the disk, from the writer's latest commits.

use std::time::Duration;

/// Times are since boot.
#[derive(Debug, Default)]
pub(super) struct CommitPace {
    /// When the writer took its current work, and whether a request waits for it.
    running: Option<(Duration, bool)>,
    /// The durations of the last two commits that had requests, newest first.
    latest: [Duration; 2],
}

impl CommitPace {
    pub(super) fn begin(&mut self, now: Duration, has_requests: bool) {
        self.running = Some((now, has_requests));
    }

    pub(super) fn end(&mut self, now: Duration) {
        if let Some((since, true)) = self.running.take() {
            self.latest = [now.saturating_sub(since), self.latest[0]];
        }
    }

    /// The rest of the running commit and one more. One slow commit predicts nothing. An idle
    /// writer predicts zero, so that a request finds out whether the disk has recovered.
    pub(super) fn expected_wait(&self, now: Duration) -> Duration {
        let Some(elapsed) = self.elapsed(now) else { return Duration::ZERO };
        let usual = self.latest[0].min(self.latest[1]);
        (2 * usual).saturating_sub(elapsed).max(elapsed)
    }

    /// The time spent on the running commit and the one before it.
    pub(super) fn recent_wait(&self, now: Duration) -> Duration {
        self.latest[0] + self.elapsed(now).unwrap_or_default()
    }

    fn elapsed(&self, now: Duration) -> Option<Duration> {
        self.running.map(|(since, _)| now.saturating_sub(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn predicts_a_long_wait_only_for_a_stuck_or_steadily_slow_disk() {
        let ms = Duration::from_millis;
        for (commits, elapsed, expected) in [
            ([5, 5], 1, 9),
            ([5, 5], 2_500, 2_500),
            ([5, 2_500], 1, 9),
            ([1_500, 1_500], 100, 2_900),
            ([1_500, 1_500], 1_200, 1_800),
            ([1_500, 5], 1, 9),
        ] {
            let mut pace = CommitPace::default();
            for took in commits {
                pace.begin(ms(0), true);
                pace.end(ms(took));
            }
            assert_eq!(pace.expected_wait(ms(9_000)), ms(0));
            pace.begin(ms(0), true);
            assert_eq!(pace.expected_wait(ms(elapsed)), ms(expected), "{commits:?}");
        }
    }
}
