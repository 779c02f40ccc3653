//! Discovery groups: the producer groups through which the proxies of a cluster see each other.
//!
//! A heartbeat adds a connection to groups until it leaves them or closes. Any client can join any
//! group, so a list of members may stop a request, but never permits or directs one.

mod member;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::member::GroupMember;
use super::UpstreamError;
use super::client::Client;
use crate::acl::Grant;
use crate::api::status::{Condition, ConditionCode};
use crate::config::journal::parse_name;
use crate::remoting::code::request::{GET_PRODUCER_CONNECTION_LIST, HEART_BEAT, UNREGISTER_CLIENT};
use crate::remoting::code::response::{SUCCESS, SYSTEM_BUSY};
use crate::remoting::command::Command;

const TIMEOUT: Duration = Duration::from_secs(3);
/// Further members of a group are ignored.
const MAX_MEMBERS: usize = 1_000;
/// A host name and a port.
const MAX_ADDRESS_BYTES: usize = 260;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiscoveryGroup {
    /// A member's note is the revision of its summary.
    All,
    /// The proxies that see a proxy that is not a peer, and want to know its topics.
    TopicWatchers,
    /// The proxies that use the topic with this hash.
    Topic(u64),
    /// The proxy with this store id. Its note is the summary of its topics.
    Of(u64),
}

pub(crate) fn topic_hash(topic: &[u8]) -> u64 {
    xxh3_64(topic)
}

impl DiscoveryGroup {
    fn name(self) -> String {
        match self {
            Self::All => "RTP_PROXIES".to_owned(),
            Self::TopicWatchers => "RTP_PROXIES_TOPIC_WATCHERS".to_owned(),
            Self::Topic(hash) => format!("RTP_PROXIES_{hash:016x}"),
            Self::Of(store) => format!("RTP_PROXIES_OF_{store:x}"),
        }
    }
}

/// How a proxy describes itself in its client id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ProxyId {
    /// The id of its data directory.
    pub(crate) store: u64,
    /// What its clients use as their name server.
    pub(crate) address: String,
    /// Empty if it has no journal.
    pub(crate) name: String,
    /// The id of its process. Release 0.6.0 has none.
    pub(crate) process: Option<u64>,
}

impl ProxyId {
    fn client_id(&self, note: &str) -> String {
        let Self { store, address, name, process } = self;
        format!("{store:x}@{address}@{name}@{:x}@{note}", process.unwrap_or_default())
    }
}

/// One connection in a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) id: ProxyId,
    /// What the proxy tells the readers of this group.
    pub(crate) note: String,
    /// Where the broker sees it connect from.
    pub(crate) source: Option<IpAddr>,
}

impl Member {
    /// Later releases may append fields.
    fn parse(client_id: &str, source: &str) -> Option<Self> {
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
        let process = fields.next().and_then(|it| u64::from_str_radix(it, 16).ok());
        let note = fields.next().unwrap_or_default().to_owned();
        let source = source.parse::<SocketAddr>().ok().map(|it| it.ip());
        Some(Self { id: ProxyId { store, address, name, process }, note, source })
    }

    /// Names the proxy for an operator. The sidecars of all hosts have the same address.
    pub(crate) fn label(&self) -> String {
        let is_local = self.id.address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
        match self.source.filter(|it| is_local && !it.is_loopback()) {
            Some(host) => format!("{} on {host}", self.id),
            None => self.id.to_string(),
        }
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
    client_id: &str,
    groups: &BTreeSet<DiscoveryGroup>,
) -> Result<(), GroupError> {
    let producers = Vec::from_iter(groups.iter().map(|it| json!({"groupName": it.name()})));
    let body = json!({"clientID": client_id, "producerDataSet": producers, "consumerDataSet": []});
    execute(client, Command::request(HEART_BEAT, &[], body.to_string().into())).await
}

async fn leave(client: &Client, client_id: &str, group: DiscoveryGroup) -> Result<(), GroupError> {
    let name = group.name();
    let fields = [("clientID", client_id), ("producerGroup", name.as_str())];
    execute(client, Command::request(UNREGISTER_CLIENT, &fields, Bytes::new())).await
}

async fn execute(client: &Client, request: Command) -> Result<(), GroupError> {
    let response = send(client, request).await?;
    if response.header.code != SUCCESS {
        return Err(GroupError::Rejected(response.remark()));
    }
    Ok(())
}

pub(crate) async fn members(
    client: &Client,
    group: DiscoveryGroup,
) -> Result<Vec<Member>, GroupError> {
    let name = group.name();
    let fields = [("producerGroup", name.as_str())];
    let request = Command::request(GET_PRODUCER_CONNECTION_LIST, &fields, Bytes::new());
    let response = send(client, request).await?;
    if response.header.code == SUCCESS {
        return Ok(parse_members(&response.body));
    }
    // An empty group has no response code of its own.
    if response.remark().contains(&format!("[{name}] not exist")) {
        return Ok(Vec::new());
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

fn parse_members(body: &[u8]) -> Vec<Member> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct ConnectionList {
        connection_set: Vec<Connection>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Connection {
        client_id: Option<String>,
        client_addr: Option<String>,
    }
    let list: ConnectionList = serde_json::from_slice(body).unwrap_or_default();
    let parse = |it: Connection| Member::parse(&it.client_id?, &it.client_addr.unwrap_or_default());
    list.connection_set.into_iter().filter_map(parse).take(MAX_MEMBERS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_well_formed_client_ids_are_members() {
        let (address, name) = ("[::1]:9877".into(), "a".into());
        let proxy = ProxyId { store: 0xab, address, name, process: Some(0xc) };
        let long = format!("1@{}@", "x".repeat(MAX_ADDRESS_BYTES + 1));
        let later = proxy.client_id("7") + "@more";
        let ids =
            [&*later, &long, "10.0.0.1@4711", "1@<b>@", "1@a\nb@", "1@host@$(x)", "1@host", ""];
        let mut connections =
            ids.map(|id| json!({"clientId": id, "clientAddr": "10.0.0.7:4711"})).to_vec();
        connections.push(json!({}));
        let body = json!({"connectionSet": connections}).to_string();
        let member = Member { id: proxy, note: "7".into(), source: Some([10, 0, 0, 7].into()) };
        assert_eq!(member.label(), "[::1]:9877 (store ab) on 10.0.0.7");
        assert_eq!(parse_members(body.as_bytes()), [member]);
        assert_eq!(parse_members(b"{"), []);
        assert_eq!(Member::parse("ab@host:9877@", "").unwrap().id.process, None);
    }
}
