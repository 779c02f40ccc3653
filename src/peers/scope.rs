//! Which journals a response covers. That depends on the request while a journal is being loaded.

use crate::api::journal::JournalScope;

/// Which messages a request concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Any. A journal must be loaded whole.
    AllMessages,
    /// Like [`Self::Names`], and its result depends on cancel records.
    Cancels,
    /// Those with given ids or keys, which its lookups load first.
    Names,
    /// A page of them, which is loaded first, their counts, or only the overrides.
    Overview,
}

/// Reports which journals this proxy covers at the moment.
pub(crate) type ScopeSource = Box<dyn Fn(Extent) -> Option<ScopeSnapshot> + Send + Sync>;

/// Says whether a request may have missed a message since the snapshot was taken.
pub(crate) type MissCheck = Box<dyn Fn() -> bool + Send + Sync>;

/// The scope before a request, which may miss a message that is loaded meanwhile.
pub(crate) struct ScopeSnapshot {
    pub(crate) scope: JournalScope,
    /// For the journals that are being loaded or may be handed back, and count as owned.
    pub(crate) checks: Vec<(String, MissCheck)>,
}

impl ScopeSnapshot {
    /// Call it after the request.
    pub(crate) fn finish(self) -> JournalScope {
        let Self { mut scope, checks } = self;
        for (journal, _) in checks.into_iter().filter(|(_, has_missed)| has_missed()) {
            scope.owned.remove(&journal);
            scope.shared.remove(&journal);
            scope.changing.insert(journal);
        }
        scope
    }
}
