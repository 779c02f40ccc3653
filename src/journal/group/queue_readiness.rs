//! Decides whether one queue keeps the proxy from becoming ready. Does no I/O.

use crate::api::journal::{JournalQueue, Role};
use crate::journal::queue::state::{Mode, QueueName, QueueState};
use crate::overrides::{Listing, Overrides};

/// Why a queue keeps a proxy on a new directory from becoming ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CopiesWait {
    /// The queue is being read. No action is needed.
    Reading,
    /// The broker rejects the reads.
    Rejected,
    /// The owner may have messages that the entries lack.
    MissingEntries,
    /// The owner has messages from before its claim that it has not written yet.
    Backfill,
    /// The broker has lost the queue, and a peer has set its copies aside, or is about to.
    SetAside,
    /// The broker has no master, and a peer may have the messages.
    NoMaster,
    /// The brokers have lost the journal or never had it, and this peer may have its messages.
    SilentPeer(String),
}

pub(super) fn has_messages(row: &JournalQueue) -> bool {
    row.messages > 0 || row.copies > 0
}

/// The peers' responses to the surveys.
#[derive(Default)]
pub(super) struct PeerResponses {
    pub queues: Vec<JournalQueue>,
    /// A peer that has not responded and may have messages.
    pub silent: Option<String>,
}

impl PeerResponses {
    pub(super) fn rows_of(&self, name: &QueueName) -> impl Iterator<Item = &JournalQueue> {
        self.queues
            .iter()
            .filter(|row| *row.journal == *name.journal && *row.broker == *name.broker)
    }
}

/// What a proxy on a new directory knows about one queue.
pub(super) struct QueueReadiness<'a> {
    pub state: &'a QueueState,
    pub roster: &'a Overrides,
    /// This proxy's name.
    pub proxy: &'a str,
    /// `None` until the peers have been asked.
    pub peers: Option<&'a PeerResponses>,
    /// The queue's broker has a master, under its own name or perhaps under another.
    pub is_reachable: bool,
    /// Some queue of the same journal has a valid entry.
    pub has_journal_entries: bool,
}

impl QueueReadiness<'_> {
    /// `Some` while a peer may have messages that this proxy lacks.
    pub(super) fn copies_wait(&self) -> Option<CopiesWait> {
        if self.has_lost_copies_at_peer() {
            return Some(CopiesWait::SetAside);
        }
        let Self { state, roster, .. } = self;
        match state.mode() {
            Mode::Local => self.wait_of_standby(),
            Mode::Journaled | Mode::Forced | Mode::Removing(_)
                if state.lacks_acknowledged(roster) =>
            {
                Some(CopiesWait::Backfill)
            }
            _ if state.loss_ms(roster).is_some() => self.wait_for_silent_peer(),
            _ => None,
        }
    }

    fn wait_of_standby(&self) -> Option<CopiesWait> {
        let Self { state, roster, .. } = self;
        let is_followed = !state.name.is_own && !state.is_absent(roster);
        let is_unread = !state.has_caught_up();
        if is_followed && self.may_lack_entries() {
            return Some(CopiesWait::MissingEntries);
        }
        if is_unread && !self.is_reachable {
            return if self.peer_may_have_messages() { Some(CopiesWait::NoMaster) } else { None };
        }
        if is_followed && is_unread {
            let is_rejected = state.problem.is_some() && !state.broker.is_outage;
            return Some(if is_rejected { CopiesWait::Rejected } else { CopiesWait::Reading });
        }
        let is_incomplete =
            state.last_entry.completeness.is_backfilling() || state.lacks_acknowledged(roster);
        if is_followed && !state.is_unused && is_incomplete {
            return Some(CopiesWait::Backfill);
        }
        let is_known = self.has_journal_entries || roster.has_listings(&state.name.journal);
        if state.name.is_own || is_known {
            return None;
        }
        // The broker may have lost its store.
        self.wait_for_silent_peer()
    }

    /// A silent peer counts, because it may just be frozen.
    fn wait_for_silent_peer(&self) -> Option<CopiesWait> {
        self.peers?.silent.clone().map(CopiesWait::SilentPeer)
    }

    /// A peer sets its copies aside only after it has read this proxy's claim of the emptied queue.
    fn has_lost_copies_at_peer(&self) -> bool {
        let has_loss = self.state.loss_ms(self.roster).is_some();
        self.peer_rows().any(|row| row.set_aside || (has_loss && row.unrecovered && row.copies > 0))
    }

    fn may_lack_entries(&self) -> bool {
        let state = self.state;
        // The broker may have lost its store.
        let is_empty = state.is_unused && state.last_entry.owner.is_none();
        match state.listing(self.roster) {
            Some(Listing::Owned(_)) if is_empty => true,
            // The directories of release 0.2.0 (format 3) have no roster.
            None if is_empty && self.peer_rows().any(has_messages) => true,
            Some(Listing::Ended | Listing::Dropped) if state.is_unused => false,
            _ => state.lacks_copies(),
        }
    }

    fn peer_may_have_messages(&self) -> bool {
        let Some(owner) = self.state.listed_owner(self.roster) else {
            // The directories of release 0.2.0 (format 3) have no roster.
            return self.peer_rows().any(has_messages);
        };
        // A peer that has just started has not counted its messages yet.
        let has_claimed = |row: &JournalQueue| {
            !row.unrecovered && !matches!(row.role, Role::Standby | Role::Retired)
        };
        let is_unknown = match self.peers {
            Some(responses) => responses.silent.is_some(),
            None => owner != self.proxy,
        };
        is_unknown || self.peer_rows().any(|row| has_messages(row) || has_claimed(row))
    }

    fn peer_rows(&self) -> impl Iterator<Item = &JournalQueue> {
        self.peers.into_iter().flat_map(|it| it.rows_of(&self.state.name))
    }
}

/// Whether one of this proxy's own queues may have messages that its store lacks, and a wait can
/// change that.
pub(super) fn is_recovering(state: &QueueState, roster: &Overrides) -> bool {
    if matches!(state.role(), Role::Owner | Role::Retired | Role::Forced) {
        return false;
    }
    if state.problem.is_none() || state.has_obstacle() || state.has_name_conflict {
        return true;
    }
    match state.mode() {
        Mode::Local => {
            let has_read_all = state.has_caught_up() && !state.lacks_copies();
            let is_empty = state.copies.as_ref().is_some_and(|copies| copies.len() == 0);
            !(state.is_unused_or_absent(roster) || (has_read_all && is_empty))
        }
        Mode::Journaled | Mode::Forced => !state.broker.is_outage || state.copies.is_some(),
        Mode::Removing(_) => true,
        Mode::Retired => false,
    }
}

#[cfg(test)]
mod tests;
