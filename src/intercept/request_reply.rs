//! Request-reply messages, whose sender waits for a reply until a timeout. Used by
//! [`super::decide`].

use super::java_number;
use crate::remoting::properties::{Properties, name};

/// A message whose sender waits for a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplyExpectation {
    /// The reply timeout, counted from the send; `None` if unspecified.
    timeout_ms: Option<i64>,
}

impl ReplyExpectation {
    /// Returns `None` if the sender expects no reply. `language` identifies the client library.
    pub(super) fn of(properties: Properties<'_>, language: &[u8]) -> Option<Self> {
        let names = [name::REPLY_TO_CLIENT, name::CORRELATION_ID, name::TTL];
        let [reply_to, correlation, ttl] = properties.find(names);
        let is_request = reply_to.is_some() || (correlation.is_some() && ttl.is_some());
        let timeout = ttl.and_then(|ttl| java_number::parse_long(ttl).ok());
        // The Go client writes seconds, all others milliseconds.
        let unit = if language == b"GO" { 1_000 } else { 1 };
        is_request.then(|| Self { timeout_ms: timeout.map(|timeout| timeout.saturating_mul(unit)) })
    }

    /// Returns the reply timeout if it expires no later than `delay_ms`.
    pub(super) fn expires_within(self, delay_ms: i64) -> Option<i64> {
        self.timeout_ms.filter(|timeout| delay_ms >= *timeout)
    }
}
