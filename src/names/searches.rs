//! Searches for the messages of names, on behalf of requests that are not named sends.

use tokio::time::{Instant, timeout_at};

use super::NameService;
use super::rounds::ROUND_STEPS;
use super::send::{SUBMIT_TIMEOUT, TIMED_OUT};
use crate::api::names::{NameAction, NameSearch, NameStep, Stamp, TopicAndName};

impl NameService {
    /// Whether any proxy has a pending message with one of these names.
    pub(crate) async fn has_pending(&self, names: Vec<TopicAndName>) -> Result<bool, String> {
        let search = NameSearch { awaits_commits: true, ..NameSearch::default() };
        let steps = names.into_iter().map(|of| NameStep { of, action: NameAction::Find(search) });
        let find = self.run_everywhere(&self.send_rounds, steps.collect());
        let found =
            timeout_at(Instant::now() + SUBMIT_TIMEOUT.get(), find).await.map_err(|_| TIMED_OUT)?;
        if found.iter().any(|it| it.pending > 0 || it.has_open_commit) {
            return Ok(true);
        }
        found.into_iter().find_map(|it| it.undecided).map_or(Ok(false), Err)
    }

    /// For each message of an import: whether a later request has replaced it, or why that is
    /// unknown. `None` if this proxy's store cannot be searched.
    ///
    /// A file may be of any age, so the floors apply to it. The message of an evacuation is
    /// pending, and a `keep` may have returned it. Only a later message that is durably pending
    /// replaces it.
    pub(crate) async fn find_replaced(
        &self,
        messages: &[(TopicAndName, Stamp)],
        is_file: bool,
    ) -> Option<Vec<Result<bool, String>>> {
        let action = NameAction::Find(NameSearch {
            wants_survivor: !is_file,
            awaits_commits: false,
            ignores_evacuated: true,
            wants_floor: is_file,
        });
        let mut replaced = Vec::with_capacity(messages.len());
        for page in messages.chunks(ROUND_STEPS) {
            // The search can miss both messages of a concurrent replace. The table entry records
            // it.
            let names: Vec<_> = page.iter().map(|(of, _)| self.table.enter(of.clone())).collect();
            let steps =
                names.iter().map(|it| NameStep { of: it.of.clone(), action: action.clone() });
            let results = self.run_everywhere(&self.commit_rounds, steps.collect()).await;
            for (((_, stamp), name), found) in page.iter().zip(&names).zip(results) {
                if found.has_failed {
                    return None;
                }
                let is_replaced = match is_file {
                    true => found.highest.max(name.floor()) > *stamp,
                    false => found.survivor.is_some_and(|it| it.is_protected && it.stamp > *stamp),
                };
                replaced
                    .push(found.undecided.filter(|_| !is_replaced).map_or(Ok(is_replaced), Err));
            }
        }
        Some(replaced)
    }
}
