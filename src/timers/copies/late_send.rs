//! A send that a cancel or reschedule may have missed, and that is not stored yet.

use bytes::Bytes;

use super::content::hash_of_send;
use super::keyed_retries::KeyedSend;
use super::missed_requests::{requests_selecting, sent_ms};
use crate::api::copies::SendIdentity;
use crate::clock::EpochMs;
use crate::remoting::properties::name;
use crate::remoting::send::Send;
use crate::store::KeyRequest;
use crate::timers::describe::text;

/// What happens to a send if the peers can neither confirm a cancel nor rule it out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfUnknown {
    /// Other evidence shows that it was sent after the absence.
    Accept,
    Reject,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum LateCause {
    /// It may have been on its way while a standby responded in place of this proxy.
    /// `sent_ms` is corrected for the offset of the producer's clock.
    Absence { since_ms: EpochMs, sent_ms: EpochMs, if_unknown: IfUnknown },
    /// This proxy has had a request with one of its keys since it was sent.
    Overtaken { sent_ms: EpochMs },
}

#[derive(Debug, Clone)]
pub(crate) struct LateSend {
    pub(super) unique_key: Bytes,
    pub(super) identity: SendIdentity,
    pub(super) keyed: Option<KeyedSend>,
    /// The requests that select it.
    pub(super) requests: Vec<KeyRequest>,
    pub(super) cause: LateCause,
}

impl LateSend {
    pub(crate) fn new(
        send: Send<'_>,
        body: &[u8],
        arrival_ms: EpochMs,
        due_ms: EpochMs,
        cause: LateCause,
    ) -> Self {
        let is_overtaken = matches!(cause, LateCause::Overtaken { .. });
        let unique_key = send.properties().get(name::UNIQ_KEY).unwrap_or_default();
        let mut identity = SendIdentity {
            topic: text(send.topic()),
            content_hash: Some(hash_of_send(Some(send), body)),
            accepted_ms: arrival_ms,
            due_ms,
            born_ms: send.born_ms(),
            ..SendIdentity::default()
        };
        identity.set_unique_key(unique_key);
        identity.set_requested_delay(send.properties());
        let identity = identity.with_due_time_as_sent(send);
        let keyed = KeyedSend::arriving(send, &identity, is_overtaken);
        let requests = requests_selecting(send);
        Self { unique_key: Bytes::copy_from_slice(unique_key), identity, keyed, requests, cause }
    }

    /// From when on a request that this proxy has missed applies to the send, if any can.
    pub(super) fn missed_from_ms(&self) -> Option<EpochMs> {
        let LateCause::Absence { since_ms, sent_ms: corrected_ms, if_unknown } = self.cause else {
            return None;
        };
        let earliest_ms = match if_unknown {
            // The correction can mistake the delay of a backlog for a clock offset.
            IfUnknown::Accept => sent_ms(&self.identity).unwrap_or(corrected_ms).min(corrected_ms),
            IfUnknown::Reject => since_ms,
        };
        Some(earliest_ms.max(since_ms))
    }

    pub(in crate::timers) fn if_unknown(&self) -> IfUnknown {
        match self.cause {
            LateCause::Absence { if_unknown, .. } => if_unknown,
            LateCause::Overtaken { .. } => IfUnknown::Reject,
        }
    }
}
