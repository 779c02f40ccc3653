//! Discovery groups: the producer groups through which the proxies of a cluster see each other.
//!
//! A heartbeat adds a connection to groups until it closes. Any client can join any group, so a
//! list of members is only fit for reports.

mod member;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::member::GroupMember;
use super::UpstreamError;
use super::client::Client;
use crate::acl::Grant;
use crate::api::status::{Condition, ConditionCode};
use crate::config::journal::parse_name;
use crate::remoting::code::request::{GET_PRODUCER_CONNECTION_LIST, HEART_BEAT};
use crate::remoting::code::response::{SUCCESS, SYSTEM_BUSY};
use crate::remoting::command::Command;

const TIMEOUT: Duration = Duration::from_secs(3);
/// Further members of a group are ignored.
const MAX_MEMBERS: usize = 1_000;
/// A host name and a port.
const MAX_ADDRESS_BYTES: usize = 260;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiscoveryGroup {
    All,
    /// The proxies that watch who uses their topics, because they see a proxy that is not a peer.
    /// Nobody joins the groups of topics while this one is empty.
    TopicWatchers,
    /// The proxies that use the topic with this hash.
    Topic(u64),
}

impl DiscoveryGroup {
    pub(crate) fn of_topic(topic: &[u8]) -> Self {
        Self::Topic(xxh3_64(topic))
    }

    fn name(self) -> String {
        match self {
            Self::All => "RTP_PROXIES".to_owned(),
            Self::TopicWatchers => "RTP_PROXIES_TOPIC_WATCHERS".to_owned(),
            Self::Topic(hash) => format!("RTP_PROXIES_{hash:016x}"),
        }
    }
}

/// How a proxy describes itself in its client id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProxyId {
    /// The id of its data directory.
    pub(crate) store: u64,
    /// What its clients use as their name server.
    pub(crate) address: String,
    /// Empty if it has no journal.
    pub(crate) name: String,
}

impl ProxyId {
    fn client_id(&self) -> String {
        format!("{:x}@{}@{}", self.store, self.address, self.name)
    }

    /// Later releases may append fields.
    fn parse(client_id: &str) -> Option<Self> {
        let mut fields = client_id.split('@');
        let store = u64::from_str_radix(fields.next()?, 16).ok()?;
        let address = fields.next()?.to_owned();
        let name = match fields.next()? {
            "" => String::new(),
            name => parse_name(name).ok()?,
        };
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".:-_[]".contains(&byte);
        if address.len() > MAX_ADDRESS_BYTES || !address.bytes().all(is_allowed) {
            return None;
        }
        Some(Self { store, address, name })
    }
}

impl fmt::Display for ProxyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (store {:x})", self.address, self.store)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum GroupError {
    #[error(transparent)]
    Upstream(#[from] UpstreamError),
    #[error("the broker is busy")]
    Busy,
    /// Usually by the broker's ACL.
    #[error("rejected: {0}")]
    Rejected(String),
}

/// Adds the connection to `groups`. A broker removes it from a group after 2 minutes without this.
async fn join(
    client: &Client,
    id: &ProxyId,
    groups: &BTreeSet<DiscoveryGroup>,
) -> Result<(), GroupError> {
    let producers = Vec::from_iter(groups.iter().map(|it| json!({"groupName": it.name()})));
    let body =
        json!({"clientID": id.client_id(), "producerDataSet": producers, "consumerDataSet": []});
    let response = send(client, Command::request(HEART_BEAT, &[], body.to_string().into())).await?;
    if response.header.code != SUCCESS {
        return Err(GroupError::Rejected(response.remark()));
    }
    Ok(())
}

pub(crate) async fn members(
    client: &Client,
    group: DiscoveryGroup,
) -> Result<BTreeSet<ProxyId>, GroupError> {
    let name = group.name();
    let fields = [("producerGroup", name.as_str())];
    let request = Command::request(GET_PRODUCER_CONNECTION_LIST, &fields, Bytes::new());
    let response = send(client, request).await?;
    if response.header.code == SUCCESS {
        return Ok(parse_members(&response.body));
    }
    // An empty group has no response code of its own.
    if response.remark().contains(&format!("[{name}] not exist")) {
        return Ok(BTreeSet::new());
    }
    Err(GroupError::Rejected(response.remark()))
}

/// Reports the brokers that reject the search, if there are any.
pub(crate) fn rejection_condition(brokers: &[String]) -> Option<Condition> {
    if brokers.is_empty() {
        return None;
    }
    let detail = format!("rejected by {}", brokers.join(", "));
    Some(ConditionCode::DiscoveryRejected.condition().with_detail(detail))
}

async fn send(client: &Client, request: Command) -> Result<Command, GroupError> {
    let request = client.sign(request, Some(Grant::for_discovery_groups()));
    let response = client.request(request, TIMEOUT).await?;
    if response.header.code == SYSTEM_BUSY {
        return Err(GroupError::Busy);
    }
    Ok(response)
}

fn parse_members(body: &[u8]) -> BTreeSet<ProxyId> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct ConnectionList {
        connection_set: Vec<Connection>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Connection {
        client_id: Option<String>,
    }
    let list: ConnectionList = serde_json::from_slice(body).unwrap_or_default();
    let ids = list.connection_set.into_iter().filter_map(|it| ProxyId::parse(&it.client_id?));
    ids.take(MAX_MEMBERS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_well_formed_client_ids_are_members() {
        let proxy = ProxyId { store: 0xab, address: "[::1]:9877".into(), name: "a".into() };
        let long = format!("1@{}@", "x".repeat(MAX_ADDRESS_BYTES + 1));
        let later = proxy.client_id() + "@more";
        let ids =
            [&*later, &long, "10.0.0.1@4711", "1@<b>@", "1@a\nb@", "1@host@$(x)", "1@host", ""];
        let mut connections = ids.map(|id| json!({"clientId": id, "version": 407})).to_vec();
        connections.push(json!({}));
        let body = json!({"connectionSet": connections}).to_string();
        assert_eq!(parse_members(body.as_bytes()), BTreeSet::from([proxy]));
        assert_eq!(parse_members(b"{"), BTreeSet::new());
    }
}
