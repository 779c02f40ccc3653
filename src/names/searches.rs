//! Searches for the messages of names, on behalf of requests that are not named sends.

use tokio::time::{Instant, timeout_at};

use super::NameService;
use super::rounds::ROUND_STEPS;
use super::send::{SUBMIT_TIMEOUT, TIMED_OUT};
use crate::api::names::{
    NameAction, NameSearch, NameStep, NameWithdrawal, Stamp, TopicAndName, WithdrawalCause,
};
use crate::clock::since_boot;

const FIND_SURVIVOR: NameAction = NameAction::Find(NameSearch {
    wants_survivor: true,
    awaits_commits: false,
    ignores_evacuated: true,
});

impl NameService {
    /// Withdraws what a replace has left because it was interrupted.
    pub(crate) async fn finish_replace(&self, of: TopicAndName) {
        let find = NameStep { of: of.clone(), action: FIND_SURVIVOR };
        for found in self.run_everywhere(&self.commit_rounds, vec![find]).await {
            if let Some(below) = found.unfinished_replace() {
                let cause = WithdrawalCause::Replace;
                let withdrawal = NameWithdrawal { below, cause, key_hashes: Vec::new() };
                let step = NameStep { of: of.clone(), action: NameAction::Withdraw(withdrawal) };
                self.open.insert(&step, None, since_boot());
            }
        }
    }

    /// Whether any proxy has a pending message with one of these names.
    pub(crate) async fn has_pending(&self, names: Vec<TopicAndName>) -> Result<bool, String> {
        let search =
            NameSearch { wants_survivor: false, awaits_commits: true, ignores_evacuated: false };
        let steps = names.into_iter().map(|of| NameStep { of, action: NameAction::Find(search) });
        let find = self.run_everywhere(&self.send_rounds, steps.collect());
        let found =
            timeout_at(Instant::now() + SUBMIT_TIMEOUT.get(), find).await.map_err(|_| TIMED_OUT)?;
        if found.iter().any(|it| it.pending > 0 || it.has_open_commit) {
            return Ok(true);
        }
        found.into_iter().find_map(|it| it.undecided).map_or(Ok(false), Err)
    }

    /// For each message of an import: whether a later one of its name is durably pending, or why
    /// that is unknown. `None` if this proxy's store cannot be searched.
    pub(crate) async fn find_replaced(
        &self,
        messages: &[(TopicAndName, Stamp)],
    ) -> Option<Vec<Result<bool, String>>> {
        let mut replaced = Vec::with_capacity(messages.len());
        for page in messages.chunks(ROUND_STEPS) {
            let steps =
                page.iter().map(|(of, _)| NameStep { of: of.clone(), action: FIND_SURVIVOR });
            let results = self.run_everywhere(&self.commit_rounds, steps.collect()).await;
            for ((_, stamp), found) in page.iter().zip(results) {
                if found.has_failed {
                    return None;
                }
                let is_replaced =
                    found.survivor.is_some_and(|it| it.is_protected && it.stamp > *stamp);
                replaced
                    .push(found.undecided.filter(|_| !is_replaced).map_or(Ok(is_replaced), Err));
            }
        }
        Some(replaced)
    }
}
