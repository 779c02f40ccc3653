//! What the brokers know about a message after its delivery.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::is_default;
use super::messages::{Delivered, Finding};

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ConsumptionQuery {
    /// The id of a message or series, a unique key or a recall handle.
    #[param(max_length = 1024)]
    pub(crate) id: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Consumption {
    /// The latest delivery of a message, or the delivered runs of a series, newest first. Up to five.
    pub(crate) deliveries: Vec<DeliveryReport>,
    /// Further deliveries match, and were not looked up.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) more: bool,
}

/// One delivery, and the consumer groups of its topic.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeliveryReport {
    /// The id of the message or series.
    pub(crate) id: String,
    pub(crate) topic: String,
    /// The `UNIQ_KEY` that consumers see.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unique_key: Option<String>,
    /// Only for a run of a series: its due time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) run_due_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delivered: Option<Delivered>,
    /// The first 32 by name. Without `groupsUnknown`, an empty list means that the broker knows none.
    pub(crate) groups: Vec<GroupReport>,
    /// How many further groups were not looked up.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) more_groups: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) groups_unknown: Option<WhyUnknown>,
    /// The worst that its groups show. Absent if none shows a problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) finding: Option<Finding>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupReport {
    pub(crate) group: String,
    /// Whether its committed offset has passed the message. That does not prove success.
    pub(crate) passed: Verdict,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) passed_unknown: Option<WhyUnknown>,
    /// The offset of the next message that the group reads in the message's queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) committed_offset: Option<u64>,
    /// How many messages of that queue the group has yet to pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag: Option<u64>,
    /// If it has not passed the message: how many messages it has to pass first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) earlier_messages: Option<u64>,
    /// No consumer of the group is connected to the broker.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) offline: bool,
    /// The group's present subscription excludes the message's tag.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) tag_excluded: bool,
    /// Whether the group's dead-letter topic has the message.
    pub(crate) dead_letter: Verdict,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dead_letter_unknown: Option<WhyUnknown>,
    /// When the broker stored the dead letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dead_letter_ms: Option<i64>,
    /// The number of the latest retry that was found. Its absence does not rule out a retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retries: Option<u32>,
    /// Why the query for retries failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retries_unknown: Option<WhyUnknown>,
    /// The due time of a retry that a proxy holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_retry_ms: Option<i64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    Yes,
    No,
    #[default]
    #[serde(other)]
    Unknown,
}

/// What has prevented an answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct WhyUnknown {
    pub(crate) cause: UnknownCause,
    /// The broker and its error, for example.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum UnknownCause {
    Denied,
    Broadcasting,
    NoOffset,
    NotIndexed,
    NoUniqueKey,
    BeyondQueue,
    Unreachable,
    #[serde(other)]
    Failed,
}

impl UnknownCause {
    pub(crate) fn with(self, detail: impl fmt::Display) -> WhyUnknown {
        WhyUnknown { cause: self, detail: detail.to_string() }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Denied => "the broker's ACL denies the query to the proxy's account",
            Self::Broadcasting => "the group broadcasts, so only its consumers know their progress",
            Self::NoOffset => "the group has committed no progress in this queue",
            Self::NotIndexed => {
                "the broker's index lacks the message; it may be disabled, or the message too old"
            }
            Self::NoUniqueKey => "the message's unique key is not known",
            Self::BeyondQueue => "the broker's queue ends before the message, which may be lost",
            Self::Unreachable => "a broker or name server did not respond",
            Self::Failed => "the query failed",
        }
    }
}

impl From<UnknownCause> for WhyUnknown {
    fn from(cause: UnknownCause) -> Self {
        Self { cause, detail: String::new() }
    }
}

impl fmt::Display for WhyUnknown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.cause.text())?;
        if !self.detail.is_empty() {
            write!(f, " ({})", self.detail)?;
        }
        Ok(())
    }
}
