//! Reads the start of a master's commit log.
//!
//! The runtime info's `earliestMessageTimeStamp` would be cheaper, but 4.x reports -1 until the log
//! has twice `maxMessageSize`, and two brokers can have the same one.

use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::LogStart;
use crate::acl::{Grant, is_denial};
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::request::{
    GET_BROKER_CONFIG, GET_BROKER_RUNTIME_INFO, VIEW_MESSAGE_BY_ID,
};
use crate::remoting::code::response::SUCCESS;
use crate::remoting::command::Command;
use crate::upstream::broker_config::property;
use crate::upstream::client::Client;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// In a DLedger log, each message follows an entry header of this size.
const DLEDGER_HEADER_BYTES: i64 = 48;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProbeResult {
    pub(crate) log: LogStart,
    /// Identifies the broker's process.
    boot_time: Option<i64>,
}

/// Returns `None` if the broker does not respond, or has another name: the name servers' address
/// may be stale. All requests use one connection, so they reach one process.
pub(crate) async fn probe_store(
    client: &Client,
    name: &str,
    previous: Option<&ProbeResult>,
) -> Option<ProbeResult> {
    let unknown = ProbeResult { log: LogStart::Unknown, boot_time: None };
    let config = call(client, GET_BROKER_CONFIG, &[]).await?;
    if config.header.code != SUCCESS {
        return is_denial(config.header.code, &config.remark()).then_some(unknown);
    }
    match property(&config.body, "brokerName") {
        Some(reported) if reported == name.as_bytes() => {}
        Some(_) => return None,
        None => return Some(unknown),
    }
    let info = call(client, GET_BROKER_RUNTIME_INFO, &[]).await?;
    let info: serde_json::Value = serde_json::from_slice(&info.body).unwrap_or_default();
    let number = |name| info["table"][name].as_str()?.parse::<i64>().ok();
    let boot_time = number("bootTimestamp");
    let (Some(min), Some(max)) = (number("commitLogMinOffset"), number("commitLogMaxOffset"))
    else {
        return Some(unknown);
    };
    if max <= 0 {
        return Some(ProbeResult { log: LogStart::Empty, boot_time });
    }
    let is_dledger = property(&config.body, "enableDLegerCommitLog") == Some(b"true");
    let first = min.saturating_add(if is_dledger { DLEDGER_HEADER_BYTES } else { 0 });
    // The message may have megabytes, so it is read once per process and log file.
    let is_current = |it: &&ProbeResult| {
        let has_offset = matches!(it.log, LogStart::Message { offset, .. } if offset == first);
        has_offset && boot_time.is_some() && it.boot_time == boot_time
    };
    if let Some(previous) = previous.filter(is_current) {
        return Some(previous.clone());
    }
    let message = call(client, VIEW_MESSAGE_BY_ID, &[("offset", &first.to_string())]).await?;
    if message.header.code != SUCCESS || BrokerMessage::read(&message.body).is_none() {
        return Some(unknown);
    }
    let log = LogStart::Message { offset: first, digest: xxh3_64(&message.body) };
    Some(ProbeResult { log, boot_time })
}

async fn call(client: &Client, code: i32, ext: &[(&str, &str)]) -> Option<Command> {
    let request = Command::request(code, ext, Bytes::new());
    client.call(client.sign(request, Some(Grant::for_store_probe())), REQUEST_TIMEOUT).await.ok()
}
