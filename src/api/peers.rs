//! The list of peers.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Merge;

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct RemovePeerQuery {
    /// The peer's address or store id, as listed.
    pub(crate) address: String,
    /// Only between proxies: the process that is leaving.
    pub(crate) process: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Peer {
    pub(crate) address: String,
    /// The id of its data directory, if known.
    pub(crate) store: Option<String>,
    pub(crate) reachable: bool,
    pub(crate) pending: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PeerList {
    pub(crate) peers: Vec<Peer>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PeerRemoved {
    pub(crate) removed: String,
}

impl Merge for PeerRemoved {
    fn merge(&mut self, _other: Self) {}
}
