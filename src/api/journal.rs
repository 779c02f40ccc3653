//! The state of the journal queues, and the operator's commands for them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Merge, is_default};

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct JournalQuery {
    /// The `--name` that the journal belongs to.
    #[param(max_length = 64, pattern = "^[A-Za-z0-9_-]+$")]
    pub(crate) name: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct QueueQuery {
    /// The `--name` that the journal belongs to.
    #[param(max_length = 64, pattern = "^[A-Za-z0-9_-]+$")]
    pub(crate) name: String,
    /// The name of the queue's broker.
    pub(crate) broker: String,
}

/// What a proxy does with a journal queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// It writes to the queue and delivers its messages.
    Owner,
    /// It has taken the queue over, and delivers while it loads the messages.
    Loading,
    /// It keeps copies.
    Standby,
    /// It removes the messages that another proxy has taken over.
    Removing,
    /// It delivers without a lease, after `redirect --force`.
    Forced,
    Retired,
    /// It waits for the broker or for a lease.
    #[default]
    #[serde(other)]
    Waiting,
}

impl Role {
    pub(crate) fn is_owner(self) -> bool {
        matches!(self, Self::Owner | Self::Loading)
    }
}

/// Whether a broker replicates a message before it acknowledges it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Replication {
    Sync,
    Dledger,
    #[serde(other)]
    None,
}

impl Replication {
    pub(crate) const NONE_WARNING: &str = "the broker does not replicate synchronously: messages \
        survive the loss of a proxy or of the broker, but not of both. It needs DLedger with \
        several members, or a SYNC_MASTER with a slave and, on 5.x, inSyncReplicas=2. To accept \
        it as it is, remove --accept-async-replication=false";
}

/// One proxy's view of one journal on one broker.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JournalQueue {
    /// The name of the proxy that accepts the journal's messages.
    pub(crate) journal: String,
    pub(crate) broker: String,
    /// The name of the reporting proxy.
    pub(crate) name: String,
    pub(crate) role: Role,
    /// The name of the proxy that wrote the last entry.
    pub(crate) owner: Option<String>,
    /// Null until the broker has responded.
    pub(crate) replication: Option<Replication>,
    /// For an owner, the age of the oldest change that is not journaled. For a standby, how long
    /// ago the queue ended at the position that it has reached; null until it has first caught up.
    pub(crate) lag_ms: Option<u64>,
    /// The offset of the last entry that this proxy has written, or has applied to its copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) applied_offset: Option<u64>,
    /// Pending messages in this proxy's store. They are counted every 1 to 60 s.
    pub(crate) messages: u64,
    /// Those that the journal lacks, or that the broker has not confirmed with code 0.
    pub(crate) unprotected: u64,
    pub(crate) copies: u64,
    /// What a proxy with an empty disk would read.
    pub(crate) replay_bytes: u64,
    /// What compaction writes to each replica at least, in addition to new messages.
    pub(crate) compaction_bytes_per_day: u64,
    /// When the last complete compaction pass started.
    pub(crate) compacted: Option<String>,
    pub(crate) compacting: bool,
    /// The writer of the last entry that this proxy knows has not finished writing the messages and
    /// cancels that it had before its claim.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) backfilling: bool,
    /// Entries were missing at a takeover, and no operator has acknowledged that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) incomplete: bool,
    /// The queue may have messages that this proxy has not recovered, and it sees no other owner.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) unrecovered: bool,
    /// The broker has lost entries, and the proxy has kept or set aside copies of their messages.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) set_aside: bool,
    pub(crate) problems: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proxy: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Journals {
    /// Empty without `--journal`.
    pub(crate) journals: Vec<JournalQueue>,
}

impl Merge for Journals {
    fn merge(&mut self, other: Self) {
        self.journals.extend(other.journals);
        self.journals.sort_by_cached_key(|it| (it.journal.clone(), it.broker.clone()));
    }

    fn label(&mut self, proxy: &str) {
        self.journals.iter_mut().for_each(|it| it.proxy = Some(proxy.to_owned()));
    }
}

/// Which journals a proxy's lookups and changes cover. Peers exchange it in a response header.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JournalScope {
    pub(crate) name: String,
    /// The journals for which this proxy has all journaled messages.
    #[serde(default)]
    pub(crate) owned: BTreeSet<String>,
    /// The journals for which this proxy has the messages of only some queues.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) shared: BTreeMap<String, SharedJournal>,
    /// The journals that are changing owner. Some messages may not be in any proxy's store.
    #[serde(default)]
    pub(crate) changing: BTreeSet<String>,
    /// The journals whose messages are at another proxy.
    #[serde(default)]
    pub(crate) followed: BTreeSet<String>,
    /// The journals with a queue that has been unreachable since startup, and may have more
    /// messages.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unread: BTreeSet<String>,
    /// The names of the other proxies that own queues of the group.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) holders: BTreeSet<String>,
    /// The proxies that have shut down empty, or that an operator has removed or retired.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) removed: BTreeSet<String>,
    /// Set while this proxy loads a queue's copies into its store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) load: Option<LoadState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum LoadState {
    /// The load starts with the next request that needs all messages.
    Deferred,
    /// The store has no room at the moment.
    Paused,
    Running,
}

/// The queues of a journal, each as the hash of its broker's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedJournal {
    pub(crate) owned: BTreeSet<u64>,
    pub(crate) others: BTreeSet<u64>,
    /// The queues in `others` whose broker is down, but whose messages are in this proxy's store.
    /// They count as owned only if a proxy has a lease on another queue of the journal. That lease
    /// shows that the journal's original proxy has not returned.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) stored: BTreeSet<u64>,
}

impl JournalScope {
    /// Whether this proxy owns the queue with this hash, or was its last owner.
    pub(crate) fn owns(&self, journal: &str, queue: u64) -> bool {
        self.owned.contains(journal)
            || self.shared.get(journal).is_some_and(|it| it.owned.contains(&queue))
    }

    /// Whether this proxy owns all queues of its own journal, and none of another.
    pub(crate) fn is_original_owner(&self) -> bool {
        self.owned.iter().eq([&self.name]) && self.shared.is_empty() && self.unrecovered().is_none()
    }

    /// Whether these proxies together own all queues of a journal.
    pub(crate) fn is_owned_among<'a>(
        scopes: impl IntoIterator<Item = &'a Self, IntoIter: Clone>,
        journal: &str,
    ) -> bool {
        let mut scopes = scopes.into_iter();
        let all = scopes.clone();
        let shares = || all.clone().filter_map(|scope| scope.shared.get(journal));
        let has_owner =
            |queue| shares().any(|it| it.owned.contains(queue) || it.stored.contains(queue));
        scopes.any(|scope| scope.owned.contains(journal))
            || (shares().any(|it| !it.owned.is_empty())
                && shares().flat_map(|it| &it.others).all(has_owner))
    }

    /// Reports every journal of which this proxy has a queue as changing owner.
    pub(crate) fn release_all(&mut self) {
        self.changing.append(&mut self.owned);
        self.changing.extend(std::mem::take(&mut self.shared).into_keys());
    }

    /// Returns a journal that is changing owner or has an unread queue. Some of its messages may
    /// not be in any proxy's store.
    pub(crate) fn unrecovered(&self) -> Option<&String> {
        self.changing.first().or(self.unread.first())
    }

    /// Why an export with this scope is incomplete.
    pub(crate) fn describe_unrecovered(&self) -> Option<String> {
        Some(format!(
            "the journal {} is being recovered, or a broker of it has been unreachable since the \
             start, so messages may be missing; run `journal`, and export again when each queue \
             has an owner",
            self.unrecovered()?
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(owned: &[u64], others: &[u64]) -> JournalScope {
        let set = |queues: &[u64]| queues.iter().copied().collect();
        let share =
            SharedJournal { owned: set(owned), others: set(others), ..SharedJournal::default() };
        JournalScope { shared: [("a".to_owned(), share)].into(), ..JournalScope::default() }
    }

    #[test]
    fn a_shared_journal_needs_an_owner_for_every_queue_that_any_of_them_knows() {
        let is_owned = |scopes: &[JournalScope]| JournalScope::is_owned_among(scopes, "a");
        assert!(is_owned(&[share(&[1], &[2]), share(&[2], &[1])]));
        assert!(!is_owned(&[share(&[1], &[2]), share(&[2], &[1, 3])]));
        assert!(!is_owned(&[share(&[1], &[2])]));
        assert!(!is_owned(&[JournalScope::default()]));
    }

    #[test]
    fn a_proxy_that_releases_all_queues_covers_no_journal() {
        let mut scope = JournalScope { owned: ["b".to_owned()].into(), ..share(&[1], &[]) };
        scope.release_all();
        assert!(!scope.owns("a", 1) && !scope.owns("b", 1));
        assert_eq!(Vec::from_iter(scope.changing), ["a", "b"]);
    }

    #[test]
    fn an_original_owner_has_its_whole_journal_and_nothing_else() {
        let scope = |owned: &[&str], rest| JournalScope {
            name: "b".to_owned(),
            owned: owned.iter().map(|it| (*it).to_owned()).collect(),
            ..rest
        };
        let changing = JournalScope { changing: ["a".to_owned()].into(), ..<_>::default() };
        assert!(scope(&["b"], JournalScope::default()).is_original_owner());
        for other in [
            scope(&[], JournalScope::default()),
            scope(&["a", "b"], JournalScope::default()),
            scope(&["b"], share(&[1], &[2])),
            scope(&["b"], changing),
        ] {
            assert!(!other.is_original_owner(), "{other:?}");
        }
    }

    #[test]
    fn a_stored_queue_counts_only_beside_a_lease() {
        let is_owned = |scopes: &[JournalScope]| JournalScope::is_owned_among(scopes, "a");
        let mut stored = share(&[], &[2]);
        stored.shared.values_mut().for_each(|it| it.stored = [2].into());
        assert!(is_owned(&[share(&[1], &[2]), stored.clone()]));
        assert!(!is_owned(&[stored]));
    }
}
