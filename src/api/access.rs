//! What a caller may do, and the audit log of what callers have done.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Merge, is_default};

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct AuditQuery {
    /// Entries from each proxy: 1 to 1000, default 50.
    #[param(minimum = 1, maximum = 1000, default = 50)]
    pub(crate) limit: Option<usize>,
    /// Show the changes of applications instead of those of operators.
    pub(crate) applications: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AuditLog {
    pub(crate) changes: Vec<AuditEntry>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AuditEntry {
    pub(crate) at: String,
    /// The name of the token, or `loopback` for a local request without a token.
    pub(crate) who: String,
    /// The IP address that the request came from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) client: Option<String>,
    pub(crate) request: String,
    /// The start of the request's body.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) body: String,
    pub(crate) status: u16,
    /// The request was marked as coming from another proxy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) forwarded: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proxy: Option<String>,
}

impl Merge for AuditLog {
    fn merge(&mut self, other: Self) {
        self.changes.extend(other.changes);
    }

    fn label(&mut self, proxy: &str) {
        self.changes.iter_mut().for_each(|it| it.proxy = Some(proxy.to_owned()));
    }
}

/// What the caller may do.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Access {
    /// The name of the token, or `loopback` for a local request without a token.
    pub(crate) who: String,
    pub(crate) read_only: bool,
    /// Only for the token of a team or an application: its topics and topic patterns.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) topics: Vec<String>,
    /// The token is a team's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) team: bool,
}
