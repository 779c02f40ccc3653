//! The last step of a named send: withdraws the older messages, and finds out what has become of
//! those that it cancels.

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::{Applied, MIGRATED, NamedSend, TIMED_OUT};
use crate::api::names::{NameAction, NameResult, NameStep, TopicAndName, WithdrawalCause};
use crate::domain::ending::Fate;
use crate::intercept::cancel_outcome::CancelOutcome;
use crate::names::NameService;
use crate::names::local::{Matches, replacement_of};
use crate::timers::CHANGE_TIMEOUT;

const MAY_ARRIVE: &str = "the message with this name was withdrawn after a delivery attempt that \
    may have succeeded, so it may still arrive";

impl Applied {
    /// Records what is late or undecided in the result of a withdrawal. Returns whether it was a
    /// cancel that has not found out how the name's message has ended.
    pub(super) fn add_withdrawal(
        &mut self,
        cause: WithdrawalCause,
        result: &mut NameResult,
    ) -> bool {
        if cause.is_cancel() {
            self.late = self.late.take().or(result.late.take());
        } else if result.migrated.is_some() {
            result.undecided = Some(MIGRATED.to_owned());
        }
        self.undecided = self.undecided.take().or(result.undecided.take());
        match (cause, result.ending) {
            (WithdrawalCause::Cancel, Some(ending)) => self.add_fate(ending.fate),
            (WithdrawalCause::Cancel, None) => return true,
            // A repetition would cancel the message of the first attempt instead.
            (WithdrawalCause::CancelBeforeReplace, _) => self.add_fate(Fate::Unknown),
            (WithdrawalCause::Replace, _) => {}
        }
        false
    }

    pub(super) fn add_fate(&mut self, fate: Fate) {
        let outcome = match fate {
            Fate::Cancelled => CancelOutcome::Cancelled,
            Fate::Delivered => CancelOutcome::Delivered,
            Fate::MayArrive | Fate::Unknown => CancelOutcome::Unknown,
        };
        self.cancel_outcome = self.cancel_outcome.max(Some(outcome));
    }
}

impl NameService {
    /// Withdraws only the messages in the send's journal queue. Their tombstones follow the
    /// unjournaled holds there, so a takeover cannot leave a name without a message.
    pub(super) async fn withdraw_from_own_queue(
        &self,
        send: &NamedSend,
        steps: [Vec<NameStep>; 2],
        applied: &mut Applied,
    ) {
        let withdraw = async |NameStep { of, action, .. }: &NameStep| match action {
            NameAction::Withdraw(it) => self.withdraw_here(of, it, Some(&send.broker)).await.late,
            NameAction::Find(_) => None,
        };
        let [cancels, replaces] = &steps;
        let both = async {
            let late = join_all(cancels.iter().map(withdraw)).await;
            applied.late = late.into_iter().flatten().next();
            join_all(replaces.iter().map(withdraw)).await;
        };
        let _is_undecided_anyway = timeout_at(send.deadline.step_end(), both).await;
    }

    pub(super) async fn withdraw(
        &self,
        send: &NamedSend,
        steps: [Vec<NameStep>; 2],
        found: &[NameResult],
        mut records: Option<Matches>,
        applied: &mut Applied,
    ) -> NameResult {
        let mut withdrawn = NameResult::default();
        let mut missed = Vec::new();
        let [cancels, _] = &steps;
        let rounds = self.rounds_for(found, !cancels.is_empty());
        for steps in steps.into_iter().filter(|steps| !steps.is_empty()) {
            let run = async {
                if let [NameStep { of, action: NameAction::Withdraw(it), .. }] = &steps[..]
                    && let Some((name, records)) = send.names.first().zip(records.take())
                {
                    self.begin_withdrawal(name, it);
                    // The earlier search is valid only if no other request has used the name.
                    if name.is_uncontended() {
                        let (by, deadline) =
                            (replacement_of(it), Instant::now() + CHANGE_TIMEOUT.get());
                        let result =
                            self.withdraw_records(of, records, it, by, &it.actor, deadline).await;
                        return vec![result.into_final()];
                    }
                }
                Box::pin(self.run_everywhere(rounds, steps.clone(), send.deadline)).await
            };
            let results = timeout_at(send.deadline.step_end(), run).await;
            let timed_out = |_| vec![NameResult::undecided(TIMED_OUT); steps.len()];
            for (step, mut result) in steps.iter().zip(results.unwrap_or_else(timed_out)) {
                let NameAction::Withdraw(withdrawal) = &step.action else { continue };
                if send.cancels_in_search()
                    && let [found] = found
                {
                    // The message that the search has withdrawn is not found again.
                    result.ending = result.ending.max(found.ending);
                    result.late = result.late.or_else(|| found.late.clone());
                }
                if applied.add_withdrawal(withdrawal.cause, &mut result) {
                    missed.push(step.of.clone());
                }
                withdrawn.include(result);
            }
        }
        if !missed.is_empty() && applied.late.is_none() && applied.undecided.is_none() {
            Box::pin(self.check_endings(send, missed, applied)).await;
        }
        withdrawn
    }

    /// For the names whose cancel has found no message. An earlier attempt of that cancel may have
    /// withdrawn one that a broker can still store.
    async fn check_endings(
        &self,
        send: &NamedSend,
        names: Vec<TopicAndName>,
        applied: &mut Applied,
    ) {
        let find = self.find_endings_everywhere(names, send.deadline);
        let results = timeout_at(send.deadline.step_end(), find).await;
        for result in results.unwrap_or_else(|_| vec![NameResult::undecided(TIMED_OUT)]) {
            let fate = result.ending.map(|it| it.fate);
            if fate == Some(Fate::MayArrive) {
                applied.late = Some(MAY_ARRIVE.to_owned());
            }
            applied.add_fate(fate.filter(|_| !result.may_miss_ending).unwrap_or(Fate::Unknown));
            applied.undecided = applied.undecided.take().or(result.undecided);
        }
    }
}
