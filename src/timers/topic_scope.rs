//! Applies the topics that a request may access to records, history and recorded changes.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;

use crate::config::topic_scope::TopicScope;
use crate::store::{Found, HistoryRecord, KeyRequest};

impl TopicScope {
    /// Converts `request` into requests that match only the topics in scope. A request cannot have
    /// a wildcard, so `matched`, the topics of the messages that were found, stand for those.
    pub(super) fn restrict(
        &self,
        request: KeyRequest,
        matched: &BTreeSet<Bytes>,
    ) -> Vec<KeyRequest> {
        if !self.is_limited() {
            return vec![request];
        }
        let mut topics = BTreeSet::from_iter(self.names());
        topics.extend(matched.iter().map(|it| &it[..]).filter(|it| self.contains(it)));
        request.within(topics)
    }

    pub(super) fn has_record(&self, record: &Found) -> bool {
        self.contains(&record.held.hold.lane.topic)
    }

    /// An entry that names no topic is kept only if it belongs to one of `records`.
    pub(super) fn filter_history(&self, history: &mut Vec<HistoryRecord>, records: &[Found]) {
        if !self.is_limited() {
            return;
        }
        let ids: HashSet<_> = records.iter().map(|it| it.held.id).collect();
        history.retain(|entry| match &entry.details {
            Some(details) if !details.topic.is_empty() => self.contains(&details.topic),
            _ => ids.contains(&entry.ending.id),
        });
    }
}
