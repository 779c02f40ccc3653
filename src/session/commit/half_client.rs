//! Fetches the half message that a commit refers to, verifies that it is the right one, and ends
//! its transaction at the broker.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{Commit, CommitError, ROLLBACK};
use crate::acl::{Grant, is_denial};
use crate::intercept::half_message::destination;
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::request::VIEW_MESSAGE_BY_ID;
use crate::remoting::code::response::{
    SERVICE_NOT_AVAILABLE, SLAVE_NOT_AVAILABLE, SUCCESS, SYSTEM_BUSY, SYSTEM_ERROR,
};
use crate::remoting::command::Command;
use crate::remoting::message_id;
use crate::remoting::properties::name;
use crate::remoting::send::SIGNATURE;
use crate::session::request_parts::{ext_bytes, ext_number};
use crate::upstream::client::Client;

const OFFSET_FIELD: &str = "commitLogOffset";
/// How a broker's remark begins when its commit log has no such offset.
const NOT_FOUND_PREFIX: &str = "can not find message";
/// How often a half message is requested while it may be in the broker's write buffer.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Uses one connection throughout: on another, the offset could belong to a different message.
pub(super) struct HalfClient<'a> {
    pub(super) client: &'a Client,
    pub(super) request: &'a Command,
    pub(super) grant: Option<Grant>,
    pub(super) timeout: Duration,
}

impl HalfClient<'_> {
    /// Fetches the half message. A broker with a write buffer acknowledges a message before it is
    /// readable, so there it counts as lost only if it is still missing at the end of a retry.
    pub(super) async fn fetch_half(&self, commit: &Commit) -> Result<BrokerMessage, CommitError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            if let Some(half) = self.view_half().await? {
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

    /// `None` if the broker has no message at the commit's offset.
    async fn view_half(&self) -> Result<Option<BrokerMessage>, CommitError> {
        let commit = self.request;
        let offset = ext_number(commit, OFFSET_FIELD).ok_or_else(missing)?.to_string();
        let view = Command::request(VIEW_MESSAGE_BY_ID, &[("offset", &offset)], Bytes::new());
        let mut response = self.call(self.client.sign(view, self.grant)).await?;
        if is_denial(response.header.code, &response.remark())
            && !ext_bytes(commit, SIGNATURE).is_empty()
        {
            response = self.call(view_as_committer(commit)).await?;
        }
        match (response.header.code, response.remark()) {
            (SUCCESS, _) => BrokerMessage::read(&response.body)
                .filter(|half| is_same_transaction(half, commit))
                .map(Some)
                .ok_or_else(missing),
            (_, remark) if remark.starts_with(NOT_FOUND_PREFIX) => Ok(None),
            // The broker would deny the commit in the same way.
            (code, remark) if self.grant.is_none() && is_denial(code, &remark) => {
                Err(CommitError::Final { code, remark })
            }
            (code, remark) => Err(CommitError::Retry(format!(
                "cannot fetch the half message: code {code}: {remark}"
            ))),
        }
    }

    /// Removes the half message of a held transaction from the broker.
    pub(super) async fn roll_back(&self) -> Result<(), CommitError> {
        let mut rollback = self.request.clone();
        rollback.header.ext.set("commitOrRollback".into(), ROLLBACK.to_string().into());
        let response = self.call(self.client.sign(rollback, self.grant)).await?;
        match response.header.code {
            SUCCESS => Ok(()),
            code => Err(CommitError::Retry(format!(
                "cannot remove the half message: code {code}: {}",
                response.remark()
            ))),
        }
    }

    /// Sends the client's request to the broker. Signing is for clients that are authorized by
    /// their address, which the broker does not see.
    pub(super) async fn forward(&self, may_sign: bool) -> Result<(), CommitError> {
        let Self { client, request, grant, timeout } = *self;
        let grant = grant.filter(|_| may_sign);
        if !client.is_open() {
            return Err(CommitError::retry("the connection to the broker has closed"));
        }
        let mut result = client.call(request.clone(), timeout).await;
        if grant.is_some()
            && result.as_ref().is_ok_and(|it| is_denial(it.header.code, &it.remark()))
        {
            result = client.call(client.sign(request.clone(), grant), timeout).await;
        }
        match result.map(|response| (response.header.code, response.remark())) {
            Ok((SUCCESS, _)) => Ok(()),
            Ok((code @ (SYSTEM_BUSY | SLAVE_NOT_AVAILABLE | SERVICE_NOT_AVAILABLE), remark)) => {
                Err(CommitError::Retry(format!("code {code}: {remark}")))
            }
            Ok((code, remark)) => Err(CommitError::Final { code, remark }),
            // Do not retry: the broker may have executed the commit, and would deliver twice.
            Err(err) => Err(CommitError::Final { code: SYSTEM_BUSY, remark: err.to_string() }),
        }
    }

    async fn call(&self, request: Command) -> Result<Command, CommitError> {
        self.client.call(request, self.timeout).await.map_err(CommitError::retry)
    }
}

fn missing() -> CommitError {
    let remark = "the broker has no half message of this transaction at commitLogOffset; it may \
                  have been replaced or lost data";
    CommitError::Final { code: SYSTEM_ERROR, remark: remark.to_owned() }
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
