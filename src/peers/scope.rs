//! Which journals a response covers. That depends on the request while a journal is being loaded.

use crate::api::journal::JournalScope;

/// Which messages a request concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Any message. A journal must be fully loaded.
    AllMessages,
    /// Like [`Self::Names`], but the result also depends on cancel records.
    Cancels,
    /// The messages with given ids or keys. Lookups load them on demand.
    Names,
    /// One page of messages (loaded on demand), message counts, or only the overrides.
    Overview,
}

/// Reports which journals this proxy covers at the moment.
pub(crate) type ScopeSource = Box<dyn Fn(Extent) -> Option<ScopeSnapshot> + Send + Sync>;

/// Says whether a request may have missed a message since the snapshot was taken.
pub(crate) type MissCheck = Box<dyn Fn() -> bool + Send + Sync>;

/// The scope at the start of a request. The request may miss a message that is loaded meanwhile.
pub(crate) struct ScopeSnapshot {
    pub(crate) scope: JournalScope,
    /// Checks for the journals that count as owned, but are being loaded or may be handed back.
    pub(crate) checks: Vec<(String, MissCheck)>,
}

impl ScopeSnapshot {
    /// Call it after the request.
    pub(crate) fn finish(&self) -> JournalScope {
        let mut scope = self.scope.clone();
        for (journal, _) in self.checks.iter().filter(|(_, has_missed)| has_missed()) {
            scope.owned.remove(journal);
            scope.shared.remove(journal);
            scope.changing.insert(journal.clone());
        }
        scope
    }

    pub(crate) fn has_missed(&self) -> bool {
        self.checks.iter().any(|(_, has_missed)| has_missed())
    }
}
