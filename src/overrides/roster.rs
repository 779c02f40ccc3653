//! The roster: the journal queues of a group of proxies. It is saved and replicated with the
//! overrides, so a proxy with an empty disk can discover all queues from any one of them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Overrides;
use crate::clock::EpochMs;
use crate::util::shell::ShellCommand;

/// The latest change of one journal queue in the roster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct RosterEntry {
    /// Increases with each change.
    at_ms: i64,
    /// The name of the proxy that last had its messages. Null once it has left the roster.
    owner: Option<String>,
    /// Whether an operator has dropped the queue and accepted the loss of its messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    dropped: bool,
    /// The queue's owner when it was dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dropped_owner: Option<String>,
}

/// What the roster says about a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listing<'a> {
    /// The queue may have messages. The value is the name of its last owner.
    Owned(&'a str),
    /// It was empty or retired when it left the roster.
    Ended,
    /// An operator has dropped the queue and accepted the loss of its messages.
    Dropped,
}

/// A queue that may have messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListedQueue<'a> {
    pub(crate) journal: &'a str,
    pub(crate) broker: &'a str,
    pub(crate) owner: &'a str,
}

impl Overrides {
    fn roster_entry(&self, journal: &str, broker: &str) -> Option<&RosterEntry> {
        self.roster.get(journal)?.get(broker)
    }

    pub(crate) fn listing(&self, journal: &str, broker: &str) -> Option<Listing<'_>> {
        self.roster_entry(journal, broker).map(|entry| match &entry.owner {
            Some(owner) => Listing::Owned(owner),
            None if entry.dropped => Listing::Dropped,
            None => Listing::Ended,
        })
    }

    /// Whether any queue of the journal is listed, or has been.
    pub(crate) fn has_listings(&self, journal: &str) -> bool {
        self.roster.contains_key(journal)
    }

    /// When the queue's listing last changed.
    pub(crate) fn listing_ms(&self, journal: &str, broker: &str) -> Option<EpochMs> {
        self.roster_entry(journal, broker).map(|entry| entry.at_ms)
    }

    /// `None` unless the queue is in the roster.
    pub(crate) fn listed_owner(&self, journal: &str, broker: &str) -> Option<&str> {
        self.roster_entry(journal, broker)?.owner.as_deref()
    }

    /// The last listed owner of a queue that an operator has dropped.
    pub(crate) fn dropped_owner(&self, journal: &str, broker: &str) -> Option<&str> {
        self.roster_entry(journal, broker)?.dropped_owner.as_deref()
    }

    pub(crate) fn has_left_roster(&self, journal: &str, broker: &str) -> bool {
        self.roster_entry(journal, broker).is_some_and(|entry| entry.owner.is_none())
    }

    pub(crate) fn listed_queues(&self) -> impl Iterator<Item = ListedQueue<'_>> {
        self.roster.iter().flat_map(|(journal, queues)| {
            queues.iter().filter_map(move |(broker, entry)| {
                Some(ListedQueue { journal, broker, owner: entry.owner.as_deref()? })
            })
        })
    }

    /// Sets a queue's listing. Its time is adjusted to follow the last change, even if clocks
    /// differ.
    pub(crate) fn set_listing(
        &mut self,
        journal: &str,
        broker: &str,
        listing: Listing<'_>,
        now_ms: EpochMs,
    ) {
        let last = self.roster_entry(journal, broker);
        let last_owner = last.and_then(|it| it.owner.as_ref().or(it.dropped_owner.as_ref()));
        let entry = RosterEntry {
            at_ms: last.map_or(now_ms, |last| now_ms.max(last.at_ms.saturating_add(1))),
            owner: match listing {
                Listing::Owned(owner) => Some(owner.to_owned()),
                Listing::Ended | Listing::Dropped => None,
            },
            dropped: listing == Listing::Dropped,
            dropped_owner: if listing == Listing::Dropped { last_owner.cloned() } else { None },
        };
        self.roster.entry(journal.to_owned()).or_default().insert(broker.to_owned(), entry);
    }

    pub(super) fn forget_queues_that_left_before(&mut self, oldest_ms: EpochMs) {
        self.roster.retain(|_, queues| {
            queues.retain(|_, entry| entry.owner.is_some() || entry.at_ms > oldest_ms);
            !queues.is_empty()
        });
    }
}

/// The subcommand and its arguments, ready to be pasted into a shell.
pub(crate) fn drop_command(journal: &str, broker: &str) -> String {
    ShellCommand::new("journal").flag("--drop", journal).flag("--broker", broker).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_change_wins_despite_a_slow_clock() {
        let mut first = Overrides::default();
        first.set_listing("a", "x", Listing::Owned("a"), 100);
        first.set_listing("a", "y", Listing::Owned("b"), 100);
        let mut second = first.clone();
        second.set_listing("a", "x", Listing::Dropped, 50);
        second.merge(&first);
        first.merge(&second.locations());
        assert_eq!(first, second);
        assert_eq!(first.listing("a", "x"), Some(Listing::Dropped));
        let listed = ListedQueue { journal: "a", broker: "y", owner: "b" };
        assert_eq!(first.listed_queues().collect::<Vec<_>>(), [listed]);
    }

    #[test]
    fn only_queues_that_have_left_are_forgotten() {
        let mut all = Overrides::default();
        all.set_listing("a", "x", Listing::Owned("a"), 1);
        all.set_listing("b", "x", Listing::Ended, 1);
        assert!(all.clone().pruned(2).has_left_roster("b", "x"));
        let later = all.pruned(EpochMs::MAX);
        assert_eq!(later.listing("a", "x"), Some(Listing::Owned("a")));
        assert_eq!(later.listing("b", "x"), None);
    }
}
