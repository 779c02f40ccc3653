//! Pins the messages that a range cancel has previewed. A range such as "the next hour" changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use parking_lot::Mutex;
use xxhash_rust::xxh3::Xxh3;

use super::timer::Timer;
use crate::api::changes::CancelRangeQuery;
use crate::api::journal::JournalScope;
use crate::clock::EpochMs;
use crate::store::{Held, LaneKey, TimerId};

const MAX_PREVIEWS: usize = 64;

/// The most recent previews.
#[derive(Default)]
pub(super) struct Previews(Mutex<VecDeque<PreviewedSet>>);

impl Previews {
    /// A repeated preview replaces the earlier one.
    pub(super) fn insert(&self, set: PreviewedSet) {
        let mut sets = self.0.lock();
        sets.retain(|it| it.token != set.token || !it.is_for(&set.query));
        sets.push_front(set);
        sets.truncate(MAX_PREVIEWS);
    }

    /// Leaves out a set whose journal has gone to another proxy, which then uses the token.
    pub(super) fn confirmed_by(
        &self,
        query: &CancelRangeQuery,
        scope: &JournalScope,
    ) -> Vec<PreviewedSet> {
        self.0
            .lock()
            .iter()
            .filter(|it| it.is_confirmed_by(query) && !it.has_left(scope))
            .cloned()
            .collect()
    }
}

#[derive(Clone)]
pub(super) struct PreviewedMessage {
    pub(super) id: TimerId,
    pub(super) local_id: TimerId,
    accepted_ms: EpochMs,
}

impl From<&Timer> for PreviewedMessage {
    fn from(timer: &Timer) -> Self {
        Self { id: timer.id, local_id: timer.local_id, accepted_ms: timer.accepted_ms }
    }
}

impl PreviewedMessage {
    /// A message gets a new local id when it returns from another proxy.
    pub(super) fn has_returned_as(&self, held: &Held) -> bool {
        held.id > self.local_id
            && (held.public_id(), held.hold.accepted_ms) == (self.id, self.accepted_ms)
    }
}

/// The previewed messages of one journal, or of a proxy without a journal.
#[derive(Clone)]
pub(super) struct PreviewedSet {
    /// Depends only on the messages' public ids, so it survives a restart or a change of owner.
    pub(super) token: String,
    query: CancelRangeQuery,
    journal: String,
    /// Whether another proxy had queues of the journal at the time of the preview.
    was_shared: bool,
    pub(super) messages: Vec<PreviewedMessage>,
    /// Whether the range had more messages.
    pub(super) more: bool,
}

impl PreviewedSet {
    pub(super) fn by_journal(
        query: &CancelRangeQuery,
        scope: &JournalScope,
        timers: &[Timer],
        more: bool,
    ) -> Vec<Self> {
        let mut journals = BTreeMap::<&str, Vec<&Timer>>::new();
        for timer in timers {
            let lane = timer.record.as_ref().map(|it| &it.held.hold.lane);
            let taken_over = lane.and_then(|it| LaneKey::split_broker(&it.broker).1);
            journals.entry(taken_over.unwrap_or(&scope.name)).or_default().push(timer);
        }
        let pin = |(journal, timers): (&str, Vec<&Timer>)| Self {
            token: token_of(&timers),
            query: query.clone(),
            journal: journal.to_owned(),
            was_shared: has_other_owner(scope, journal),
            messages: timers.into_iter().map(PreviewedMessage::from).collect(),
            more,
        };
        journals.into_iter().map(pin).collect()
    }

    fn has_left(&self, scope: &JournalScope) -> bool {
        let is_still_shared = self.was_shared && scope.shared.contains_key(&self.journal);
        has_other_owner(scope, &self.journal) && !is_still_shared
    }

    fn is_for(&self, query: &CancelRangeQuery) -> bool {
        let own = &self.query;
        (&own.topic, &own.from, &own.to) == (&query.topic, &query.from, &query.to)
    }

    pub(super) fn is_confirmed_by(&self, query: &CancelRangeQuery) -> bool {
        self.is_for(query) && query.tokens().any(|token| token == self.token)
    }
}

/// Whether another proxy may have a queue of the journal. A broker that is down does not count.
fn has_other_owner(scope: &JournalScope, journal: &str) -> bool {
    scope.followed.contains(journal) || scope.changing.contains(journal)
}

fn token_of(timers: &[&Timer]) -> String {
    let mut hash = Xxh3::new();
    for id in BTreeSet::from_iter(timers.iter().map(|it| it.id)) {
        hash.update(&id.0.to_le_bytes());
    }
    format!("{:016x}", hash.digest())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_preview_evicts_no_other() {
        let preview = |topic: &str| {
            let token = "1".to_owned();
            let confirm = Some(token.clone());
            let query = CancelRangeQuery {
                topic: topic.to_owned(),
                confirm,
                ..CancelRangeQuery::default()
            };
            let journal = String::new();
            PreviewedSet {
                token,
                query,
                journal,
                was_shared: false,
                messages: Vec::new(),
                more: false,
            }
        };
        let previews = Previews::default();
        previews.insert(preview("first"));
        (0..MAX_PREVIEWS).for_each(|_| previews.insert(preview("repeated")));
        for topic in ["first", "repeated"] {
            let sets = previews.confirmed_by(&preview(topic).query, &JournalScope::default());
            assert_eq!(sets.len(), 1, "{topic}");
        }
    }
}
