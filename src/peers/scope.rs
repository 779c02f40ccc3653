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

/// Whether one of these proxies owns the queue. `None` if that is unknown: a response that overlaps
/// the handback of one queue lists none of the journal's queues.
pub(super) fn has_owner(scopes: &[JournalScope], journal: &str, queue: u64) -> Option<bool> {
    let omits_queues =
        |it: &JournalScope| it.changing.contains(journal) && !it.shared.contains_key(journal);
    if scopes.iter().any(|scope| scope.owns(journal, queue)) {
        Some(true)
    } else if scopes.iter().any(omits_queues) {
        None
    } else {
        Some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_that_overlaps_a_handback_does_not_deny_the_other_queues() {
        let owner_after = |has_missed: bool| {
            let scope = JournalScope { owned: ["a".to_owned()].into(), ..JournalScope::default() };
            let check: MissCheck = Box::new(move || has_missed);
            let scopes = [ScopeSnapshot { scope, checks: vec![("a".to_owned(), check)] }.finish()];
            ["a", "c"].map(|journal| has_owner(&scopes, journal, 1))
        };
        assert_eq!(owner_after(false), [Some(true), Some(false)]);
        assert_eq!(owner_after(true), [None, Some(false)]);
    }
}
