//! Decides whether a cancelled message is the retry of a send that its cancel should have covered.

use super::older_peers::identity;
use crate::api::copies::SendIdentity;
use crate::api::messages::{Message, MessageState};
use crate::clock::EpochMs;
use crate::config::times::parse_time;
use crate::remoting::send::Send;
use crate::remoting::stored;
use crate::timers::timer::Timer;

/// What has become of the other attempts of a send, from the weakest evidence to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Retry {
    NotCancelled,
    /// A cancelled message can neither be shown to be one nor ruled out, or one may have been
    /// rescheduled to a later time.
    MaybeCancelled,
    Cancelled,
}

/// False for a message that has expired or been replaced, possibly by its own retry.
pub(super) fn is_cancelled(message: &Message) -> bool {
    message.state == MessageState::Cancelled && message.ended_as.is_none()
}

pub(super) fn ended_ms(message: &Message) -> Option<EpochMs> {
    parse_time(message.ended.as_deref()?, 0).ok()
}

pub(super) fn as_sent(timer: &Timer) -> SendIdentity {
    let send = timer.send_identity();
    let header = timer.record.as_ref().and_then(|it| stored::decode(&it.held.hold.header).ok());
    match header.as_ref().and_then(Send::of) {
        Some(request) => send.with_due_time_as_sent(request),
        None => send,
    }
}

impl SendIdentity {
    /// A send that was overdue when it arrived has lost the due time that its producer gave it.
    pub(super) fn with_due_time_as_sent(mut self, request: Send<'_>) -> Self {
        let accepted_ms = self.accepted_ms;
        // The born time is of no use if the producer's clock is ahead.
        for sent_ms in self.born_ms.into_iter().chain([0]) {
            if self.due_ms <= accepted_ms && !self.is_absolute {
                self.accepted_ms = sent_ms;
                self.set_requested_delay(request.properties());
            }
        }
        Self { accepted_ms, ..self }
    }
}

/// A pending message counts as one that is about to be cancelled.
pub(super) fn compare(own: &SendIdentity, message: &Message) -> Retry {
    let Some(mut other) = identity(message) else { return Retry::NotCancelled };
    // The history may not show the key, but the lookup has matched it.
    other.key_hash = other.key_hash.or(own.key_hash);
    let if_unknown_ms = if message.state.is_held() { EpochMs::MAX } else { other.accepted_ms };
    classify(own, &other, ended_ms(message).unwrap_or(if_unknown_ms))
}

/// `other` was cancelled at `cancelled_ms`. That covers the copies which were sent before.
pub(super) fn classify(own: &SendIdentity, other: &SendIdentity, cancelled_ms: EpochMs) -> Retry {
    // A frozen proxy accepts a send much later than it was made.
    let clock_offset_ms = other.born_ms.map_or(0, |ms| other.accepted_ms.saturating_sub(ms));
    let sent_ms = own.born_ms.map_or(own.accepted_ms, |ms| ms.saturating_add(clock_offset_ms));
    let was_accepted_before = own.accepted_ms <= cancelled_ms;
    if own.is_same_message(other) || !(was_accepted_before || sent_ms <= cancelled_ms) {
        return Retry::NotCancelled;
    }
    let is_order_certain = was_accepted_before || other.born_ms.is_some();
    let variants = [own.clone(), accepted_at(own, sent_ms)];
    if is_order_certain && variants.iter().any(|it| it.is_proven_copy(other)) {
        Retry::Cancelled
    } else if variants.iter().any(|it| it.may_be_same_send(other)) {
        Retry::MaybeCancelled
    } else {
        Retry::NotCancelled
    }
}

/// What the send would be like if it had been accepted at that time.
pub(super) fn accepted_at(send: &SendIdentity, accepted_ms: EpochMs) -> SendIdentity {
    let shift_ms = if send.is_absolute { 0 } else { accepted_ms.saturating_sub(send.accepted_ms) };
    SendIdentity {
        accepted_ms,
        due_ms: send.due_ms.saturating_add(shift_ms),
        sent_due_ms: send.sent_due_ms.map(|due_ms| due_ms.saturating_add(shift_ms)),
        ..send.clone()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::Retry::{Cancelled, MaybeCancelled, NotCancelled};
    use super::*;

    pub(in super::super) const DELAY_MS: i64 = 3_600_000;
    /// How far the producer's clock is behind.
    pub(in super::super) const SKEW_MS: i64 = 50_000;

    pub(in super::super) fn send(sent_ms: i64, accepted_ms: i64) -> SendIdentity {
        SendIdentity {
            key_hash: Some(7),
            content_hash: Some(1),
            born_ms: Some(sent_ms - SKEW_MS),
            accepted_ms,
            due_ms: accepted_ms + DELAY_MS,
            sent_due_ms: Some(accepted_ms + DELAY_MS),
            ..SendIdentity::default()
        }
    }

    #[test]
    fn a_cancel_covers_the_attempts_that_were_sent_before_it() {
        let retry = || send(3_000, 3_000);
        let frozen = || send(0, 600_000);
        let in_history = SendIdentity { content_hash: None, born_ms: None, ..retry() };
        for (own, other, expected) in [
            (frozen(), retry(), Cancelled),
            (send(0, 0), retry(), Cancelled),
            (send(6_000, 600_000), retry(), Cancelled),
            (send(11_000, 11_000), retry(), NotCancelled),
            (send(-200_000, 600_000), retry(), NotCancelled),
            (SendIdentity { content_hash: Some(2), ..frozen() }, retry(), NotCancelled),
            (SendIdentity { sent_due_ms: Some(1), ..frozen() }, retry(), NotCancelled),
            (frozen(), SendIdentity { born_ms: None, ..retry() }, MaybeCancelled),
            (send(0, 0), in_history, MaybeCancelled),
        ] {
            assert_eq!(classify(&own, &other, 10_000), expected, "{own:?} {other:?}");
        }
    }
}
