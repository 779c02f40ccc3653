//! [`FormerNames`]: the progress and the results of the search in `name_search`.

use std::collections::BTreeMap;

/// Entries of further names count as unnamed.
const MAX_NAMES: usize = 256;

/// What is known about the entries of other broker names in one queue's topic.
#[derive(Debug, Clone, Default)]
pub(super) struct FormerNames {
    /// The offset of the latest known entry of each name.
    pub(super) names: BTreeMap<String, u64>,
    pub(super) search: Search,
    /// Why the search has failed.
    pub(super) problem: Option<String>,
    /// The topic was unused under this name when a redirect was suggested, so an operator who sets
    /// one confirms a rename. Otherwise the topic may be a clone's.
    pub(super) trusts_redirects: bool,
    /// An operator has accepted that lookups and cancels miss these messages.
    pub(super) is_accepted: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Search {
    #[default]
    NotNeeded,
    /// The entries from this offset on have not been read.
    At(u64),
    /// The entry at this offset is valid under no known name.
    Unnamed(u64),
    Complete,
}

impl FormerNames {
    pub(super) fn search_once(&mut self) {
        if self.search == Search::NotNeeded {
            self.search_again();
        }
    }

    pub(super) fn search_again(&mut self) {
        self.search = Search::At(0);
    }

    pub(super) fn is_searching(&self) -> bool {
        matches!(self.search, Search::At(_))
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    /// Returns false if there are too many names.
    pub(super) fn add(&mut self, name: String, offset: u64) -> bool {
        let has_room = self.names.len() < MAX_NAMES || self.contains(&name);
        if has_room {
            let latest = self.names.entry(name).or_default();
            *latest = offset.max(*latest);
        }
        has_room
    }

    pub(super) fn next_offset(&self) -> Option<u64> {
        match self.search {
            Search::At(offset) | Search::Unnamed(offset) => Some(offset),
            Search::NotNeeded | Search::Complete => None,
        }
    }
}
