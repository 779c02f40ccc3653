//! Finishes the replaces whose message was held, but whose withdrawal may not have run.

use super::NameService;
use super::rounds::RoundQueue;
use crate::api::names::{
    NameAction, NameResult, NameSearch, NameStep, NameWithdrawal, TopicAndName, WithdrawalCause,
};
use crate::domain::actor::{Actor, Means};

/// What was found and done for one name.
pub(super) struct ReplaceCheck {
    /// The last search.
    pub(super) found: NameResult,
    /// Whether the first search has found several messages.
    pub(super) is_contested: bool,
    pub(super) withdrawn: Option<NameResult>,
}

impl NameService {
    /// Withdraws all but the newest message of each name, if that one is protected. Ignores the
    /// floors, because a `keep` or a skewed clock can leave a live message below one.
    pub(super) async fn finish_replaces(
        &self,
        queue: &RoundQueue,
        names: &[TopicAndName],
        search: NameSearch,
        means: Means,
    ) -> Vec<ReplaceCheck> {
        let find = |at: usize, wants_survivor| {
            NameStep::find(names[at].clone(), NameSearch { wants_survivor, ..search })
        };
        // Finding a survivor costs more, and nearly every name has one message.
        let steps = Vec::from_iter((0..names.len()).map(|at| find(at, false)));
        let mut checks = Vec::with_capacity(names.len());
        for found in self.run_in_turn(queue, &steps).await {
            checks.push(ReplaceCheck { is_contested: found.pending > 1, found, withdrawn: None });
        }
        let contested = Vec::from_iter((0..names.len()).filter(|at| checks[*at].is_contested));
        let steps = Vec::from_iter(contested.iter().map(|at| find(*at, true)));
        let (mut positions, mut withdrawals) = (Vec::new(), Vec::new());
        for (at, found) in contested.into_iter().zip(self.run_in_turn(queue, &steps).await) {
            if let Some(below) = found.unfinished_replace() {
                // The request that has left the replace unfinished is no longer known.
                let actor = Actor::only_means(means);
                let withdrawal = NameWithdrawal::new(below, WithdrawalCause::Replace, actor);
                positions.push(at);
                withdrawals
                    .push(NameStep::new(names[at].clone(), NameAction::Withdraw(withdrawal)));
            }
            checks[at].found = found;
        }
        for (at, result) in positions.into_iter().zip(self.run_in_turn(queue, &withdrawals).await) {
            checks[at].withdrawn = Some(result);
        }
        checks
    }
}
