//! The membership of a proxy group. It is saved and replicated with the overrides, so a proxy that
//! starts with an empty disk learns it too.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Overrides;
use crate::clock::EpochMs;

/// Whether a proxy belongs to its group. Release 0.2.0 (format 3) does not record this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Membership {
    /// The proxy shut down with no messages, or an operator declared its disk lost.
    Removed,
    Member,
}

/// The latest change of one proxy's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct ProxyEntry {
    /// Increases with each change.
    at_ms: i64,
    membership: Membership,
}

impl Overrides {
    pub(crate) fn membership(&self, name: &str) -> Option<Membership> {
        self.proxies.get(name).map(|entry| entry.membership)
    }

    pub(crate) fn is_member(&self, name: &str) -> bool {
        self.membership(name) == Some(Membership::Member)
    }

    pub(crate) fn removed_proxies(&self) -> impl Iterator<Item = &String> {
        let removed = self.proxies.iter().filter(|(_, it)| it.membership == Membership::Removed);
        removed.map(|(name, _)| name)
    }

    pub(crate) fn set_membership(&mut self, name: &str, membership: Membership, now_ms: EpochMs) {
        let last = self.proxies.get(name);
        let at_ms = last.map_or(now_ms, |last| now_ms.max(last.at_ms.saturating_add(1)));
        self.proxies.insert(name.to_owned(), ProxyEntry { at_ms, membership });
    }

    pub(super) fn forget_unlisted_proxies(&mut self, oldest_ms: EpochMs) {
        self.proxies.retain(|name, it| it.at_ms > oldest_ms || self.roster.contains_key(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overrides::Listing;

    #[test]
    fn a_return_replaces_an_earlier_removal() {
        let mut stale = Overrides::default();
        stale.set_listing("b", "x", Listing::Owned("a"), 100);
        stale.set_membership("b", Membership::Removed, 100);
        assert_eq!(stale.clone().pruned(EpochMs::MAX).removed_proxies().count(), 1);
        let mut current = stale.clone();
        current.set_membership("b", Membership::Member, 50);
        current.merge(&stale);
        stale.merge(&current.locations());
        assert_eq!(stale, current);
        assert_eq!(stale.removed_proxies().count(), 0);
    }
}
