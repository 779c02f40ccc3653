//! Finds the messages that a stock broker has yet to deliver, which the history may have forgotten.

use super::target::Target;
use super::timer::{Timer, TimerState};
use super::{MAX_MESSAGES, TimerService};
use crate::store::{KeyRequest, LookupError};

impl TimerService {
    /// Sets [`Target::migrated`], or else the cause.
    pub(super) async fn find_migrated(&self, targets: &mut [Target]) {
        let selectors = Vec::from_iter(targets.iter().map(selector_hashes));
        let wanted = selectors.concat();
        if wanted.is_empty() {
            return;
        }
        let found = match self.store.current().find_migrated(wanted).await {
            Ok(found) => found,
            Err(err) => {
                for target in targets {
                    target.cause.get_or_insert_with(|| err.clone().into());
                }
                return;
            }
        };
        for (target, hashes) in targets.iter_mut().zip(selectors) {
            let matches = hashes.iter().filter_map(|hash| found.get(hash));
            target.migrated = matches.flatten().copied().collect();
            // Each load of a journal adds its markers again.
            target.migrated.sort_unstable();
            target.migrated.dedup_by_key(|it| it.id);
            target.migrated.truncate(MAX_MESSAGES);
        }
    }

    /// Sets the state of the transferred timers without a history whose owner is a stock cluster.
    pub(super) async fn resolve_migrated(
        &self,
        timers: Vec<&mut Timer>,
    ) -> Result<(), LookupError> {
        if timers.is_empty() || !self.store.may_have_migrated() {
            return Ok(());
        }
        let hash_of = |timer: &Timer| KeyRequest::of_id(None, timer.id).selector_hash;
        let wanted = timers.iter().map(|it| hash_of(it)).collect();
        let found = Box::pin(self.store.current().find_migrated(wanted)).await?;
        for timer in timers {
            if found.contains_key(&hash_of(timer)) {
                timer.state = TimerState::migrated();
            }
        }
        Ok(())
    }
}

/// Empty for a request that selects no message by a key.
fn selector_hashes(target: &Target) -> Vec<u64> {
    let is_in_scope = target.topic.as_ref().is_none_or(|topic| target.scope.contains(topic));
    let Some(request) = target.request.filter(|_| is_in_scope) else { return Vec::new() };
    let requests = target.id.map(|id| KeyRequest::of_id(None, id)).into_iter().chain([request]);
    // A marker has no topic to match a wildcard with. It reveals only the id of its message.
    if !target.scope.has_only_names() {
        return requests.map(|it| it.selector_hash).collect();
    }
    requests.flat_map(|it| it.within(target.scope.names())).map(|it| it.selector_hash).collect()
}
