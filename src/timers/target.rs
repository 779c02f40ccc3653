//! One id or key of a request, and what is known about the messages that it may have missed.

use std::collections::HashSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::timer::{Timer, TimerState};
use super::undecided::Undecided;
use crate::api::changes::{MessageResult, Outcome, Recall, Results};
use crate::clock::{EpochMs, since_boot};
use crate::config::topic_scope::TopicScope;
use crate::domain::stamp::Stamp;
use crate::remoting::message_id;
use crate::store::{HistoryQuery, KeyRequest, Mark, Migrated, TimerId, key_hash, unique_key_hash};

const SAVED_REMOVED: &str = "it had expired, and is now removed from expired/";

/// The messages that a result must account for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum SearchScope {
    /// Every message that may still be delivered from this store.
    #[default]
    Pending,
    /// Also the completed ones. This is needed to report that nothing matches.
    History,
    /// Only the copies of one send, which are due in this range.
    Copies(Range<EpochMs>),
    /// A whole topic, within this range of due times.
    Topic(Range<EpochMs>),
}

impl SearchScope {
    /// For the matches of an id or a unique key.
    pub(super) fn of_send<'a>(timers: impl IntoIterator<Item = &'a Timer> + Clone) -> Self {
        let ranges = timers.clone().into_iter().map(Timer::copy_due_times);
        match ranges.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end)) {
            Some(due_ms) if timers.into_iter().any(|it| it.record.is_some()) => {
                Self::Copies(due_ms)
            }
            Some(_) => Self::Pending,
            None => Self::History,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Target {
    pub(super) id: Option<TimerId>,
    pub(super) topic: Option<Bytes>,
    pub(super) key_hash: Option<u64>,
    /// Whether the key is the mark of a name.
    pub(super) is_name: bool,
    /// Set if message keys match as well as unique keys.
    pub(super) topic_key_hash: Option<u64>,
    /// What a replaced proxy must apply when it returns.
    pub(crate) request: Option<KeyRequest>,
    pub(super) scope: TopicScope,
    pub(crate) search_scope: SearchScope,
    /// False if the request chooses among the messages with its unique key.
    pub(super) covers_all_matches: bool,
    /// Set for the withdrawal of a name.
    pub(crate) stamps_below: Option<Stamp>,
    /// When the search began, on the [`crate::clock::since_boot`] clock.
    pub(super) searched_at: Duration,
    /// The expired messages that the change has removed from their files.
    pub(super) cancelled_saved: Vec<TimerId>,
    /// Only [`super::completeness`] and [`super::saved_cancels`] set it.
    pub(super) cause: Option<Undecided>,
    /// The matches that a stock broker has yet to deliver. Set with `cause`.
    pub(crate) migrated: Vec<Migrated>,
}

impl Target {
    /// Without a topic, only unique keys match.
    pub(crate) fn key(topic: Option<&[u8]>, key: &[u8]) -> Self {
        Self::key_with_shared_topic(topic.map(Bytes::copy_from_slice), key)
    }

    /// Like [`Self::key`], but does not copy the topic.
    pub(super) fn key_with_shared_topic(topic: Option<Bytes>, key: &[u8]) -> Self {
        let topic_key_hash = topic.as_deref().map(|topic| key_hash(topic, key));
        let is_name = Mark::name_in(key).is_some();
        let target = Self::unique_key(topic, Some(unique_key_hash(key)));
        Self { topic_key_hash, is_name, covers_all_matches: true, ..target }
    }

    pub(super) fn unique_key(topic: Option<Bytes>, key_hash: Option<u64>) -> Self {
        let request = key_hash.map(|hash| KeyRequest::of_hash(topic.as_deref(), hash, None));
        Self { topic, key_hash, request, ..Self::default() }
    }

    pub(super) fn of_recall(Recall { topic, key, .. }: &Recall) -> Self {
        let topic = Bytes::copy_from_slice(topic.as_bytes());
        Self::unique_key(Some(topic), Some(unique_key_hash(key.as_bytes())))
    }

    pub(super) fn due_times(topic: &[u8], due_ms: Range<EpochMs>) -> Self {
        // The empty key represents its topic.
        let topic_key_hash = Some(key_hash(topic, b""));
        let topic = Some(Bytes::copy_from_slice(topic));
        Self { topic, topic_key_hash, search_scope: SearchScope::Topic(due_ms), ..Self::default() }
    }

    /// Call it before a lookup that has no sends to wait for.
    pub(crate) fn begin_search(&mut self) {
        self.searched_at = since_boot();
    }

    pub(super) fn hashes(&self) -> impl Iterator<Item = u64> + use<> {
        [self.id.map(|id| id.0), self.key_hash, self.topic_key_hash].into_iter().flatten()
    }

    /// Whether this is the id or the unique key of a series that has been replaced.
    pub(super) fn is_replaced_series(&self, timer: &Timer) -> bool {
        let is_unique_key = |hash| timer.send_identity().key_hash == Some(hash);
        timer.is_replaced_series()
            && (timer.has_id(self.id) || self.key_hash.is_some_and(is_unique_key))
    }

    pub(super) fn history_query<'a>(
        targets: impl Iterator<Item = &'a Self> + Clone,
    ) -> HistoryQuery {
        HistoryQuery::new(targets.clone().filter_map(|it| it.id), targets.flat_map(Self::hashes))
    }

    /// Fails if a message may have been missed.
    pub(crate) fn check(&self) -> Result<(), Undecided> {
        self.cause.clone().map_or(Ok(()), Err)
    }

    fn report_saved(&self, messages: &mut Vec<MessageResult>) {
        let mut reported: HashSet<_> = messages.iter().map(|it| it.id.clone()).collect();
        for id in self.cancelled_saved.iter().map(|it| message_id::short(it.0)) {
            if reported.insert(id.clone()) {
                let (outcome, why) = (Outcome::Cancelled, Some(SAVED_REMOVED.to_owned()));
                messages.push(MessageResult { id, outcome, why, ..MessageResult::default() });
            }
        }
    }

    /// Adds the migrated and saved messages that the results lack, and makes the results undecided
    /// if a message may have been missed.
    pub(super) fn report(&self, Results { messages, .. }: &mut Results) {
        for id in self.migrated.iter().map(|it| message_id::short(it.id.0)) {
            if messages.iter().all(|it| it.id != id) {
                let (outcome, why) =
                    (Outcome::MaybeDelivered, TimerState::migrated().explanation());
                messages.push(MessageResult { id, outcome, why, ..MessageResult::default() });
            }
        }
        if !self.cancelled_saved.is_empty() {
            self.report_saved(messages);
        }
        let Some(cause) = &self.cause else { return };
        let why = format!("further messages may match: {cause}");
        if matches!(self.search_scope, SearchScope::Copies(_)) && !messages.is_empty() {
            // A message's outcome includes its copies.
            messages.iter_mut().for_each(|it| it.set_unconfirmed(&why));
        } else if messages.iter().all(|it| it.outcome != Outcome::Undecided) {
            messages.push(MessageResult { accepted_ms: Some(0), ..MessageResult::undecided(why) });
        }
    }
}
