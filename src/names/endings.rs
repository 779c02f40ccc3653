//! Finds out how the last message of a name has completed, for a cancel that finds none pending.

use super::NameService;
use crate::api::names::{NameResult, NameSearch, NameStep, TopicAndName};
use crate::domain::ending::{Fate, NameEnding};
use crate::store::{HistoryQuery, LookupError, Mark};
use crate::timers::{Timer, TimerState};
use crate::util::deadline::Deadline;

/// `None` unless a withdrawal has found out whether the message arrives.
pub(super) fn ending_of(timer: &Timer) -> Option<NameEnding> {
    let fate = match timer.state {
        TimerState::Cancelled => Fate::Cancelled,
        TimerState::Delivered => Fate::Delivered,
        _ => return None,
    };
    Some(NameEnding { stamp_time: timer.record.as_ref()?.held.hold.stamp().time, fate })
}

impl NameService {
    /// Asks all proxies, and returns one result for each name.
    pub(super) async fn find_endings_everywhere(
        &self,
        names: Vec<TopicAndName>,
        deadline: Deadline,
    ) -> Vec<NameResult> {
        let search = NameSearch { wants_ending: true, ..NameSearch::default() };
        let steps = names.into_iter().map(|of| NameStep::find(of, search));
        self.run_everywhere(&self.commit_rounds, steps.collect(), deadline).await
    }

    /// Adds this proxy's ending to the result of each step that wants one.
    pub(super) async fn find_endings(&self, steps: &[NameStep], results: &mut [NameResult]) {
        let wanted = steps.iter().zip(results).filter(|(step, _)| step.wants_ending());
        let (names, results): (Vec<_>, Vec<_>) =
            wanted.map(|(NameStep { of, .. }, result)| ((&*of.topic, &*of.name), result)).unzip();
        if names.is_empty() {
            return;
        }
        match Box::pin(self.read_endings(&names)).await {
            Ok((endings, may_miss_ending)) => {
                for (result, ending) in results.into_iter().zip(endings) {
                    result.include(NameResult { ending, may_miss_ending, ..<_>::default() });
                }
            }
            Err(cause) => {
                for result in results {
                    result.include(NameResult::failure(&cause));
                }
            }
        }
    }

    /// Also returns whether a later ending may be missing.
    async fn read_endings(
        &self,
        names: &[(&str, &str)],
    ) -> Result<(Vec<Option<NameEnding>>, bool), LookupError> {
        let is_loading = self.journal.as_ref().is_some_and(|it| it.is_loading_cancels());
        let (mut endings, may_miss) = self.timers.store.find_endings(names).await?;
        if is_loading {
            // The floors of a takeover can take long to load, but its history can be searched.
            for (ending, (topic, name)) in endings.iter_mut().zip(names) {
                *ending = (*ending).max(self.find_doubt_in_history(topic, name).await?);
            }
        }
        Ok((endings, may_miss || is_loading))
    }

    /// `None` unless the name's last history entry is of a message that may arrive.
    async fn find_doubt_in_history(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<Option<NameEnding>, LookupError> {
        let mark = Mark::Name(name).to_string();
        let mut query = HistoryQuery::default().or_key(Some(topic.as_bytes()), mark.as_bytes());
        query.skips_replaced = true;
        let last = self.timers.store.current().query_history(query, 1).await?.pop();
        let Some(last) = last.filter(|it| it.fate() == Fate::MayArrive) else { return Ok(None) };
        // The history has no stamps, but a later message of the name is accepted later.
        let accepted_ms = last.details.map_or(0, |it| it.accepted_ms);
        let stamp_time = u64::try_from(accepted_ms).unwrap_or(0).saturating_mul(1_000);
        Ok(Some(NameEnding { stamp_time, fate: Fate::MayArrive }))
    }
}
