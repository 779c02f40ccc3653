//! Identifies the copies that a producer's retries have left of one message.
//!
//! A unique key is not unique: a retry repeats it, but so does an application that sends the same
//! message again, or reuses its object for another one. Only a send with the same content counts as
//! a retry, and only with the same due time, or with the same delay shortly afterwards.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How long a client may keep retrying one send.
const RETRY_WINDOW_MS: i64 = 120_000;

/// What a message has in common with its copies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SendIdentity {
    pub(crate) id: String,
    pub(crate) topic: String,
    /// The hash of the unique key. A message without one has no copies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_hash: Option<u64>,
    /// Unknown if only the history has the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unique_key: Option<String>,
    /// The hash of the body, keys and tag. Unknown for a recall, or without a record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) content_hash: Option<u64>,
    pub(crate) accepted_ms: i64,
    pub(crate) due_ms: i64,
    /// The due time before any reschedule. Unknown if only the history has the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sent_due_ms: Option<i64>,
    /// The delay level, which identifies the delay without the broker's table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) level: Option<String>,
    /// The due time that this request gave the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) new_due_ms: Option<i64>,
}

/// Cancels or reschedules the copies of messages. The response has one entry for each message.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ChangeCopies {
    /// The new due time. Without it, the copies are cancelled.
    pub(crate) due_ms: Option<i64>,
    pub(crate) of: Vec<SendIdentity>,
}

impl SendIdentity {
    /// The current due time, and the original one if it is known.
    pub(crate) fn due_times(&self) -> impl Iterator<Item = i64> {
        [self.due_ms].into_iter().chain(self.sent_due_ms)
    }

    /// The earliest time at which a copy can have become due.
    pub(crate) fn earliest_copy_ms(&self) -> i64 {
        match self.sent_due_ms {
            Some(sent_ms) => sent_ms.min(self.due_ms).saturating_sub(RETRY_WINDOW_MS),
            None => i64::MIN,
        }
    }

    /// Includes the due times of the copies, unless one was rescheduled alone.
    pub(crate) fn copy_due_times(&self) -> Range<i64> {
        let sent_ms = self.sent_due_ms.unwrap_or(self.due_ms);
        let start_ms = sent_ms.min(self.due_ms).saturating_sub(RETRY_WINDOW_MS);
        start_ms..sent_ms.max(self.due_ms).saturating_add(RETRY_WINDOW_MS + 1)
    }

    /// Whether both are the same message, at this proxy or another.
    pub(crate) fn is_same_message(&self, other: &Self) -> bool {
        self.id == other.id && self.accepted_ms == other.accepted_ms
    }

    /// Whether both come from the same send, in either order.
    pub(crate) fn is_same_send(&self, other: &Self) -> bool {
        if self.key_hash.is_none() || self.key_hash != other.key_hash || self.topic != other.topic {
            return false;
        }
        if self.content_hash.zip(other.content_hash).is_some_and(|(own, other)| own != other) {
            return false;
        }
        let later_ms = other.accepted_ms.saturating_sub(self.accepted_ms);
        let is_in_window = later_ms.saturating_abs() <= RETRY_WINDOW_MS;
        if self.level.is_some() && other.level.is_some() {
            return self.level == other.level && is_in_window;
        }
        let is_retry = |own_ms: i64, other_ms: i64| {
            own_ms == other_ms || (is_in_window && other_ms.saturating_sub(own_ms) == later_ms)
        };
        match self.sent_due_ms.zip(other.sent_due_ms) {
            Some((own_ms, other_ms)) => is_retry(own_ms, other_ms),
            None => self.due_times().any(|own_ms| other.due_times().any(|it| is_retry(own_ms, it))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(accepted_ms: i64, due_ms: i64) -> SendIdentity {
        SendIdentity {
            key_hash: Some(7),
            accepted_ms,
            due_ms,
            sent_due_ms: Some(due_ms),
            ..SendIdentity::default()
        }
    }

    fn in_history(accepted_ms: i64, due_ms: i64) -> SendIdentity {
        SendIdentity { sent_due_ms: None, ..sent(accepted_ms, due_ms) }
    }

    fn rescheduled(send: SendIdentity) -> SendIdentity {
        SendIdentity { due_ms: 9_000_000, ..send }
    }

    fn with_content(hash: u64) -> SendIdentity {
        SendIdentity { content_hash: Some(hash), ..sent(0, 500_000) }
    }

    fn with_level(level: &str, send: SendIdentity) -> SendIdentity {
        SendIdentity { level: Some(level.into()), ..send }
    }

    #[test]
    fn a_retry_has_the_same_due_time_or_the_same_delay() {
        let first = || sent(0, 500_000);
        let keyless = || SendIdentity { key_hash: None, ..first() };
        for (one, other, expected) in [
            (first(), sent(300_000, 500_000), true),
            (first(), sent(120_000, 620_000), true),
            (first(), sent(120_001, 620_001), false),
            (first(), sent(3_000, 600_000), false),
            (first(), SendIdentity { key_hash: Some(8), ..first() }, false),
            (first(), SendIdentity { topic: "other".into(), ..first() }, false),
            (keyless(), keyless(), false),
            (with_content(1), with_content(1), true),
            (with_content(1), with_content(2), false),
            (with_content(1), first(), true),
            (rescheduled(first()), sent(3_000, 503_000), true),
            (rescheduled(first()), rescheduled(sent(3_000, 600_000)), false),
            (rescheduled(first()), in_history(3_000, 503_000), true),
            (rescheduled(first()), in_history(3_000, 9_000_000), true),
            (rescheduled(first()), in_history(3_000, 600_000), false),
            (with_level("19", first()), with_level("19", sent(3_000, 1)), true),
            (with_level("19", first()), with_level("20", first()), false),
        ] {
            assert_eq!(one.is_same_send(&other), expected, "{one:?} {other:?}");
            assert_eq!(other.is_same_send(&one), expected, "{other:?} {one:?}");
        }
    }
}
