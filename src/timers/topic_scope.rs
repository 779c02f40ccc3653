//! The topics that a request may access. Messages of other topics are invisible to it.

use std::collections::HashSet;
use std::sync::Arc;

use crate::store::KeyRequest;
use crate::store::{Found, HistoryRecord};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum TopicScope {
    #[default]
    All,
    Only(Arc<[String]>),
}

impl TopicScope {
    /// Converts `request` into requests that match only the topics in scope.
    pub(super) fn restrict(&self, request: KeyRequest) -> Vec<KeyRequest> {
        match self {
            Self::All => vec![request],
            Self::Only(topics) => request.within(topics),
        }
    }

    pub(crate) fn is_limited(&self) -> bool {
        *self != Self::All
    }

    pub(crate) fn contains(&self, topic: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Only(topics) => topics.iter().any(|name| name.as_bytes() == topic),
        }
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
