//! The saved expired messages, and the requests that deliver or discard them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::status::merge_by;
use super::{Merge, is_default};
use crate::config::topic_scope::TopicScope;

const MAX_REASONS: usize = 10;

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ExpiredQuery {
    /// Default: all topics.
    #[param(max_length = 255)]
    pub(crate) topic: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct DiscardQuery {
    /// Default: all topics, and the unreadable lines.
    #[param(max_length = 255)]
    pub(crate) topic: Option<String>,
    /// The token of a preview. Without it, nothing is discarded.
    #[param(max_length = 4096)]
    pub(crate) confirm: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExpiredTopics {
    pub(crate) topics: Vec<ExpiredTopic>,
    /// Lines and files in `expired/` whose topic cannot be read.
    pub(crate) unreadable: u64,
    /// Set if the topic may be mistyped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExpiredTopic {
    pub(crate) topic: String,
    pub(crate) messages: u64,
    pub(crate) first_due_ms: i64,
    pub(crate) last_due_ms: i64,
}

impl ExpiredTopics {
    /// Only the count for all topics includes the unreadable lines.
    pub(crate) fn count(&self, topics: &TopicScope) -> u64 {
        let selected = self.topics.iter().filter(|it| topics.contains(it.topic.as_bytes()));
        let unreadable = if topics.is_limited() { 0 } else { self.unreadable };
        selected.map(|it| it.messages).sum::<u64>() + unreadable
    }
}

impl Merge for ExpiredTopic {
    fn merge(&mut self, other: Self) {
        self.messages = self.messages.saturating_add(other.messages);
        self.first_due_ms = self.first_due_ms.min(other.first_due_ms);
        self.last_due_ms = self.last_due_ms.max(other.last_due_ms);
    }
}

impl Merge for ExpiredTopics {
    fn merge(&mut self, other: Self) {
        merge_by(&mut self.topics, other.topics, |it| it.topic.clone());
        self.topics.sort_by(|a, b| a.topic.cmp(&b.topic));
        self.unreadable = self.unreadable.saturating_add(other.unreadable);
    }
}

/// What a request has done with the saved messages that it selects.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExpiredHandled {
    /// These are pending again, and do not expire.
    pub(crate) queued: u64,
    /// These were queued before, or a later request has cancelled or replaced their name.
    pub(crate) skipped: u64,
    pub(crate) discarded: u64,
    /// These are still saved.
    pub(crate) remaining: u64,
    /// A proxy has run out of time. Repeat the request.
    pub(crate) more: bool,
    /// Why messages remain; at most ten reasons.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) reasons: BTreeSet<String>,
    /// The token that discards the remaining messages.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) confirm: String,
    /// Set if the topic may be mistyped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl ExpiredHandled {
    pub(crate) fn add_reason(&mut self, reason: String) {
        if self.reasons.len() < MAX_REASONS {
            self.reasons.insert(reason);
        }
    }

    pub(crate) fn has_found_nothing(&self) -> bool {
        [self.queued, self.skipped, self.discarded, self.remaining] == [0; 4]
    }
}

impl Merge for ExpiredHandled {
    fn merge(&mut self, other: Self) {
        self.queued = self.queued.saturating_add(other.queued);
        self.skipped = self.skipped.saturating_add(other.skipped);
        self.discarded = self.discarded.saturating_add(other.discarded);
        self.remaining = self.remaining.saturating_add(other.remaining);
        self.more |= other.more;
        for reason in other.reasons {
            self.add_reason(reason);
        }
        if !self.confirm.is_empty() && !other.confirm.is_empty() {
            self.confirm.push(',');
        }
        self.confirm.push_str(&other.confirm);
    }

    fn label(&mut self, proxy: &str) {
        self.reasons = self.reasons.iter().map(|reason| format!("{proxy}: {reason}")).collect();
    }
}
