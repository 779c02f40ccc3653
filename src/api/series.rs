//! The recent runs of a series, and the requests that pause it.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Merge, is_default};

pub(crate) const MAX_RUNS: usize = 5;
/// A past event that seems further ahead than this shows that a clock has stepped back.
pub(crate) const MAX_CLOCK_DIFFERENCE_MS: i64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RunOutcome {
    Delivered,
    Expired,
    /// By a pause of the series.
    Skipped,
}

/// What became of an occurrence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Run {
    pub(crate) due_ms: i64,
    pub(crate) lateness_ms: i64,
    pub(crate) outcome: RunOutcome,
    /// It also stands for later occurrences that were missed.
    pub(crate) merged: bool,
    /// Consecutive skipped or expired runs share the entry of the latest one.
    pub(crate) count: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DescribedRun {
    #[serde(flatten)]
    pub(crate) run: Run,
    /// The `UNIQ_KEY` by which a broker finds a delivered occurrence.
    pub(crate) unique_key: String,
}

/// What a series passes on to its next occurrence and its next registration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RunHistory {
    /// Newest first.
    pub(crate) runs: Vec<Run>,
    /// The due time of the last run that an operator has started, or zero.
    pub(crate) manual_ms: i64,
}

impl Run {
    pub(crate) fn ended_ms(&self) -> i64 {
        self.due_ms.saturating_add(self.lateness_ms)
    }
}

impl RunHistory {
    pub(crate) fn last_due_ms(&self) -> Option<i64> {
        self.runs.first().map(|it| it.due_ms)
    }

    pub(crate) fn add(&mut self, mut run: Run) {
        if run.outcome != RunOutcome::Delivered
            && self.runs.first().is_some_and(|it| it.outcome == run.outcome)
        {
            let earlier = self.runs.remove(0);
            run.count = earlier.count.saturating_add(1);
            run.merged |= earlier.merged;
        }
        self.runs.insert(0, run);
        self.runs.truncate(MAX_RUNS);
    }

    /// Takes the other's runs if they are newer.
    pub(crate) fn include(&mut self, other: Self) {
        self.manual_ms = self.manual_ms.max(other.manual_ms);
        if other.last_due_ms() > self.last_due_ms() {
            self.runs = other.runs;
        }
    }

    /// Leaves out the runs that a wrong clock has caused.
    pub(crate) fn until(mut self, now_ms: i64) -> Self {
        self.runs.retain(|it| it.ended_ms() <= now_ms + MAX_CLOCK_DIFFERENCE_MS);
        self
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct SeriesQuery {
    #[param(max_length = 255)]
    pub(crate) topic: String,
    /// Its `SCHEDULE_NAME`.
    #[param(pattern = "^[^ ]+$", max_length = 128)]
    pub(crate) name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SeriesPauseRequest {
    /// A duration, an end time, or `next` to skip one occurrence. By default, it has no end. An
    /// occurrence that is due exactly at the end is delivered.
    #[serde(rename = "for")]
    pub(crate) until: Option<String>,
    /// With `next`: the due time of the occurrence. By default, it is looked up.
    #[serde(rename = "dueMs")]
    pub(crate) due_ms: Option<i64>,
    #[schema(max_length = 255)]
    pub(crate) reason: String,
}

/// The value of `for` that skips one occurrence.
pub(crate) const UNTIL_NEXT: &str = "next";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub(crate) struct SeriesPause {
    /// Occurrences up to and including this time are skipped. Null: until the series is resumed.
    pub(crate) until: Option<String>,
    pub(crate) reason: String,
    pub(crate) by: String,
    /// Only the occurrence at `until` is skipped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) skip: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SeriesPauseSet {
    /// Null after a resume.
    pub(crate) paused: Option<SeriesPause>,
    /// The pause or skip that this request has removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) removed: Option<SeriesPause>,
    /// The due time of the first occurrence that is skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) skipped: Option<String>,
    /// The due time of the next occurrence that is delivered. Absent if none is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_delivery: Option<String>,
    /// Set if the name may be mistyped, or if the topic is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl Merge for SeriesPauseSet {
    fn merge(&mut self, _other: Self) {}
}

/// Lists ten names, and counts the rest.
pub(crate) fn first_names<'a>(mut names: impl Iterator<Item = &'a String>) -> String {
    let first = Vec::from_iter(names.by_ref().take(10).map(String::as_str)).join(", ");
    match names.count() {
        0 => first,
        rest => format!("{first} and {rest} more"),
    }
}
