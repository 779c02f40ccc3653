//! Tells requests and peers which journals this proxy's responses cover.

use std::collections::BTreeMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::outbox::Mode;
use super::queue::Queue;
use super::service::Journal;
use crate::api::journal::{JournalScope, LoadState, Role, SharedJournal};
use crate::peers::{Extent, MissCheck, ScopeSnapshot};

impl Journal {
    /// Whether a lookup may miss messages that a redirect would recover.
    pub(super) fn misses_former_names(&self, queue: &Queue) -> bool {
        let is_accepted = queue.report.lock().former_names.is_accepted;
        !is_accepted && !self.context.former_name_warnings(&self.queues, queue).is_empty()
    }

    /// Whether the directory is known to be current on some broker, and outdated on none.
    pub(super) fn is_directory_current(queues: &[Arc<Queue>]) -> bool {
        let own = || queues.iter().filter(|queue| queue.is_own());
        own().any(|queue| queue.report.lock().has_been_owned)
            && !own().any(|queue| queue.report.lock().was_ahead_of_directory)
    }

    /// Which journals a response of this proxy covers.
    pub(super) fn scope(&self, extent: Extent) -> ScopeSnapshot {
        let name = self.context.settings.name.clone();
        let mut scope = JournalScope { name, checks_requests: true, ..JournalScope::default() };
        let mut journals = BTreeMap::<String, SharedJournal>::new();
        // Before the queues, because a load may tell of further ones.
        let mut searchable = self.queues.loads.searchable(extent);
        let mut loads: Vec<(String, MissCheck)> = Vec::new();
        let queues = self.relevant_queues();
        let is_directory_current = Self::is_directory_current(&queues);
        if !queues.iter().any(|queue| queue.is_own()) {
            scope.unread.insert(scope.name.clone());
        }
        self.add_holders(&queues, &mut scope);
        for queue in queues {
            let is_unused = self.is_unused(&queue);
            let (role, has_been_owned, is_assumed) = {
                let report = queue.report.lock();
                // One broker that is down must not make every request incomplete.
                let is_down = report.problem.is_some() && !report.has_obstacle;
                let is_assumed = is_directory_current && is_down && !report.has_name_conflict;
                (report.role, report.has_been_owned, is_assumed)
            };
            let is_load_paused = queue.report.lock().load_problem.is_some();
            // The dispatcher cannot tell that an unloaded message is late.
            let may_hide_lateness = extent == Extent::Overview && is_load_paused;
            let lacks_messages =
                queue.copies.load().is_some() || queue.report.lock().is_load_interrupted;
            let is_in_store = match queue.mode() {
                Mode::Journaled => (has_been_owned || is_assumed) && !lacks_messages,
                Mode::Forced => !lacks_messages,
                Mode::Local | Mode::Removing(_) | Mode::Retired => false,
            };
            let journal = queue.journal.clone();
            let SharedJournal { owned, others } = journals.entry(journal.clone()).or_default();
            let queue_id = xxh3_64(queue.broker.as_bytes());
            scope.load = scope.load.max(self.load_state(&queue));
            if queue.mode() == Mode::Journaled && self.misses_former_names(&queue) {
                others.insert(queue_id);
                scope.changing.insert(journal);
                continue;
            } else if role == Role::Owner {
                owned.insert(queue_id);
                continue;
            } else if role == Role::Loading
                && !may_hide_lateness
                && let Some(load) =
                    searchable.extract_if(.., |it| it.lane_broker() == queue.lane_broker).next()
            {
                loads.push((journal, Box::new(move || load.has_missed())));
                owned.insert(queue_id);
                continue;
            }
            others.insert(queue_id);
            if is_in_store && !has_been_owned && queue.mode() == Mode::Journaled {
                scope.unread.insert(journal);
            } else if is_unused || is_in_store || role == Role::Retired {
                continue;
            } else if queue.is_own() || queue.mode() != Mode::Local {
                scope.changing.insert(journal);
            } else {
                scope.followed.insert(journal);
            }
        }
        for (journal, queues) in journals {
            if queues.others.is_empty() {
                scope.owned.insert(journal);
            } else if !queues.owned.is_empty() {
                scope.shared.insert(journal, queues);
            }
        }
        ScopeSnapshot { scope, loads }
    }

    fn load_state(&self, queue: &Queue) -> Option<LoadState> {
        let report = queue.report.lock();
        if report.role != Role::Loading {
            None
        } else if report.load_problem.is_some() {
            Some(LoadState::Paused)
        } else if self.queues.loads.is_deferred(&queue.lane_broker) {
            Some(LoadState::Deferred)
        } else {
            Some(LoadState::Running)
        }
    }

    /// Names the proxies that have the messages of the other journals, and those that have none.
    fn add_holders(&self, queues: &[Arc<Queue>], scope: &mut JournalScope) {
        let overrides = self.context.parts.overrides.snapshot();
        scope.removed = overrides.removed_proxies().cloned().collect();
        let is_elsewhere =
            |it: &&Arc<Queue>| !it.is_own() && it.mode() == Mode::Local && !self.is_unused(it);
        for queue in queues.iter().filter(is_elsewhere) {
            let listed = overrides.listed_owner(&queue.journal, &queue.broker);
            let writer = queue.report.lock().owner.clone();
            let holder = writer.as_deref().or(listed).unwrap_or(&queue.journal);
            if holder == scope.name {
                // This proxy had them on an earlier disk, or has just released them.
                scope.changing.insert(queue.journal.clone());
            } else {
                scope.holders.insert(holder.to_owned());
            }
        }
        for listed in self.unfollowed_queues(&overrides) {
            scope.followed.insert(listed.journal.to_owned());
            scope.holders.insert(listed.owner.to_owned());
        }
    }
}
