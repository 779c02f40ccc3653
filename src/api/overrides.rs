//! Operator overrides: pauses, rate limits, quotas, redirects and redrives.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::series::SeriesPause;
use super::{Merge, combine, is_default};

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct TopicQuery {
    #[param(max_length = 255)]
    pub(crate) topic: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ResumeQuery {
    #[param(max_length = 255)]
    pub(crate) topic: String,
    /// A rate limit that each proxy sets before it delivers the backlog. It stays afterwards.
    #[serde(rename = "perSecond")]
    #[param(minimum = 1, maximum = 1000000)]
    pub(crate) per_second: Option<u64>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct OptionalTopicQuery {
    pub(crate) topic: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct RedirectQuery {
    /// The broker that the messages were originally sent to.
    #[param(max_length = 255)]
    pub(crate) from: String,
    /// The broker to deliver them to instead.
    pub(crate) to: String,
    /// With `--journal`: reassign the messages to the journal on `to`, so that `from` can be removed.
    pub(crate) permanent: Option<bool>,
    /// Like `permanent`. If `from` is down, deliver its messages without a lease, which can duplicate
    /// them.
    pub(crate) force: Option<bool>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct UndoRedirectQuery {
    #[param(max_length = 255)]
    pub(crate) from: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct PauseRequest {
    /// A duration, or the time at which the pause ends. Default: 1h.
    #[serde(rename = "for")]
    pub(crate) until: Option<String>,
    #[serde(default)]
    #[schema(max_length = 4096)]
    pub(crate) reason: String,
    /// Replace a pause that ends later. By default, that one stays in force.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) shorten: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct RateRequest {
    /// Deliveries per second from each proxy: 1 to 1000000.
    #[schema(minimum = 1, maximum = 1000000)]
    pub(crate) per_second: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct QuotaRequest {
    /// Pending messages at each proxy.
    #[schema(minimum = 1)]
    pub(crate) max_pending: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PauseSet {
    pub(crate) topic: String,
    /// The end of the pause that is now in force.
    pub(crate) paused_until: String,
    /// Who has set that pause.
    #[serde(default)]
    pub(crate) by: String,
    #[serde(default)]
    pub(crate) reason: String,
    /// That pause ends later than requested, because the request lacks `shorten`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) kept: bool,
    /// The pause that this request has replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) removed: Option<SeriesPause>,
    /// Held messages of the topic; null while they are being counted.
    pub(crate) pending: Option<u64>,
    /// Set if the name may be mistyped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl Merge for PauseSet {
    fn merge(&mut self, other: Self) {
        combine(&mut self.pending, other.pending, u64::saturating_add);
        if other.paused_until > self.paused_until {
            (self.paused_until, self.by, self.reason) =
                (other.paused_until, other.by, other.reason);
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Resumed {
    pub(crate) topic: String,
    pub(crate) was_paused: bool,
    /// The pause that has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) removed: Option<SeriesPause>,
    /// The backlog that this request has released.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) overdue: Option<u64>,
    /// The rate limit at which each proxy delivers it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<u32>,
    /// The rate limit that `perSecond` has replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) previous_limit: Option<u32>,
    /// Set if the topic was not paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl Merge for Resumed {
    fn merge(&mut self, other: Self) {
        self.was_paused |= other.was_paused;
        combine(&mut self.removed, other.removed, |own, _| own);
        combine(&mut self.overdue, other.overdue, u64::saturating_add);
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RateSet {
    pub(crate) topic: String,
    /// The rate limit or quota that is set for the topic.
    pub(crate) limit: Option<u32>,
    /// Another one that this request has replaced or removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) previous_limit: Option<u32>,
    /// Held messages of the topic; null while they are being counted.
    pub(crate) pending: Option<u64>,
    /// Set if the name may be mistyped, or if there was nothing to remove.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl Merge for RateSet {
    fn merge(&mut self, other: Self) {
        combine(&mut self.previous_limit, other.previous_limit, |own, _| own);
        combine(&mut self.pending, other.pending, u64::saturating_add);
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RedirectSet {
    pub(crate) from: String,
    pub(crate) to: Option<String>,
    /// Another target that this request has replaced or removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) previous_to: Option<String>,
    /// Due messages that wait for `from`.
    pub(crate) overdue: Option<u64>,
    /// Set if the name may be mistyped, or if a journal affects the redirect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl Merge for RedirectSet {
    fn merge(&mut self, other: Self) {
        combine(&mut self.previous_to, other.previous_to, |own, _| own);
        combine(&mut self.overdue, other.overdue, u64::saturating_add);
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Redriven {
    pub(crate) redriven: usize,
    /// Set if the topic has no parked messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl Merge for Redriven {
    fn merge(&mut self, other: Self) {
        self.redriven = self.redriven.saturating_add(other.redriven);
    }
}
