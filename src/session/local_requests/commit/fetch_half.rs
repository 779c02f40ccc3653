//! Fetches the half message that a commit refers to, and verifies that it is the right one.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{Commit, CommitError};
use crate::acl::{Grant, is_denial};
use crate::intercept::half_message::destination;
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::request::VIEW_MESSAGE_BY_ID;
use crate::remoting::code::response::{SUCCESS, SYSTEM_ERROR};
use crate::remoting::command::Command;
use crate::remoting::message_id;
use crate::remoting::properties::name;
use crate::remoting::send::SIGNATURE;
use crate::session::local_requests::{ext_bytes, ext_number};
use crate::upstream::client::Client;

const OFFSET_FIELD: &str = "commitLogOffset";
/// How a broker's remark begins when its commit log has no such offset.
const NOT_FOUND_PREFIX: &str = "can not find message";
/// How often a half message is requested while it may be in the broker's write buffer.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fetches the half message. A broker with a write buffer acknowledges a message before it is
/// readable, so there it counts as lost only if it is still missing at the end of a retry.
pub(super) async fn fetch_half(
    client: &Client,
    commit: &Commit,
    grant: Option<Grant>,
    timeout: Duration,
) -> Result<BrokerMessage, CommitError> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(half) = view_half(client, &commit.request, grant, timeout).await? {
            return Ok(half);
        }
        let is_buffering = commit.admission.may_have_write_buffer().await;
        if is_buffering && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        } else if is_buffering && commit.open_since.is_none() {
            return Err(CommitError::retry("the broker does not show the half message yet"));
        } else {
            return Err(missing());
        }
    }
}

fn missing() -> CommitError {
    let remark = "the broker has no half message of this transaction at commitLogOffset; it may \
                  have been replaced or lost data";
    CommitError::Final { code: SYSTEM_ERROR, remark: remark.to_owned() }
}

/// `None` if the broker has no message at the commit's offset.
async fn view_half(
    client: &Client,
    commit: &Command,
    grant: Option<Grant>,
    timeout: Duration,
) -> Result<Option<BrokerMessage>, CommitError> {
    let offset = ext_number(commit, OFFSET_FIELD).ok_or_else(missing)?.to_string();
    let view = Command::request(VIEW_MESSAGE_BY_ID, &[("offset", &offset)], Bytes::new());
    let mut response =
        client.call(client.sign(view, grant), timeout).await.map_err(CommitError::retry)?;
    if is_denial(response.header.code, &response.remark())
        && !ext_bytes(commit, SIGNATURE).is_empty()
    {
        response =
            client.call(view_as_committer(commit), timeout).await.map_err(CommitError::retry)?;
    }
    match (response.header.code, response.remark()) {
        (SUCCESS, _) => BrokerMessage::read(&response.body)
            .filter(|half| is_same_transaction(half, commit))
            .map(Some)
            .ok_or_else(missing),
        (_, remark) if remark.starts_with(NOT_FOUND_PREFIX) => Ok(None),
        // The broker would deny the commit in the same way.
        (code, remark) if grant.is_none() && is_denial(code, &remark) => {
            Err(CommitError::Final { code, remark })
        }
        (code, remark) => {
            Err(CommitError::Retry(format!("cannot fetch the half message: code {code}: {remark}")))
        }
    }
}

/// A view request under the commit's own signature, for a proxy without a working account.
///
/// A signature covers the field values sorted by name, but not the names, so it stays valid if
/// renaming preserves the order. Brokers require the same permission for both requests.
fn view_as_committer(commit: &Command) -> Command {
    let rename = |name: &Bytes| match name[..].cmp(OFFSET_FIELD.as_bytes()) {
        Ordering::Less => name.clone(),
        Ordering::Equal => "offset".into(),
        Ordering::Greater => [b"offset_", &name[..]].concat().into(),
    };
    let mut view = commit.clone();
    view.header.code = VIEW_MESSAGE_BY_ID;
    view.header.ext =
        commit.header.ext.iter().map(|(name, value)| (rename(name), value.clone())).collect();
    view
}

/// Brokers check only the offset, which refers to another message once a broker has been replaced.
fn is_same_transaction(half: &BrokerMessage, commit: &Command) -> bool {
    let Some(key) = half.properties().get(name::UNIQ_KEY) else { return true };
    let id = ext_bytes(commit, "msgId");
    // A client may quote the broker's id for the half message instead of its unique key.
    let is_offset_id = std::str::from_utf8(id).ok().and_then(message_id::offset)
        == ext_number(commit, OFFSET_FIELD);
    key == id || key == ext_bytes(commit, "transactionId") || is_offset_id
}

/// Whether the request passes the checks that a broker makes before it commits a half message.
pub(super) fn broker_would_commit(half: &BrokerMessage, commit: &Command) -> bool {
    let field_equals =
        |offset: i64, field| ext_number(commit, field).map(i64::try_from) == Some(Ok(offset));
    destination(half).is_some()
        && field_equals(half.log_offset, OFFSET_FIELD)
        && field_equals(half.queue_offset, "tranStateTableOffset")
        && half.properties().get(name::PGROUP) == Some(ext_bytes(commit, "producerGroup"))
}
