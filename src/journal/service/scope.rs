//! Tells requests and peers which journals this proxy's responses cover.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Journal;
use crate::api::journal::{JournalScope, LoadState, Role, SharedJournal};
use crate::journal::queue::Queue;
use crate::journal::queue::outbox::Mode;
use crate::peers::{Extent, MissCheck, ScopeSnapshot};

/// The state of one queue, which decides whether a response covers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueueScope {
    Owned,
    /// A lookup finds its messages, but its broker cannot be written.
    Stored,
    /// Like `Stored`, but the queue has not been read since the start.
    Unread,
    /// Another proxy has its messages.
    Followed,
    /// Its messages may be in no store at the moment.
    Changing,
    Unused,
}

/// Adds a queue to those of its journal.
fn add_queue(queues: &mut SharedJournal, queue: &Queue, state: QueueScope) {
    let id = queue.hash();
    match state {
        QueueScope::Owned => queues.owned.insert(id),
        QueueScope::Unused if !queue.is_own() => false,
        QueueScope::Stored | QueueScope::Unread if !queue.is_own() => queues.stored.insert(id),
        _ => queues.others.insert(id),
    };
}

/// With a lease on any queue, the stored ones count as owned too: the lease shows that the journal's
/// proxy has not returned.
fn add_journal(scope: &mut JournalScope, journal: String, mut queues: SharedJournal) {
    if !queues.owned.is_empty() {
        queues.owned.append(&mut queues.stored);
    } else if queues.stored.is_empty() {
        return;
    }
    queues.others.extend(&queues.stored);
    if queues.others.is_empty() {
        scope.owned.insert(journal);
    } else {
        scope.shared.insert(journal, queues);
    }
}

/// Increases whenever the store may stop showing the queue's messages.
fn changes_of(queue: &Queue) -> u64 {
    queue.outbox.lock().mode_changes + queue.superseded.changes()
}

/// Builds a check for whether the queue has left `state` during a request.
fn miss_check_for(
    queue: &Arc<Queue>,
    state: QueueScope,
    (lease_period, changes): (Option<u64>, u64),
) -> Option<MissCheck> {
    let queue = Arc::clone(queue);
    match state {
        // A change is recorded only during the lease.
        QueueScope::Owned if !queue.is_own() => Some(Box::new(move || {
            lease_period.is_none() || queue.outbox.lock().lease_period() != lease_period
        })),
        // The worker may find another owner, and remove the messages.
        QueueScope::Owned | QueueScope::Stored => {
            Some(Box::new(move || changes_of(&queue) != changes))
        }
        _ => None,
    }
}

impl Journal {
    /// Whether the directory is known to be current on some broker, and outdated on none.
    pub(in crate::journal) fn is_directory_current(queues: &[Arc<Queue>]) -> bool {
        let own = || queues.iter().filter(|queue| queue.is_own());
        own().any(|queue| queue.state.read().history.has_been_owned)
            && !own().any(|queue| queue.state.read().history.was_ahead_of_directory)
    }

    /// Which journals a response of this proxy covers.
    pub(in crate::journal) fn scope(&self, extent: Extent) -> ScopeSnapshot {
        let name = self.context.settings.name.clone();
        let mut scope = JournalScope { name, checks_requests: true, ..JournalScope::default() };
        let mut journals = BTreeMap::<String, SharedJournal>::new();
        // Read the loads before the queues, because a load may add queues.
        let mut searchable = self.queues.loads.searchable(extent);
        let mut checks: Vec<(String, MissCheck)> = Vec::new();
        let queues = self.relevant_queues();
        let is_directory_current = Self::is_directory_current(&queues);
        if !queues.iter().any(|queue| queue.is_own()) {
            scope.unread.insert(scope.name.clone());
        }
        self.add_holders(&queues, &mut scope);
        let mut unreachable =
            if extent == Extent::Names { self.queues.unreachable() } else { Vec::new() };
        for queue in queues {
            let journal = queue.journal.clone();
            let changes = changes_of(&queue);
            let (lease_period, has_lapsed) = {
                let outbox = queue.outbox.lock();
                (outbox.lease_period(), outbox.has_lapsed())
            };
            let load = searchable.extract_if(.., |it| it.lane_broker() == queue.lane_broker).next();
            // The dispatcher cannot tell that an unloaded message is late.
            let is_paused = queue.load_problem.lock().is_some();
            let load = load.filter(|_| !(is_paused && extent == Extent::Overview));
            let mut state = self.state_of(&queue, load.is_some(), is_directory_current);
            if let Some(it) = unreachable.extract_if(.., |it| Arc::ptr_eq(&it.queue, &queue)).next()
            {
                checks.push((journal.clone(), Box::new(move || it.has_changed())));
                state = QueueScope::Stored;
            } else if state == QueueScope::Unread && extent == Extent::Names {
                state = self.state_of_unread(&queue);
            } else if state == QueueScope::Owned && !queue.is_own() && has_lapsed {
                // If the broker is frozen, the worker notices only when its request times out.
                state = QueueScope::Stored;
            }
            scope.load = scope.load.max(self.load_state(&queue));
            if let Some(load) =
                load.filter(|_| matches!(state, QueueScope::Owned | QueueScope::Stored))
            {
                checks.push((journal.clone(), Box::new(move || load.has_missed())));
            }
            if let Some(check) = miss_check_for(&queue, state, (lease_period, changes)) {
                checks.push((journal.clone(), check));
            }
            add_queue(journals.entry(journal.clone()).or_default(), &queue, state);
            match state {
                QueueScope::Unread => scope.unread.insert(journal),
                QueueScope::Changing => scope.changing.insert(journal),
                QueueScope::Followed => scope.followed.insert(journal),
                QueueScope::Owned | QueueScope::Stored | QueueScope::Unused => false,
            };
        }
        journals.into_iter().for_each(|(journal, queues)| add_journal(&mut scope, journal, queues));
        ScopeSnapshot { scope, checks }
    }

    /// `is_searchable`: a lookup finds the messages that are not loaded yet.
    fn state_of(&self, queue: &Queue, is_searchable: bool, is_current: bool) -> QueueScope {
        let mode = queue.mode();
        if self.has_partial_takeover(queue) {
            return QueueScope::Followed;
        } else if queue.superseded.is_set() {
            return QueueScope::Changing;
        }
        let is_unused = self.context.is_unused(queue);
        let has_copies = queue.copies.load().is_some();
        let state = queue.state.read();
        let has_all = !has_copies && !state.tenure().is_some_and(|it| it.is_load_interrupted);
        // One broker that is down must not make every request incomplete.
        let is_down =
            (state.problem.is_some() || state.broker.facts.is_none()) && !state.has_obstacle();
        match (state.role, mode) {
            (Role::Owner, _) => QueueScope::Owned,
            (Role::Loading, _) if is_searchable => QueueScope::Owned,
            (Role::Waiting, Mode::Journaled) if is_searchable && state.problem.is_some() => {
                QueueScope::Stored
            }
            (_, Mode::Forced) if has_all => QueueScope::Stored,
            (_, Mode::Journaled) if has_all && state.history.has_been_owned => {
                let is_released = !queue.is_own() && state.problem.is_none();
                if is_released { QueueScope::Changing } else { QueueScope::Stored }
            }
            (_, Mode::Journaled)
                if has_all && is_current && is_down && !state.has_name_conflict =>
            {
                QueueScope::Unread
            }
            (role, _) if is_unused || role == Role::Retired => QueueScope::Unused,
            (_, Mode::Local) if !queue.is_own() => QueueScope::Followed,
            _ => QueueScope::Changing,
        }
    }

    /// Only the proxy that a queue is named for adds messages to it. So the store has all of them if
    /// this is that proxy, or if the roster lists this proxy as the last owner.
    fn state_of_unread(&self, queue: &Queue) -> QueueScope {
        let overrides = self.context.parts.overrides.snapshot();
        let owner = overrides.listed_owner(&queue.journal, &queue.broker);
        match queue.is_own() || owner == Some(&self.context.settings.name) {
            true => QueueScope::Stored,
            false => QueueScope::Followed,
        }
    }

    /// Whether this proxy took the queue over before its owner had journaled all acknowledged
    /// messages.
    fn has_partial_takeover(&self, queue: &Queue) -> bool {
        queue.mode() == Mode::Journaled && self.context.lacks_acknowledged(queue)
    }

    fn load_state(&self, queue: &Queue) -> Option<LoadState> {
        if queue.role() != Role::Loading {
            None
        } else if queue.load_problem.lock().is_some() {
            Some(LoadState::Paused)
        } else if self.queues.loads.is_deferred(&queue.lane_broker) {
            Some(LoadState::Deferred)
        } else {
            Some(LoadState::Running)
        }
    }

    /// Adds the proxies that hold the other journals' messages, and the removed proxies.
    fn add_holders(&self, queues: &[Arc<Queue>], scope: &mut JournalScope) {
        let overrides = self.context.parts.overrides.snapshot();
        scope.removed = overrides.removed_proxies().cloned().collect();
        let is_elsewhere = |it: &&Arc<Queue>| {
            !it.is_own() && it.mode() == Mode::Local && !self.context.is_unused(it)
        };
        for queue in queues.iter().filter(is_elsewhere) {
            let listed = overrides.listed_owner(&queue.journal, &queue.broker);
            let writer = queue.state.read().last_entry.owner.clone();
            let holder = writer.as_deref().or(listed).unwrap_or(&queue.journal);
            if holder == scope.name {
                // This proxy owned the queue on an earlier disk, or has just released it.
                scope.changing.insert(queue.journal.clone());
            } else {
                scope.holders.insert(holder.to_owned());
            }
        }
        let incomplete = queues.iter().filter(|queue| self.has_partial_takeover(queue));
        scope.holders.extend(incomplete.map(|queue| queue.journal.clone()));
        for listed in self.roster.unfollowed_queues(&overrides) {
            scope.followed.insert(listed.journal.to_owned());
            scope.holders.insert(listed.owner.to_owned());
        }
    }
}
