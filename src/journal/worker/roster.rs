//! Asks the roster who has owned a worker's queue, when the queue itself cannot tell.
//!
//! A standby may have taken over a queue that has since lost all its entries, and may have delivered
//! or cancelled this directory's messages.

use std::sync::atomic::Ordering;

use anyhow::anyhow;

use super::context::QueueContext;
use super::read::QueueTail;
use crate::journal::broker::view::{LastEntry, QueueView};
use crate::journal::format::header::EntryKind;
use crate::overrides::{Listing, Overrides};

const UNKNOWN_OWNER: &str = "it is possible that another proxy has owned the queue after this one: \
    if so, start it on its directory, and force the takeover there if its status asks for that";

/// Whether another proxy has written the entries that are gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Successor {
    Possible,
    /// Entries have followed a release.
    Likely,
}

impl Successor {
    /// `known` is the last entry that this directory knows. `None` if the queue has an entry, or if
    /// none has followed that one.
    pub(super) fn of(tail: &QueueTail, known: &LastEntry) -> Option<Self> {
        let known_end = known.offset + 1;
        if tail.last.is_some() || tail.max == known_end {
            None
        } else if tail.max > known_end && known.header.kind == EntryKind::Release {
            Some(Self::Likely)
        } else {
            Some(Self::Possible)
        }
    }
}

impl QueueContext {
    /// Why this directory must not write its messages to the queue again.
    pub(super) async fn explain_successor(&self, successor: Option<Successor>) -> Option<String> {
        let cause = match successor? {
            Successor::Likely => UNKNOWN_OWNER.to_owned(),
            Successor::Possible => {
                self.explain_later_owner().await.transpose()?.unwrap_or_else(|err| {
                    format!(
                        "a peer may have owned the queue after this proxy: {err}. Start that proxy"
                    )
                })
            }
        };
        let hint = self.force_hint();
        Some(format!("the broker has deleted or lost all entries, and {cause}. {hint}"))
    }

    /// Why this proxy must not claim a queue without entries: its former owners would set their
    /// messages aside. A queue that is in no roster may be new, so a silent peer does not block it.
    pub(super) async fn explain_listed_owner(&self, view: &QueueView) -> Option<String> {
        let is_forced = self.queue.commands.skips_unreadable.load(Ordering::Acquire);
        let peers = &self.journal.parts.peers;
        if is_forced || view.header().is_some() || !peers.is_enabled() {
            return None;
        }
        let owner = self.other_listed_owner(&peers.fetch_overrides().await.body)?;
        Some(format!(
            "the broker has deleted or lost all entries, and {owner} had the messages last: start \
             it on its directory. {}",
            self.force_hint()
        ))
    }

    /// Without peers, the roster may be older than this directory's claim. A proxy that stands by
    /// for others is then assumed to have a standby too.
    async fn explain_later_owner(&self) -> anyhow::Result<Option<String>> {
        let peers = &self.journal.parts.peers;
        if !peers.is_enabled() {
            let settings = &self.journal.settings;
            let is_in_group = settings.standby_for.iter().any(|name| *name != settings.name);
            return Ok(if is_in_group { Some(UNKNOWN_OWNER.to_owned()) } else { None });
        }
        let of_peers = peers.fetch_overrides().await.into_complete()?;
        // The peers' overrides may say that the queue has left the roster.
        let merged = self.journal.parts.overrides.merge(&of_peers).await;
        merged.map_err(|err| anyhow!("cannot write steering.json: {err}"))?;
        let Some(owner) = self.other_listed_owner(&of_peers) else { return Ok(None) };
        Ok(Some(format!("{owner} has owned the queue after this one: start it on its directory")))
    }

    fn other_listed_owner(&self, of_peers: &[Overrides]) -> Option<String> {
        let mut known = self.journal.parts.overrides.current();
        of_peers.iter().for_each(|overrides| known.merge(overrides));
        let owner = known.listed_owner(&self.queue.journal, &self.queue.broker);
        owner.filter(|owner| *owner != self.journal.settings.name).map(str::to_owned)
    }

    /// Whether the queue may have had messages, and no rename has taken it to another broker.
    pub(super) fn is_listed_on_this_broker(&self) -> bool {
        let journal = &self.queue.journal;
        let broker = &self.queue.broker;
        let overrides = self.journal.parts.overrides.snapshot();
        overrides.listed_owner(journal, broker).is_some() && self.former_brokers().is_empty()
    }

    /// Whether the queue was empty or retired when it was last used.
    pub(super) fn has_ended(&self) -> bool {
        let overrides = self.journal.parts.overrides.snapshot();
        overrides.listing(&self.queue.journal, &self.queue.broker) == Some(Listing::Ended)
    }

    /// Whether the roster shows another owner, or the queue's removal, after the last known entry.
    pub(super) fn is_superseded_in_roster(&self, view: &QueueView) -> bool {
        let overrides = self.journal.parts.overrides.snapshot();
        let listing = overrides.listing(&self.queue.journal, &self.queue.broker);
        let listed_ms = overrides.listing_ms(&self.queue.journal, &self.queue.broker);
        let is_later = listed_ms > view.header().map(|it| it.wall_ms);
        is_later && listing != Some(Listing::Owned(&self.journal.settings.name))
    }

    pub(super) fn is_dropped(&self) -> bool {
        let overrides = self.journal.parts.overrides.snapshot();
        overrides.listing(&self.queue.journal, &self.queue.broker) == Some(Listing::Dropped)
    }

    pub(super) fn is_in_permanent_redirect(&self) -> bool {
        let overrides = self.journal.parts.overrides.snapshot();
        let mut all = overrides.redirects.iter().filter(|(from, _)| overrides.is_permanent(from));
        all.any(|(from, to)| [from, to].contains(&&self.queue.broker))
    }
}
