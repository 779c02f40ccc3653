//! The id, key or name by which a request selects messages.

use crate::api::messages::MatchedBy;
use crate::config::topic_scope::TopicScope;
use crate::intercept::send_back::marks_of_logged_id;
use crate::remoting::send::is_retry_topic;
use crate::store::{Found, HistoryQuery, KeyQuery, KeyRequest, Mark, TimerId, key_hash};
use crate::timers::describe::message_tag;
use crate::timers::target::Target;
use crate::timers::timer::Timer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::timers) enum SelectorKind {
    /// The message with this id, or else those with the unique key. Recall handles have a topic.
    IdOrUniqueKey(Option<TimerId>),
    /// One of a message's keys, or its unique key.
    Key,
    /// The key is the mark of a `SCHEDULE_NAME`.
    Name,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Selector {
    pub(in crate::timers) kind: SelectorKind,
    pub(crate) topic: Option<String>,
    pub(in crate::timers) key: String,
    pub(in crate::timers) tag: Option<String>,
    pub(in crate::timers) scope: TopicScope,
}

impl Selector {
    pub(crate) fn key(
        topic: Option<String>,
        key: String,
        tag: Option<String>,
        scope: TopicScope,
    ) -> Self {
        let kind = Mark::name_in(key.as_bytes()).map_or(SelectorKind::Key, |_| SelectorKind::Name);
        Self { kind, topic, key, tag, scope }
    }

    /// The selectors for the retries of the message that has this id.
    pub(crate) fn retries(&self) -> Vec<Self> {
        // Peers also look a key up to count the matches of a change.
        let is_by_id = matches!(self.kind, SelectorKind::IdOrUniqueKey(_));
        let is_in_retries = self.topic_and_key().0.is_some_and(is_retry_topic);
        let marks = marks_of_logged_id(&self.key).filter(|_| is_by_id || is_in_retries);
        marks
            .map(|it| Self { kind: SelectorKind::Key, key: it.to_string(), ..self.clone() })
            .collect()
    }

    pub(in crate::timers) fn target(&self) -> Target {
        let (topic, key) = self.topic_and_key();
        let mut target = Target { scope: self.scope.clone(), ..Target::key(topic, key) };
        target.request = Some(KeyRequest::new(topic, key, self.tag.as_deref().map(str::as_bytes)));
        match self.kind {
            SelectorKind::IdOrUniqueKey(id) => target.id = id,
            // The history also has each key with an empty topic.
            _ => target.topic_key_hash = Some(key_hash(topic.unwrap_or_default(), key)),
        }
        target
    }

    pub(in crate::timers) fn history_query(&self, records: &[Found]) -> HistoryQuery {
        let target = self.target();
        // Not every history entry has its tag.
        let hashes = target.hashes().filter(|_| self.tag.is_none());
        HistoryQuery::new(records.iter().map(|it| it.held.id).chain(target.id), hashes)
    }

    pub(in crate::timers) fn query(&self) -> KeyQuery {
        let (topic, key) = self.topic_and_key();
        match (self.kind, topic.zip(Mark::name_in(key))) {
            (SelectorKind::IdOrUniqueKey(id), _) => KeyQuery::id_or_unique_key(id, topic, key),
            (_, Some((topic, name))) => KeyQuery::name(topic, name),
            (_, None) => KeyQuery::any_key(topic, key),
        }
    }

    /// Checks the topic scope and the tag, which the indexes do not cover.
    pub(in crate::timers) fn admits(&self, record: &Found) -> bool {
        self.scope.has_record(record)
            && (self.tag.is_none() || message_tag(&record.held.hold) == self.tag)
    }

    pub(in crate::timers) fn topic_and_key(&self) -> (Option<&[u8]>, &[u8]) {
        (self.topic.as_deref().map(str::as_bytes), self.key.as_bytes())
    }

    pub(in crate::timers) fn matched_by(&self, timers: &[Timer]) -> MatchedBy {
        match self.kind {
            SelectorKind::Key | SelectorKind::Name => MatchedBy::Key,
            SelectorKind::IdOrUniqueKey(id) if timers.iter().any(|it| it.has_id(id)) => {
                MatchedBy::Id
            }
            SelectorKind::IdOrUniqueKey(_) if self.topic.is_some() => MatchedBy::RecallHandle,
            SelectorKind::IdOrUniqueKey(_) => MatchedBy::UniqueKey,
        }
    }
}
