//! Tracks the locations of the journal queues of renamed brokers. They are saved and replicated
//! with the overrides. Redirects cannot serve this purpose, because an operator may point them at
//! any broker.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Override, Overrides};
use crate::clock::EpochMs;

/// Records that a journal queue's owner now writes to it under a different broker name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct QueueMove {
    /// Increases with each move of the queue.
    pub(crate) at_ms: i64,
    pub(crate) to: String,
    /// The owner id in the queue's entries.
    pub(crate) owner: u64,
}

impl Overrides {
    /// Records that the store of `old` now runs as `new`.
    pub(crate) fn record_rename(&mut self, old: &str, new: &str, now_ms: EpochMs) {
        let earlier = self.renamed.iter().filter(|(_, current)| *current == old);
        let mut names: Vec<_> = earlier.map(|(former, _)| former.clone()).collect();
        names.push(old.to_owned());
        for name in names {
            let current = (name != new).then(|| new.to_owned());
            self.set(&name, Override::Renamed(current), now_ms);
        }
    }

    pub(crate) fn last_move(&self, journal: &str, broker: &str) -> Option<&QueueMove> {
        self.moves.get(broker)?.get(journal)
    }

    /// Records a move. Its time is adjusted to follow the previous move, even if clocks differ.
    pub(crate) fn record_move(&mut self, journal: &str, broker: &str, mut next: QueueMove) {
        if let Some(last) = self.last_move(journal, broker) {
            next.at_ms = next.at_ms.max(last.at_ms.saturating_add(1));
        }
        self.moves.entry(broker.to_owned()).or_default().insert(journal.to_owned(), next);
    }

    /// The recorded later names of the broker that stores this queue.
    pub(crate) fn recorded_locations(&self, journal: &str, broker: &str) -> Vec<&String> {
        let moved_to = self.last_move(journal, broker).map(|it| &it.to);
        let renamed_again = moved_to.and_then(|name| self.renamed.get(name));
        [self.renamed.get(broker), moved_to, renamed_again].into_iter().flatten().collect()
    }

    /// The broker names whose queues may be on another broker.
    pub(crate) fn possible_former_names(&self) -> BTreeSet<String> {
        let names = self.redirects.keys().chain(self.renamed.keys()).chain(self.moves.keys());
        names.cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moved(to: &str, at_ms: EpochMs) -> QueueMove {
        QueueMove { at_ms, to: to.to_owned(), owner: 1 }
    }

    #[test]
    fn a_location_follows_renames_and_not_redirects() {
        let mut all = Overrides::default();
        all.set("old", Override::Redirect(Some("new".into())), 1);
        all.record_rename("old", "new", 1);
        all.replace_target("new", "other", 2);
        assert_eq!(all.recorded_locations("a", "old"), ["new"]);
        all.record_rename("new", "newer", 3);
        assert_eq!(all.recorded_locations("a", "old"), ["newer"]);
        all.record_rename("newer", "old", 4);
        assert!(all.recorded_locations("a", "old").is_empty());
        assert_eq!(all.recorded_locations("a", "new"), ["old"]);
    }

    #[test]
    fn the_last_move_wins_despite_a_slow_clock() {
        let mut first = Overrides::default();
        first.record_move("a", "old", moved("new", 100));
        let mut second = first.clone();
        second.record_move("a", "old", moved("newer", 50));
        second.merge(&first);
        first.merge(&second.locations());
        assert_eq!(first, second);
        assert_eq!(first.last_move("a", "old"), Some(&moved("newer", 101)));
    }
}
