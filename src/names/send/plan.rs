//! Decides what a request stores and withdraws, given the results of its search. Does no I/O.

use super::{Member, NamedSend};
use crate::api::names::{NameAction, NameResult, NameStep, NameWithdrawal, WithdrawalCause};
use crate::clock::EpochMs;
use crate::domain::stamp::Stamp;
use crate::names::series::inherit_occurrence;
use crate::names::table::{Stamper, hash_of};
use crate::names::transactions::floor_until_ms;
use crate::store::{Hold, Outcome, TimerId};

/// Where the outcome of a member comes from.
#[derive(Clone)]
pub(super) enum Source {
    /// The message at this position among the submitted ones.
    Submitted(usize),
    Known(Outcome),
}

/// What a request does with one name.
#[derive(Default)]
pub(super) struct NamePlan {
    /// The message that a `keep` returns.
    current: Option<Source>,
    cancels_below: Option<Stamp>,
    pub(super) replaces_below: Option<Stamp>,
    /// The latest due time of the last submitted message, or zero.
    latest_due_ms: EpochMs,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) holds: Vec<Hold>,
    pub(super) sources: Vec<Source>,
    /// In the order of [`NamedSend::names`].
    pub(super) names: Vec<NamePlan>,
    pub(super) kept: usize,
    /// The due time of the first submitted message.
    pub(super) due_ms: Option<EpochMs>,
}

impl NamedSend {
    /// Applies the members in order. `None` if a name has run out of stamps.
    pub(super) fn plan(
        &self,
        members: Vec<Member>,
        found: &[NameResult],
        stamper: &mut Stamper<'_>,
    ) -> Option<Plan> {
        let mut plan = Plan { names: found.iter().map(NamePlan::of).collect(), ..Plan::default() };
        for member in members {
            let at = self.position_of(&member);
            let submitted = Source::Submitted(plan.holds.len());
            let is_keep = matches!(member, Member::Keep(..));
            let source = match (member, at) {
                (Member::Unnamed(hold), _) => {
                    plan.holds.push(hold);
                    submitted
                }
                (_, None) => unreachable!("every name of a member has been entered"),
                (Member::Keep(..), Some(at)) if plan.names[at].current.is_some() => {
                    plan.kept += 1;
                    plan.names[at].current.clone()?
                }
                (Member::Keep(name, mut hold) | Member::Replace(name, mut hold), Some(at)) => {
                    let yields = is_keep && plan.names[at].cancels_below.is_none();
                    let stamp = match stamper.stamp_below_half_message(at, &found[at]) {
                        Some(stamp) if yields => stamp,
                        _ => stamper.next(at, found[at].latest_time())?,
                    };
                    hold.set_name(&name, stamp);
                    inherit_occurrence(&mut hold, &found[at]);
                    hold.inherit_latest_due(
                        found[at].latest_due_ms.max(plan.names[at].latest_due_ms),
                    );
                    // An earlier member of the request may have cancelled the pending messages.
                    if found[at].pending > 0 && plan.names[at].cancels_below.is_none() {
                        hold.set_replacing();
                    }
                    plan.names[at].latest_due_ms = hold.latest_due_ms();
                    plan.holds.push(hold);
                    plan.names[at].current = Some(submitted.clone());
                    plan.names[at].replaces_below = Some(stamp);
                    submitted
                }
                (Member::Cancel(_), Some(at)) => {
                    let cancels_below = Some(stamper.next(at, found[at].latest_time())?);
                    plan.names[at] = NamePlan { cancels_below, ..NamePlan::default() };
                    Source::Known(Outcome::Held(TimerId(0)))
                }
            };
            plan.sources.push(source);
        }
        plan.due_ms = plan.holds.first().map(|it| it.due_ms);
        Some(plan)
    }

    /// The cancels, and then the replaces.
    pub(super) fn withdrawals(&self, plan: &Plan, found: &[NameResult]) -> [Vec<NameStep>; 2] {
        [NamePlan::cancel, NamePlan::replace].map(|withdrawal_of| {
            let step = |at: usize| {
                let (below, cause) = withdrawal_of(&plan.names[at])?;
                let action = NameAction::Withdraw(self.withdrawal(at, below, cause, plan, found));
                Some(NameStep::new(self.names[at].of.clone(), action))
            };
            (0..self.names.len()).filter_map(step).collect()
        })
    }

    /// A withdrawal for the name at the position `at`.
    pub(super) fn withdrawal(
        &self,
        at: usize,
        below: Stamp,
        cause: WithdrawalCause,
        plan: &Plan,
        found: &[NameResult],
    ) -> NameWithdrawal {
        let mut withdrawal = NameWithdrawal::new(below, cause, self.actor.clone());
        withdrawal.key_hashes.clone_from(&found[at].key_hashes);
        withdrawal.latest_due_ms = plan.names[at].latest_due_ms;
        withdrawal.wants_report = self.replaceable.is_some();
        if cause == WithdrawalCause::Cancel {
            // A stalled attempt has another unique key if the message was built again.
            withdrawal.key_hashes.push(hash_of(&self.names[at].of));
            withdrawal.floor_until_ms = Some(floor_until_ms(self.arrival_ms, &found[at]));
        }
        withdrawal
    }
}

impl NamePlan {
    fn of(found: &NameResult) -> Self {
        let Some(survivor) = found.current() else { return Self::default() };
        let id = TimerId(survivor.id);
        let outcome = match survivor.is_protected {
            true => Outcome::Held(id),
            false => Outcome::Unjournaled(id),
        };
        let replaces_below = found.unfinished_replace();
        Self { current: Some(Source::Known(outcome)), replaces_below, ..Self::default() }
    }

    pub(super) fn cancel(&self) -> Option<(Stamp, WithdrawalCause)> {
        let cause = match self.replaces_below {
            Some(_) => WithdrawalCause::CancelBeforeReplace,
            None => WithdrawalCause::Cancel,
        };
        Some((self.cancels_below?, cause))
    }

    pub(super) fn replace(&self) -> Option<(Stamp, WithdrawalCause)> {
        Some((self.replaces_below?, WithdrawalCause::Replace))
    }
}
