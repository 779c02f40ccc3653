//! Converts the state of a proven or possible copy into a result for the original message.

use crate::api::changes::{MessageResult, Outcome, Results};
use crate::api::copies::SendIdentity;
use crate::timers::TimerService;
use crate::timers::timer::Timer;

impl TimerService {
    /// The results of timers that may be copies of `send`.
    pub(in crate::timers) fn results_of_copies<'a>(
        &self,
        send: &SendIdentity,
        timers: impl IntoIterator<Item = &'a Timer>,
    ) -> Results {
        let mut results = Results::default();
        for timer in timers {
            let Results { mut messages, transferred, .. } = self.results([timer]);
            let result =
                messages.pop().and_then(|it| send.result_of_copy(&timer.send_identity(), it));
            results.messages.extend(result);
            results.transferred.extend(transferred);
        }
        results
    }
}

impl SendIdentity {
    /// Converts `own`, the result of the possible copy `other`, into a result for this message.
    pub(super) fn result_of_copy(&self, other: &Self, own: MessageResult) -> Option<MessageResult> {
        let cause = || format!("{} may be a copy from a retried send", own.id);
        match own.outcome {
            Outcome::Undecided if !self.is_proven_copy(other) => {
                let why = format!("{}, and was left alone; if it is one, change it too", cause());
                Some(MessageResult::undecided(why))
            }
            _ if self.is_same_send(other) => Some(own),
            Outcome::Cancelled | Outcome::Rescheduled => None,
            _ => Some(MessageResult {
                outcome: Outcome::MaybeDelivered,
                why: Some(cause()),
                at: None,
                delivered: None,
                ..own
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_possible_copy_limits_the_outcome() {
        let in_history = SendIdentity { key_hash: Some(7), due_ms: 503_000, ..Default::default() };
        let sent = SendIdentity { due_ms: 500_000, is_absolute: true, ..in_history.clone() };
        let outcome_with = |outcome| {
            let own = MessageResult { id: "b".into(), outcome, ..MessageResult::default() };
            sent.result_of_copy(&in_history, own).map(|it| it.outcome)
        };
        assert_eq!(outcome_with(Outcome::Cancelled), None);
        assert_eq!(outcome_with(Outcome::Delivered), Some(Outcome::MaybeDelivered));
        assert_eq!(outcome_with(Outcome::Undecided), Some(Outcome::Undecided));
    }
}
