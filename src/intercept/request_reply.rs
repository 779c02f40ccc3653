//! Request messages: their sender waits for a reply, and not for ever. Called by [`super::decide`].

use super::java_number::{self, Number};
use crate::remoting::properties::{Properties, name};

/// What a request message says of the wait for its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Request {
    /// From the send on; `None` where it does not say.
    waits_ms: Option<i64>,
}

impl Request {
    /// `None` for a message whose sender waits for no reply. `language` is the sender's.
    pub(super) fn of(properties: Properties<'_>, language: &[u8]) -> Option<Self> {
        let names = [name::REPLY_TO_CLIENT, name::CORRELATION_ID, name::TTL];
        let [reply_to, correlation, ttl] = properties.find(names);
        let is_request = reply_to.is_some() || (correlation.is_some() && ttl.is_some());
        let waits = match ttl.map(java_number::long) {
            Some(Number::Is(waits)) => Some(waits),
            _ => None,
        };
        // The Go client writes seconds, all others milliseconds.
        let unit = if language == b"GO" { 1_000 } else { 1 };
        is_request.then(|| Self { waits_ms: waits.map(|waits| waits.saturating_mul(unit)) })
    }

    /// How long the sender waits, if that is over before a message delayed by so much can be answered.
    pub(super) fn over_before(self, delay_ms: i64) -> Option<i64> {
        self.waits_ms.filter(|waits| delay_ms >= *waits)
    }
}
