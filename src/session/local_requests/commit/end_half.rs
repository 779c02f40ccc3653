//! Ends a transaction at its broker.

use std::time::Duration;

use super::{CommitError, ROLLBACK};
use crate::acl::{Grant, is_denial};
use crate::remoting::code::response::{
    SERVICE_NOT_AVAILABLE, SLAVE_NOT_AVAILABLE, SUCCESS, SYSTEM_BUSY,
};
use crate::remoting::command::Command;
use crate::upstream::client::Client;

/// Removes the half message of a held transaction from the broker.
pub(super) async fn roll_back(
    client: &Client,
    commit: &Command,
    grant: Option<Grant>,
    timeout: Duration,
) -> Result<(), CommitError> {
    let mut rollback = commit.clone();
    rollback.header.ext.set("commitOrRollback".into(), ROLLBACK.to_string().into());
    let response =
        client.call(client.sign(rollback, grant), timeout).await.map_err(CommitError::retry)?;
    match response.header.code {
        SUCCESS => Ok(()),
        code => Err(CommitError::Retry(format!(
            "cannot remove the half message: code {code}: {}",
            response.remark()
        ))),
    }
}

/// Sends the client's request to the broker. The grant is for clients that are authorized by their
/// address, which the broker does not see.
pub(super) async fn forward(
    client: &Client,
    request: &Command,
    grant: Option<Grant>,
    timeout: Duration,
) -> Result<(), CommitError> {
    if !client.is_open() {
        return Err(CommitError::retry("the connection to the broker has closed"));
    }
    let mut result = client.call(request.clone(), timeout).await;
    if grant.is_some() && result.as_ref().is_ok_and(|it| is_denial(it.header.code, &it.remark())) {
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
