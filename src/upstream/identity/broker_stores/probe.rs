//! Reads the start of a master's commit log.
//!
//! The runtime info's `earliestMessageTimeStamp` would be cheaper, but 4.x reports -1 until the log
//! has twice `maxMessageSize`, and two brokers can have the same one.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::LogStart;
use crate::acl::Grant;
use crate::clock::EpochMs;
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::request::{GET_BROKER_RUNTIME_INFO, VIEW_MESSAGE_BY_ID};
use crate::remoting::code::response::{SUCCESS, SYSTEM_BUSY};
use crate::remoting::command::Command;
use crate::upstream::capabilities::CommitLog;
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
    let config = client.read_broker_config(REQUEST_TIMEOUT).await.ok()??;
    if config.name_other_than(name).is_some() {
        return None;
    }
    if config.name.is_none() {
        return Some(unknown);
    }
    let RuntimeInfo { boot_time, log } = runtime_info(client).await?;
    let Some(log) = log else { return Some(unknown) };
    if log.end <= 0 {
        return Some(ProbeResult { log: LogStart::Empty, boot_time });
    }
    let first = first_offset(log.start, config.kind.commit_log);
    // The message may have megabytes, so it is read once per process and log file.
    let is_current = |it: &&ProbeResult| {
        let has_offset = matches!(it.log, LogStart::Message { offset, .. } if offset == first);
        has_offset && boot_time.is_some() && it.boot_time == boot_time
    };
    if let Some(previous) = previous.filter(is_current) {
        return Some(previous.clone());
    }
    let message = view(client, first).await?;
    if message.header.code != SUCCESS || BrokerMessage::read(&message.body).is_none() {
        return Some(unknown);
    }
    let log = LogStart::Message { offset: first, digest: xxh3_64(&message.body) };
    Some(ProbeResult { log, boot_time })
}

/// Whether the broker may have started on an empty store since `time`, by its own clock: it has
/// restarted, and its commit log has nothing older. False if that is unknown.
pub(crate) async fn may_have_new_store(client: &Client, time: EpochMs) -> bool {
    let read = || async { read_store_start(client).await.ok_or(()) };
    let start = client.store_start().get_or_try_init(read).await;
    start.is_ok_and(|start| start.is_some_and(|start| time <= start))
}

/// The latest time at which the store can have been created. The outer `None` means no response.
async fn read_store_start(client: &Client) -> Option<Option<EpochMs>> {
    let RuntimeInfo { boot_time, log } = runtime_info(client).await?;
    // A log that has lost its first file is old.
    let Some((boot_time, log)) = boot_time.zip(log.filter(|log| log.start <= 0)) else {
        return Some(None);
    };
    if log.end <= 0 {
        return Some(Some(boot_time));
    }
    let config = client.read_broker_config(REQUEST_TIMEOUT).await.ok()??;
    let response = view(client, first_offset(0, config.kind.commit_log)).await?;
    Some(BrokerMessage::read(&response.body).map(|first| first.stored_ms.min(boot_time)))
}

struct RuntimeInfo {
    boot_time: Option<EpochMs>,
    /// The offsets of the commit log.
    log: Option<Range<i64>>,
}

async fn runtime_info(client: &Client) -> Option<RuntimeInfo> {
    let response = call(client, GET_BROKER_RUNTIME_INFO, &[]).await?;
    let info: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let number = |name| info["table"][name].as_str()?.parse::<i64>().ok();
    let log = number("commitLogMinOffset").zip(number("commitLogMaxOffset"));
    Some(RuntimeInfo { boot_time: number("bootTimestamp"), log: log.map(|(min, max)| min..max) })
}

fn first_offset(log_start: i64, commit_log: CommitLog) -> i64 {
    log_start.saturating_add(if commit_log == CommitLog::DLedger {
        DLEDGER_HEADER_BYTES
    } else {
        0
    })
}

async fn view(client: &Client, offset: i64) -> Option<Command> {
    call(client, VIEW_MESSAGE_BY_ID, &[("offset", &offset.to_string())]).await
}

/// `None` if the broker is silent or busy, which says nothing about its store.
async fn call(client: &Client, code: i32, ext: &[(&str, &str)]) -> Option<Command> {
    let request = Command::request(code, ext, Bytes::new());
    let request = client.sign(request, Some(Grant::for_store_probe()));
    let response = client.call(request, REQUEST_TIMEOUT).await.ok()?;
    (response.header.code != SYSTEM_BUSY).then_some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_probe_without_a_response_leaves_the_connection_open() {
        let broker = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = broker.local_addr().unwrap().to_string();
        let client =
            Client::connect(&address, Duration::from_mins(1), &Default::default()).await.unwrap();
        tokio::time::pause();
        assert_eq!(probe_store(&client, "broker-a", None).await, None);
        assert!(client.is_open());
    }
}
