//! The list of peers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Merge;
use super::status::Status;
use crate::config::external::ExternalAddress;

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct RemovePeerQuery {
    /// The peer's address or store id, as listed, or its `--name`.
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
    /// Missing if it has not reported its status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) health: Option<ProxyHealth>,
}

/// The part of one proxy's status that sums over all proxies hide.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProxyHealth {
    /// Its `--name`, if it has a journal.
    pub(crate) name: Option<String>,
    pub(crate) pending: u64,
    pub(crate) late: u64,
    pub(crate) parked: u64,
    /// Why it rejects new delayed messages.
    pub(crate) refuses: Option<String>,
    /// Unmet conditions of its `/ready`.
    pub(crate) missing: BTreeSet<String>,
}

impl From<Status> for ProxyHealth {
    fn from(status: Status) -> Self {
        let Status { pending, late, parked, refuses, missing, mut journals, .. } = status;
        Self { name: journals.pop().map(|it| it.name), pending, late, parked, refuses, missing }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PeerList {
    pub(crate) peers: Vec<Peer>,
    /// The responding proxy; missing while it starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) local: Option<ProxyHealth>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PeerRemoved {
    pub(crate) removed: String,
}

impl Merge for PeerRemoved {
    fn merge(&mut self, _other: Self) {}
}

/// Tells a peer where to find this proxy.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Introduction {
    /// The id of its data directory.
    pub(crate) store: String,
    pub(crate) process: String,
    /// Its `--admin`. An unspecified IP address stands for the source of the request.
    pub(crate) admin: String,
    /// Its `--advertise`, which TLS verifies.
    pub(crate) host: String,
}

/// Whether and where a proxy serves clients.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct PeerState {
    /// The id of its data directory.
    pub(crate) store: String,
    /// It can accept and relay sends.
    pub(crate) serving: bool,
    /// No name server has responded to its last poll.
    #[serde(default, rename = "lacksNameServer")]
    pub(crate) lacks_name_server: bool,
    /// Its `--advertise`.
    pub(crate) host: String,
    pub(crate) ports: Vec<BrokerPort>,
    /// Missing if it has no `--external-listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) external: Option<ExternalAddress>,
    /// Missing if it has no journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encryption: Option<Encryption>,
    /// The hosts of its peers for which clients may have cached an old address.
    #[serde(default, rename = "movedHosts", skip_serializing_if = "Vec::is_empty")]
    pub(crate) moved_hosts: Vec<String>,
    /// With `--standbys`: the admin addresses of its reachable peers, by store id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) peers: BTreeMap<String, String>,
    /// While a peer cannot serve: the hashes of the queues that it could take over, by journal.
    #[serde(default, rename = "canTakeOver", skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) can_take_over: BTreeMap<String, BTreeSet<u64>>,
}

impl PeerState {
    /// False for the default state, which a proxy returns early in its startup. Its missing fields
    /// mean nothing.
    pub(crate) fn is_published(&self) -> bool {
        !self.store.is_empty()
    }

    /// The proxy as external clients see it, if they can reach it.
    pub(crate) fn for_external_clients(&self) -> Option<Self> {
        let ExternalAddress { host, port_offset } = self.external.clone()?;
        let mut state = Self { host, ..self.clone() };
        state.ports.iter_mut().for_each(|it| it.port = it.port.wrapping_add_signed(port_offset));
        Some(state)
    }
}

/// How far a proxy has come in the change to an encrypted journal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Encryption {
    /// It has no account.
    Off,
    /// It does not encrypt yet, because a peer has no account.
    Deferred,
    /// It encrypts, and still reads unencrypted entries.
    Started,
    #[default]
    Required,
}

/// What the peers have said in the last poll.
#[derive(Debug, Default, Clone)]
pub(crate) struct PeerStates {
    pub(crate) responses: Vec<PeerState>,
    /// Where each has responded, by store id.
    pub(crate) addresses: BTreeMap<String, String>,
    pub(crate) moved_hosts: Vec<String>,
    /// A peer has advertised a host name, in this poll or an earlier one.
    pub(crate) has_host_names: bool,
    /// Whether every peer has responded, and none with an unpublished state.
    pub(crate) is_complete: bool,
    /// False until the first poll has ended.
    pub(crate) is_known: bool,
}

/// The proxy's port for one broker.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct BrokerPort {
    pub(crate) cluster: String,
    pub(crate) name: String,
    pub(crate) id: i64,
    pub(crate) port: u16,
}
