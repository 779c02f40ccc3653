//! The description of a series' runs, and the requests that pause it.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Merge, is_default};
use crate::domain::runs::Run;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DescribedRun {
    #[serde(flatten)]
    pub(crate) run: Run,
    /// The `UNIQ_KEY` by which a broker finds a delivered occurrence.
    pub(crate) unique_key: String,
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
    /// Replace a pause or skip that ends later. By default, the series is paused until that end.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) shorten: bool,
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
    /// What is now in force. Null after a resume.
    pub(crate) paused: Option<SeriesPause>,
    /// That pause ends later than requested, because the request lacks `shorten`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) kept: bool,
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
    fn merge(&mut self, other: Self) {
        let end = |it: &SeriesPause| (it.until.is_none(), it.until.clone());
        if other.paused.as_ref().map(end) > self.paused.as_ref().map(end) {
            self.paused = other.paused;
        }
    }
}

/// Lists ten names, and counts the rest.
pub(crate) fn first_names<'a>(mut names: impl Iterator<Item = &'a String>) -> String {
    let first = Vec::from_iter(names.by_ref().take(10).map(String::as_str)).join(", ");
    match names.count() {
        0 => first,
        rest => format!("{first} and {rest} more"),
    }
}
