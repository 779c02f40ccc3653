//! Proves that a broker has registered with our name servers, however it spells their addresses.
//!
//! A registration carries the version of the broker's topics, which has a timestamp.

use std::time::Duration;

use serde::Deserialize;

use super::broker_config::unsigned_request;
use super::client::Client;
use super::nameservers::NameServers;
use crate::acl::Grant;
use crate::remoting::code::request::{GET_ALL_TOPIC_CONFIG, QUERY_DATA_VERSION};
use crate::remoting::command::Command;
use crate::remoting::route::BrokerId;

#[derive(PartialEq, Eq, Deserialize)]
struct DataVersion {
    timestamp: i64,
    counter: i64,
}

/// Whether the broker on `client` is the one that has registered `address`. `None` if that is
/// unknown, as before 4.3.0.
pub(super) async fn is_registered(
    nameservers: &NameServers,
    (broker, address): (BrokerId, &str),
    client: &Client,
    timeout: Duration,
) -> Option<bool> {
    const KEY: &[u8] = b"\"dataVersion\":";
    let id = broker.id.to_string();
    let fields = [
        ("clusterName", &*broker.cluster),
        ("brokerName", &broker.name),
        ("brokerId", &id),
        ("brokerAddr", address),
    ];
    let query = Command::request(QUERY_DATA_VERSION, &fields, r#"{"timestamp":0}"#.into());
    let registered = parse(&nameservers.request(query).await.ok()?.body)?;
    let request =
        client.sign(unsigned_request(GET_ALL_TOPIC_CONFIG), Some(Grant::for_broker_config()));
    let topics = client.call(request, timeout).await.ok()?.body;
    // The rest of the response need not be valid JSON.
    let version = topics.get(memchr::memmem::find(&topics, KEY)? + KEY.len()..)?;
    Some(parse(version)? == registered)
}

fn parse(json: &[u8]) -> Option<DataVersion> {
    serde_json::Deserializer::from_slice(json).into_iter().next()?.ok()
}
