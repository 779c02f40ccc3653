//! Which saved messages a cancel or replace covers.

use std::time::Duration;

use crate::clock::{EpochMs, since_boot};
use crate::config::topic_scope::TopicScope;
use crate::domain::stamp::Stamp;
use crate::remoting::stored;
use crate::store::{Hold, KeyRequest, Mark, Origin, TimerId, split_keys, unique_key_hash};
use crate::timers::export_format::{self, ImportedMessage};

/// A line in `expired/`.
#[derive(Debug, Clone)]
pub(in crate::timers) struct SavedMessage {
    /// Without its body.
    pub(in crate::timers) hold: Hold,
    origins: Vec<Origin>,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::timers) enum SavedKey {
    /// The time of acceptance tells messages with the same id apart.
    Id { id: TimerId, accepted_ms: Option<EpochMs> },
    /// A request for a name covers only the stamps `below` its own.
    Request { request: KeyRequest, below: Option<Stamp> },
}

#[derive(Debug, Clone)]
pub(crate) struct SavedSelector {
    pub(in crate::timers) key: SavedKey,
    pub(in crate::timers) scope: TopicScope,
    /// For a change that is applied late: it does not cover the messages accepted afterwards.
    pub(in crate::timers) accepted_until_ms: EpochMs,
    /// When the change began to search the store, on the [`since_boot`] clock.
    pub(in crate::timers) searched_at: Duration,
}

impl SavedMessage {
    /// `None` if no command could send the line.
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let ImportedMessage { origins, hold, .. } = export_format::read_unverified(line).ok()?;
        Some(Self { hold: Hold { body: Default::default(), ..hold }, origins })
    }

    /// The id that users know it by.
    pub(in crate::timers) fn id(&self) -> TimerId {
        let ids = || self.origins.iter().map(|it| it.id);
        ids().find(|id| id.is_unique()).or_else(|| ids().next_back()).unwrap_or(TimerId(0))
    }

    /// Has the [`SavedSelector::hash`] of every selector that matches.
    pub(super) fn hashes(&self) -> impl Iterator<Item = u64> {
        let is_key = |key: &&[u8]| !matches!(Mark::parse(key), Some(Mark::Origin(_)));
        let keys = split_keys(&self.hold.keys).filter(is_key).chain([&self.hold.unique_key[..]]);
        keys.map(unique_key_hash).chain(self.origins.iter().map(|it| it.id.0))
    }
}

impl SavedSelector {
    pub(in crate::timers) fn new(key: SavedKey) -> Self {
        let (scope, searched_at) = (TopicScope::All, since_boot());
        Self { key, scope, accepted_until_ms: EpochMs::MAX, searched_at }
    }

    /// For a change that a standby has confirmed in place of this proxy.
    pub(crate) fn of_missed(request: KeyRequest, accepted_until_ms: EpochMs) -> Self {
        Self { accepted_until_ms, ..Self::new(SavedKey::Request { request, below: None }) }
    }

    pub(super) fn hash(&self) -> u64 {
        match self.key {
            SavedKey::Id { id, .. } => id.0,
            SavedKey::Request { request, .. } => request.key_hash,
        }
    }

    pub(super) fn matches(&self, SavedMessage { hold, origins }: &SavedMessage) -> bool {
        let has_key = match self.key {
            SavedKey::Id { id, accepted_ms } => {
                origins.iter().any(|it| it.id == id)
                    && accepted_ms.is_none_or(|ms| ms == hold.accepted_ms)
            }
            SavedKey::Request { request, below } => {
                let (topic, tag) = (&hold.lane.topic, stored::tag(&hold.header));
                KeyRequest::selecting(topic, &hold.unique_key, &hold.keys, tag).contains(&request)
                    && below.is_none_or(|stamp| hold.stamp() < stamp)
            }
        };
        has_key
            && self.scope.contains(&hold.lane.topic)
            && hold.accepted_ms <= self.accepted_until_ms
    }
}
