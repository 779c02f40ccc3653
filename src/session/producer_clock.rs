//! Estimates how long a send was in flight, from its born time.
//!
//! The fastest recent send on a connection gives the offset of the producer's clock. The first
//! sends may all come from a backlog, so the offset is assumed to be zero for them. The estimate
//! never exceeds the age of the connection.

use std::time::Duration;

use crate::clock::{EpochMs, millis};

/// The measured offset is used only once this time has passed since a connection's first send.
const CALIBRATION_MS: i64 = 2_000;
/// An offset is used for one or two such periods, because clocks drift.
const PERIOD_MS: i64 = 120_000;
/// If the born time goes back by more than this, the producer's clock has been stepped.
const STEP_MS: i64 = 10_000;
/// A born time further than this from the proxy's clock is assumed to be a placeholder.
const MAX_OFFSET_MS: u64 = 86_400_000;

/// The state of one client connection. Times without a type alias are milliseconds since boot.
pub(super) struct ProducerClock {
    accepted_ms: i64,
    offsets: Option<Offsets>,
}

/// The minimum of arrival time minus born time, for the current and the previous period.
struct Offsets {
    first_send_ms: i64,
    last_born_ms: EpochMs,
    period_start_ms: i64,
    current_ms: i64,
    previous_ms: i64,
}

impl ProducerClock {
    pub(super) fn new(accepted_at: Duration) -> Self {
        Self { accepted_ms: millis(accepted_at), offsets: None }
    }

    /// The age of a send that arrives at `wall_ms`, and at `now` since boot.
    pub(super) fn observe(
        &mut self,
        born_ms: EpochMs,
        wall_ms: EpochMs,
        now: Duration,
    ) -> Duration {
        if born_ms.abs_diff(wall_ms) > MAX_OFFSET_MS {
            return Duration::ZERO;
        }
        let now_ms = millis(now);
        let age_ms = self.calibrated_age_ms(born_ms, now_ms).unwrap_or(wall_ms - born_ms);
        let age_ms = age_ms.min(now_ms - self.accepted_ms);
        Duration::from_millis(age_ms.try_into().unwrap_or(0))
    }

    fn calibrated_age_ms(&mut self, born_ms: EpochMs, now_ms: i64) -> Option<i64> {
        let offset_ms = now_ms - born_ms;
        self.offsets.take_if(|it| born_ms < it.last_born_ms - STEP_MS);
        let offsets = self.offsets.get_or_insert(Offsets {
            first_send_ms: now_ms,
            last_born_ms: born_ms,
            period_start_ms: now_ms,
            current_ms: offset_ms,
            previous_ms: offset_ms,
        });
        if now_ms - offsets.period_start_ms >= PERIOD_MS {
            offsets.period_start_ms = now_ms;
            offsets.previous_ms = std::mem::replace(&mut offsets.current_ms, offset_ms);
        }
        offsets.last_born_ms = born_ms;
        offsets.current_ms = offsets.current_ms.min(offset_ms);
        let is_calibrated = now_ms - offsets.first_send_ms >= CALIBRATION_MS;
        is_calibrated.then(|| offset_ms - offsets.current_ms.min(offsets.previous_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOOT_MS: EpochMs = 1_800_000_000_000;

    /// Each send has its born time and its arrival, both from the boot.
    fn ages<const N: usize>(sends: [(i64, i64); N]) -> [u128; N] {
        let mut clock = ProducerClock::new(Duration::ZERO);
        sends.map(|(born_ms, now_ms)| {
            let now = Duration::from_millis(now_ms.unsigned_abs());
            clock.observe(BOOT_MS.saturating_add(born_ms), BOOT_MS + now_ms, now).as_millis()
        })
    }

    #[test]
    fn a_wrong_clock_matters_only_for_the_first_sends() {
        for (skew_ms, first_age_ms) in [(0, 0), (-300, 300), (-3_600_000, 500), (30_000, 0)] {
            let sends = [(500, 500), (3_000, 3_000), (4_000, 9_000), (4_001, 600_000)];
            let sends = sends.map(|(sent_ms, now_ms)| (sent_ms + skew_ms, now_ms));
            assert_eq!(ages(sends), [first_age_ms, 0, 5_000, 595_999], "{skew_ms}");
        }
    }

    #[test]
    fn all_sends_of_a_first_backlog_are_late() {
        assert_eq!(ages([(0, 9_000), (10, 9_001), (12_000, 12_000)]), [9_000, 8_991, 0]);
    }

    #[test]
    fn the_offset_follows_a_clock_that_is_set_back() {
        assert_eq!(ages([(0, 0), (-50_000, 10_000), (-48_000, 12_000)]), [0, 10_000, 0]);
        assert_eq!(ages([(0, 0), (119_000, 120_000), (239_000, 240_000)]), [0, 1_000, 0]);
    }

    #[test]
    fn a_constant_born_time_is_ignored() {
        assert_eq!(ages([(-BOOT_MS, 0), (i64::MIN, 5_000), (i64::MAX, 9_000)]), [0; 3]);
    }
}
