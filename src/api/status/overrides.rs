//! The overrides that are in effect, as the status lists them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::is_default;
use crate::api::series::SeriesPause;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum OverrideKind {
    Pause,
    SeriesPause,
    RateLimit,
    Quota,
    Redirect,
    /// Reported by a peer of another release.
    #[default]
    #[serde(other)]
    Other,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ActiveOverride {
    pub(crate) kind: OverrideKind,
    /// The topic, or the source broker of a redirect.
    pub(crate) subject: String,
    /// The name of a paused series.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// For the pause of a topic or series.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pause: Option<SeriesPause>,
    /// The rate limit or quota of each proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<u32>,
    /// The target broker of a redirect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) to: Option<String>,
    /// Only for a team: it must ask the operator to remove this override.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) needs_operator: bool,
    /// Proxies that lack this override.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) missing_at: Vec<String>,
}

impl ActiveOverride {
    /// The same at each proxy that has the override.
    pub(crate) fn key(&self) -> (OverrideKind, String, Option<String>) {
        (self.kind, self.subject.clone(), self.name.clone())
    }
}
