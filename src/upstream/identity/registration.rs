//! Proves that a broker has registered with our name servers, however it spells their addresses.
//!
//! A registration carries the version of the broker's topics, which has a timestamp.

use std::time::Duration;

use serde::Deserialize;

use crate::acl::Grant;
use crate::remoting::code::request::{GET_ALL_TOPIC_CONFIG, QUERY_DATA_VERSION};
use crate::remoting::command::Command;
use crate::remoting::route::BrokerId;
use crate::upstream::client::Client;
use crate::upstream::settings::broker_config::unsigned_request;

const TOPICS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(PartialEq, Eq, Deserialize)]
struct DataVersion {
    timestamp: i64,
    counter: i64,
}

/// Asks a name server, since 4.3.0, for the version in a broker's registration.
pub(in crate::upstream) fn query(broker: &BrokerId, address: &str) -> Command {
    let id = broker.id.to_string();
    let fields = [
        ("clusterName", &*broker.cluster),
        ("brokerName", &broker.name),
        ("brokerId", &id),
        ("brokerAddr", address),
    ];
    Command::request(QUERY_DATA_VERSION, &fields, r#"{"timestamp":0}"#.into())
}

/// Whether the broker on `client` has the version in the response to a [`query`].
pub(in crate::upstream) async fn is_of_broker(response: &Command, client: &Client) -> Option<bool> {
    const KEY: &[u8] = b"\"dataVersion\":";
    let registered = parse(&response.body)?;
    let request =
        client.sign(unsigned_request(GET_ALL_TOPIC_CONFIG), Some(Grant::for_broker_config()));
    let topics = client.call(request, TOPICS_TIMEOUT).await.ok()?.body;
    // The rest of the response need not be valid JSON.
    let version = topics.get(memchr::memmem::find(&topics, KEY)? + KEY.len()..)?;
    Some(parse(version)? == registered)
}

fn parse(json: &[u8]) -> Option<DataVersion> {
    serde_json::Deserializer::from_slice(json).into_iter().next()?.ok()
}
