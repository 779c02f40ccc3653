//! Asks a name server for its brokers (code 106).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::UpstreamError;
use super::client::{Client, Request, Silence, UpstreamResponse};
use crate::remoting::code::request::GET_BROKER_CLUSTER_INFO;
use crate::remoting::code::response::SUCCESS;
use crate::remoting::command::Command;
use crate::remoting::route::{BrokerId, broker_addresses};

pub(super) type Addresses = BTreeMap<BrokerId, String>;

/// The brokers that the name server on this connection lists. An invalid response lists none.
pub(crate) async fn list_brokers(
    client: &Client,
    time_limit: Duration,
) -> Result<Addresses, UpstreamError> {
    let in_flight = client.start(cluster_request(), time_limit, Silence::Ends).await?;
    Ok(parse_brokers(in_flight.answer().await?).unwrap_or_default())
}

pub(super) fn cluster_request() -> Request {
    Request::Command(Command::request(GET_BROKER_CLUSTER_INFO, &[], Bytes::new()))
}

pub(super) fn parse_brokers(response: UpstreamResponse) -> Result<Addresses, String> {
    let response = response.into_command();
    if response.header.code != SUCCESS {
        return Err(format!("code {}: {}", response.header.code, response.remark()));
    }
    broker_addresses(&response.body).map_err(|err| err.to_string())
}
