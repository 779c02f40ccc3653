//! Which proxies have saved files. It is saved and replicated with the overrides, so a proxy with an
//! empty disk knows it even while they are silent.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Membership, Overrides};
use crate::clock::EpochMs;

/// Whether one proxy has saved files, as of its latest change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct SavedFilesEntry {
    /// Increases with each change.
    at_ms: i64,
    has_files: bool,
}

impl Overrides {
    pub(crate) fn has_saved_files(&self, name: &str) -> bool {
        self.saved_files.get(name).is_some_and(|entry| entry.has_files)
    }

    /// Whether the proxy has saved files, or has had some.
    pub(crate) fn has_had_saved_files(&self, name: &str) -> bool {
        self.saved_files.contains_key(name)
    }

    /// Leaves out the proxies that have been removed.
    pub(crate) fn proxies_with_saved_files(&self) -> impl Iterator<Item = &String> {
        self.saved_files.keys().filter(|name| {
            self.has_saved_files(name) && self.membership(name) != Some(Membership::Removed)
        })
    }

    pub(crate) fn set_saved_files(&mut self, name: &str, has_files: bool, now_ms: EpochMs) {
        let last = self.saved_files.get(name);
        let at_ms = last.map_or(now_ms, |last| now_ms.max(last.at_ms.saturating_add(1)));
        self.saved_files.insert(name.to_owned(), SavedFilesEntry { at_ms, has_files });
    }

    pub(super) fn merge_saved_files(&mut self, other: &Self) {
        for (name, entry) in &other.saved_files {
            let own = self.saved_files.entry(name.clone()).or_insert(*entry);
            *own = SavedFilesEntry::max(*own, *entry);
        }
    }

    /// Call it after the proxies are pruned.
    pub(super) fn forget_saved_files_of_unlisted_proxies(&mut self, oldest_ms: EpochMs) {
        self.saved_files.retain(|name, it| it.at_ms > oldest_ms || self.proxies.contains_key(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_change_wins_and_a_removed_proxy_does_not_count() {
        let mut stale = Overrides::default();
        for name in ["a", "b", "c"] {
            stale.set_saved_files(name, true, 100);
        }
        let mut current = stale.clone();
        current.set_saved_files("a", false, 50);
        current.set_membership("b", Membership::Removed, 50);
        current.merge(&stale);
        stale.merge(&current.locations());
        assert_eq!(stale, current);
        assert_eq!(Vec::from_iter(stale.proxies_with_saved_files()), ["c"]);
    }
}
