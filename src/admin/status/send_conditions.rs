//! Derives a condition from the latest failed send. A brief failure does not page, because
//! producers retry.

use std::time::Duration;

use crate::api::status::{Condition, ConditionCode, Severity};
use crate::metrics::health::FailedSend;
use crate::metrics::why;

/// How long a failed send is reported.
const REPORT_PERIOD: Duration = Duration::from_secs(60);
/// How long a full disk or memory is reported after a failed send. This keeps the condition from
/// flapping as deliveries free space.
const LIMIT_REPORT_PERIOD: Duration = Duration::from_secs(5);
/// Rejections become urgent after recurring for this long. An equally long pause resets that.
const REJECTION_PERIOD: Duration = Duration::from_secs(200);
/// Timeouts within this period are attributed to a single slow sync.
const STALL_PERIOD: Duration = Duration::from_secs(10);

/// The times of failures that follow each other closely.
#[derive(Default)]
struct FailureSeries {
    last: Option<Duration>,
    length: Duration,
}

impl FailureSeries {
    fn add(&mut self, at: Duration, max_gap: Duration) {
        let gap = self.last.map(|last| at.saturating_sub(last)).filter(|gap| *gap <= max_gap);
        self.length = gap.map_or(Duration::ZERO, |gap| self.length + gap);
        self.last = self.last.max(Some(at));
    }
}

/// Times are since boot.
#[derive(Default)]
pub(super) struct SendHistory {
    timeouts: FailureSeries,
    /// Only the rejections that no other condition explains.
    rejections: FailureSeries,
    last_explained: Option<Duration>,
}

impl SendHistory {
    pub(super) fn condition(&mut self, last: &FailedSend, now: Duration) -> Option<Condition> {
        let (code, period) = match last.why {
            why::MEMORY => (ConditionCode::MemoryFull, LIMIT_REPORT_PERIOD),
            why::DISK_SPACE => (ConditionCode::DiskFull, LIMIT_REPORT_PERIOD),
            why::DISK_ERROR => (ConditionCode::DiskSlow, REPORT_PERIOD),
            _ => (ConditionCode::SendsRejected, REPORT_PERIOD),
        };
        let age = now.saturating_sub(last.at);
        let is_ongoing = code == ConditionCode::SendsRejected && self.keeps_rejecting(now);
        if age >= period && !is_ongoing {
            return None;
        }
        let mut condition = code.condition().with_detail(format!("most recently: {}", last.remark));
        if code == ConditionCode::DiskSlow {
            self.timeouts.add(last.at, REPORT_PERIOD);
            if self.timeouts.length <= STALL_PERIOD {
                condition.severity = Severity::Info;
            }
        }
        Some(condition)
    }

    /// Lowers brief rejections to `Info`. Call this after linking conditions to their causes.
    pub(super) fn demote_brief_rejections(
        &mut self,
        conditions: &mut [Condition],
        last: &FailedSend,
        now: Duration,
    ) {
        let rejected = conditions.iter_mut().find(|it| it.code == ConditionCode::SendsRejected);
        let Some(rejected) = rejected else { return };
        if rejected.caused_by.is_some() {
            self.last_explained = Some(last.at);
            return;
        }
        if self.last_explained < Some(last.at) {
            self.rejections.add(last.at, REJECTION_PERIOD);
        }
        if !self.keeps_rejecting(now) {
            rejected.severity = Severity::Info;
        }
    }

    fn keeps_rejecting(&self, now: Duration) -> bool {
        let is_recent = self.rejections.last.is_some_and(|last| now < last + REJECTION_PERIOD);
        is_recent && self.rejections.length > REJECTION_PERIOD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds in which the failures are a page. Until `outage_end`, they have a cause.
    fn pages(why: &'static str, failures: &[u64], outage_end: u64) -> Vec<u64> {
        let mut history = SendHistory::default();
        let is_page = |second: &u64| {
            let at = Duration::from_secs(*failures.iter().rfind(|at| *at <= second).unwrap());
            let last = FailedSend { at, why, remark: String::new() };
            let now = Duration::from_secs(*second);
            let Some(condition) = history.condition(&last, now) else { return false };
            let caused_by = (*second < outage_end).then(String::new);
            let mut all = [Condition { caused_by, ..condition }];
            history.demote_brief_rejections(&mut all, &last, now);
            all[0].severity == Severity::Page && all[0].caused_by.is_none()
        };
        (0..1_000).filter(is_page).collect()
    }

    #[test]
    fn only_recurring_rejections_are_a_page() {
        for failures in [&[0][..], &[0, 1, 2, 60], &[0, 200], &[0, 300, 600]] {
            assert!(pages(why::UNAVAILABLE, failures, 0).is_empty(), "{failures:?}");
        }
        assert_eq!(pages(why::UNAVAILABLE, &[0, 180, 360, 540], 0), Vec::from_iter(360..740));
    }

    #[test]
    fn the_rejections_of_an_outage_are_no_page_after_it() {
        assert!(pages(why::UNAVAILABLE, &Vec::from_iter(0..510), 500).is_empty());
    }

    #[test]
    fn a_full_disk_is_not_reported_long_after_the_last_rejection() {
        assert_eq!(pages(why::DISK_SPACE, &[0, 3], 0), Vec::from_iter(0..8));
    }

    #[test]
    fn one_slow_sync_is_no_page() {
        assert!(pages(why::DISK_ERROR, &[0, 3, 100], 0).is_empty());
        assert_eq!(pages(why::DISK_ERROR, &[0, 30], 0), Vec::from_iter(30..90));
    }
}
