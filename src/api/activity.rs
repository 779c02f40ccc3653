//! The rates and the lateness of the last hour.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::status::merge_by;
use super::{Merge, is_default};
use crate::domain::distribution::Distribution;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Activity {
    /// The length of an interval.
    pub(crate) step_ms: i64,
    /// Oldest first. A proxy has none from before its start.
    pub(crate) intervals: Vec<ActivityInterval>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ActivityInterval {
    pub(crate) from_ms: i64,
    /// Includes imported and recovered messages.
    pub(crate) accepted_per_second: f64,
    /// The rate of messages accepted from producers.
    pub(crate) produced_per_second: f64,
    pub(crate) delivered_per_second: f64,
    /// The p99 lateness of the deliveries of all proxies, at most about 3% too high.
    pub(crate) lateness_p99_ms: Option<f64>,
    /// Pairs of a lateness in milliseconds and the number of deliveries that were about so late.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schema(value_type = Vec<Vec<u64>>)]
    pub(crate) lateness: Distribution,
    /// The greatest lateness of a message that was still waiting, except in paused topics.
    pub(crate) oldest_late_ms: i64,
}

impl Merge for ActivityInterval {
    fn merge(&mut self, other: Self) {
        self.produced_per_second += other.produced_per_second;
        self.accepted_per_second += other.accepted_per_second;
        self.delivered_per_second += other.delivered_per_second;
        self.oldest_late_ms = self.oldest_late_ms.max(other.oldest_late_ms);
        self.lateness.add_all(&other.lateness);
        self.lateness_p99_ms = self.lateness.percentile(99);
    }
}

impl Merge for Activity {
    fn merge(&mut self, other: Self) {
        merge_by(&mut self.intervals, other.intervals, |it| it.from_ms);
        self.intervals.sort_by_key(|it| it.from_ms);
    }
}
