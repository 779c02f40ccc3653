//! Turns the states of messages after a cancel or reschedule into the outcomes that users get.

use std::ops::Range;

use super::TimerService;
use super::timer::{Timer, TimerState};
use crate::api::changes::{MessageResult, Outcome, Results, Transferred};
use crate::clock::EpochMs;
use crate::remoting::message_id;
use crate::store::LookupError;

impl TimerService {
    pub(super) fn results<'a>(&self, timers: impl IntoIterator<Item = &'a Timer>) -> Results {
        let mut results = Results::default();
        timers.into_iter().for_each(|timer| self.add_result(timer, &mut results));
        results
    }

    pub(super) fn add_result(&self, timer: &Timer, results: &mut Results) {
        let id = message_id::short(timer.id.0);
        let outcome = match &timer.state {
            TimerState::Cancelled if timer.unreplicated.is_some() => Outcome::Undecided,
            TimerState::Cancelled => Outcome::Cancelled,
            TimerState::Rescheduled => Outcome::Rescheduled,
            TimerState::Delivered => Outcome::Delivered,
            TimerState::MaybeDelivered | TimerState::Ended => Outcome::MaybeDelivered,
            TimerState::Held
            | TimerState::InDoubt(_)
            | TimerState::Changing
            | TimerState::Unknown(_) => Outcome::Undecided,
            TimerState::Transferred(to) => {
                // History files outlive `--history`, and the new owner's entry may have expired.
                if timer
                    .history
                    .as_ref()
                    .is_some_and(|it| it.ending.at_ms >= self.history_start_ms())
                {
                    let accepted_ms = (!timer.id.is_unique()).then_some(timer.accepted_ms);
                    results.transferred.push(Transferred { id, to: to.clone(), accepted_ms });
                }
                return;
            }
        };
        // A bulk cancel has one list per name, nearly always with one entry.
        results.messages.reserve_exact(usize::from(results.messages.is_empty()));
        let mut result = MessageResult {
            id,
            outcome,
            at: timer.ended_at(),
            delivered: timer.delivered(),
            why: timer.explanation(),
            accepted_ms: Some(timer.accepted_ms),
            forgotten: timer.state == TimerState::Ended,
            ..MessageResult::default()
        };
        if !self.store.set_aside_slots().is_empty()
            && let Some(copies) = self.result_for_set_aside(&timer.send_identity().copy_due_times())
        {
            result.include_copy(&copies);
        }
        results.messages.push(result);
    }

    /// Returns an undecided result if a slot with these due times is set aside. Lookups miss its
    /// messages, but they will be delivered if the slot is restored.
    pub(super) fn result_for_set_aside(&self, due_ms: &Range<EpochMs>) -> Option<MessageResult> {
        self.store.check_none_set_aside(due_ms).err().map(undecided_matches)
    }
}

/// Adds an undecided result if `check` failed and there is none yet. It represents matches that a
/// lookup may miss, such as messages with an unconfirmed cancel.
pub(super) fn add_unconfirmed(results: &mut Results, check: Result<(), LookupError>) {
    if results.messages.iter().all(|it| it.outcome != Outcome::Undecided) {
        results.messages.extend(check.err().map(undecided_matches));
    }
}

fn undecided_matches(cause: LookupError) -> MessageResult {
    MessageResult {
        outcome: Outcome::Undecided,
        why: Some(format!("further messages may match: {cause}")),
        accepted_ms: Some(0),
        ..MessageResult::default()
    }
}
