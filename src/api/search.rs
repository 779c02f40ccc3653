//! The search behind `find` and the console's search field, and its conclusion.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::consumption::Consumption;
use super::is_default;
use super::messages::Messages;

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct FindQuery {
    /// An id, unique key, recall handle, key or name, or a part of a key or name.
    pub(crate) text: String,
    pub(crate) topic: Option<String>,
    /// Only messages with this tag.
    pub(crate) tag: Option<String>,
    /// The text is a name, and matches no id or key exactly.
    pub(crate) name: Option<bool>,
    /// Do not go on to parts of keys and names.
    pub(crate) exact: Option<bool>,
    /// The `cursor` of the previous step.
    pub(crate) cursor: Option<String>,
}

/// All that the steps of a search have found so far.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FindResult {
    pub(crate) conclusion: Conclusion,
    #[serde(flatten)]
    pub(crate) found: Messages,
    /// Only in the last step, if a message has a delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) consumption: Option<Consumption>,
    /// Why the brokers were not asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) consumption_error: Option<String>,
    /// Absent from the last step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) progress: Option<FindProgress>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Conclusion {
    /// Whether `messages` match exactly. Otherwise they have the text in a key or name.
    pub(crate) exact: bool,
    /// The index in `messages` of the one that most needs attention. Among equals, it is the latest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) worst: Option<usize>,
    /// Unless `exact`: what has been searched in full.
    pub(crate) searched: Searched,
    /// How long this proxy's history keeps a completed message, such as `3d`.
    pub(crate) history: String,
    /// Other topics in which the text matches exactly, such as those of retries.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) other_topics: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Searched {
    /// Only ids, because an application token needs a topic for keys and names.
    Ids,
    /// Ids, and whole keys and names.
    Whole,
    /// Parts of keys and names too.
    Parts,
    /// A proxy that has not responded may have an exact match.
    #[default]
    #[serde(other)]
    Incomplete,
}

/// Where a search for a part of a key or name goes on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FindProgress {
    /// The held messages have been searched.
    pub(crate) in_history: bool,
    /// About how much of the held messages, or of the history, has been searched.
    pub(crate) percent: u64,
    /// The `cursor` parameter of the next step.
    pub(crate) cursor: String,
}
