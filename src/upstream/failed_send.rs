//! What a failed send says about its message.

use super::UpstreamError;
use crate::remoting::code::response;
use crate::remoting::command::Command;

/// Whether the broker may have stored the message without confirming it. A DLedger leader already
/// has the message in its log when it times out waiting for a quorum or loses leadership.
pub(crate) fn is_maybe_stored(outcome: &Result<Command, UpstreamError>) -> bool {
    let response = match outcome {
        Ok(response) => response,
        Err(err) => return !matches!(err, UpstreamError::Connect { .. }),
    };
    let remark = response.header.remark.as_deref().unwrap_or_default();
    // Since 5.3.1, `[PC_SYNCHRONIZED]` comes with code 2.
    matches!(response.header.code, response::SYSTEM_ERROR | response::SYSTEM_BUSY)
        && (remark == b"UNKNOWN_ERROR"
            || [PC_SYNCHRONIZED, IN_SYNC]
                .iter()
                .any(|prefix| remark.starts_with(prefix.as_bytes())))
}

pub(crate) const PC_SYNCHRONIZED: &str = "[PC_SYNCHRONIZED]";
pub(crate) const IN_SYNC: &str = "in-sync replicas not enough";
