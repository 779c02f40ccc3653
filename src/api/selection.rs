//! The selection that lists, counts, exports and cancels share, and the steps of a search.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::changes::Changed;
use super::messages::{Message, parse_cursor};
use super::{Merge, is_default};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(crate) struct SelectionQuery {
    pub(crate) topic: Option<String>,
    /// The earliest due time: a date with time zone, epoch milliseconds, or a duration from now.
    pub(crate) from: Option<String>,
    /// The end of the due time range, exclusive.
    pub(crate) to: Option<String>,
    /// Only messages with this tag.
    pub(crate) tag: Option<String>,
    /// The earliest time of the send, in the formats of `from`.
    pub(crate) sent_from: Option<String>,
    /// The end of the range of send times, exclusive.
    pub(crate) sent_to: Option<String>,
    /// The producer's IP address, with or without its port.
    pub(crate) client: Option<String>,
    /// Text that the name or a key contains.
    #[param(max_length = 255)]
    pub(crate) contains: Option<String>,
    /// By default, a preview and its change exclude series, and other requests include them.
    #[param(inline)]
    pub(crate) series: Option<SeriesFilter>,
}

impl SelectionQuery {
    pub(crate) const PARAMETERS: [&'static str; 9] =
        ["topic", "from", "to", "tag", "sentFrom", "sentTo", "client", "contains", "series"];

    /// Whether it selects by more than topic and due time, which are all that the indexes have.
    pub(crate) fn needs_records(&self) -> bool {
        *self != Self::of_range(self.topic.clone(), self.from.clone(), self.to.clone())
    }

    pub(crate) fn of_range(
        topic: Option<String>,
        from: Option<String>,
        to: Option<String>,
    ) -> Self {
        Self { topic, from, to, ..Self::default() }
    }
}

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SeriesFilter {
    #[default]
    Include,
    Exclude,
    Only,
}

/// The query of a request: a selection, and the route's own parameters.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct WithSelection<T> {
    #[serde(flatten)]
    pub(crate) selection: SelectionQuery,
    #[serde(flatten)]
    pub(crate) rest: T,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(crate) struct SearchQuery {
    /// The most messages to return: 0 to 10000, default 100.
    #[param(maximum = 10000)]
    pub(crate) limit: Option<usize>,
    /// Return only messages after the one with this `place`. All of them are still counted.
    pub(crate) after: Option<String>,
    /// Prepare a cancel, or with `by` a reschedule. The last step returns its token.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) preview: Option<bool>,
    /// Only in a preview: the duration of the reschedule, such as `2h` or `-29m`.
    pub(crate) by: Option<String>,
    /// Only with `by`: the token of a reschedule that has ended. Previews what it has not moved.
    pub(crate) resume: Option<String>,
    /// Only in the preview of a cancel: the cancel will save no backup.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) no_backup: Option<bool>,
    /// The `cursor` of the previous step.
    pub(crate) cursor: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(crate) struct CancelSelectionQuery {
    /// The token from a preview of the same selection.
    pub(crate) confirm: String,
    /// The `cursor` of the previous step.
    pub(crate) cursor: Option<String>,
    /// As in the preview: save no backup in `cancelled/`. A disk near `--min-free` has no room for
    /// one.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) no_backup: Option<bool>,
}

#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(crate) struct RescheduleSelectionQuery {
    /// The duration to add to each due time, as in the preview.
    pub(crate) by: String,
    /// The token from a preview of the same selection.
    pub(crate) confirm: String,
    /// The `cursor` of the previous step.
    pub(crate) cursor: Option<String>,
}

/// How far a search or a change has come.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct ScanProgress {
    /// About how many of the `total` pending messages have been examined.
    pub(crate) scanned: u64,
    pub(crate) total: u64,
    /// The `cursor` parameter of the next step. Null after the last one.
    pub(crate) cursor: Option<String>,
}

/// One step of a search.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SelectionFound {
    /// The earliest matches of this step, by due time. A later step may have earlier ones.
    pub(crate) messages: Vec<Message>,
    /// The matches of all steps so far.
    pub(crate) matched: u64,
    /// Only in a preview: how many of those are series.
    pub(crate) series: u64,
    /// Only in a preview: the names of some series of this step.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) series_names: Vec<String>,
    /// Only in a preview: how many of the matches so far have replaced an earlier message.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) replacing: u64,
    #[serde(flatten)]
    pub(crate) progress: ScanProgress,
    /// Only in the last step of a preview with matches: the token that confirms their change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) confirm: Option<String>,
    /// With the token of a cancel that saves a backup: the id that its backup will have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) undo: Option<String>,
    /// What this step leaves out because it is unreadable. Also in `problems`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) lost: Vec<String>,
    /// Set if the topic may be mistyped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl SelectionFound {
    /// Sorts the messages of several proxies or steps, and keeps the first ones.
    pub(crate) fn keep_earliest(&mut self, limit: usize) {
        self.messages.sort_by_cached_key(|it| it.place.as_deref().and_then(parse_cursor));
        self.messages.dedup_by(|one, other| one.id == other.id && one.place == other.place);
        self.messages.truncate(limit);
    }
}

/// The counts and the cursor are combined separately, from each proxy's cursor.
impl Merge for SelectionFound {
    fn merge(&mut self, other: Self) {
        self.messages.extend(other.messages);
        self.series_names.extend(other.series_names);
        self.lost.extend(other.lost);
    }

    fn label(&mut self, proxy: &str) {
        self.messages.iter_mut().for_each(|message| message.proxy = Some(proxy.to_owned()));
        self.lost.iter_mut().for_each(|loss| *loss = format!("{proxy}: {loss}"));
    }
}

/// One step of a cancel or reschedule by selection. Only the progress covers the earlier steps too.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = SelectionCancelled)]
pub(crate) struct SelectionChanged {
    #[serde(flatten)]
    pub(crate) changed: Changed,
    #[serde(flatten)]
    pub(crate) progress: ScanProgress,
}

impl Merge for SelectionChanged {
    fn merge(&mut self, other: Self) {
        self.changed.merge(other.changed);
    }

    fn label(&mut self, proxy: &str) {
        self.changed.label(proxy);
    }
}
