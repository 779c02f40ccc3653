//! What a worker knows about its queue. Requests, readiness and the roster decide by it.
//!
//! Only the worker changes this state. What no decision depends on is in [`Diagnostics`].
//!
//! [`Diagnostics`]: crate::journal::queue::Diagnostics

use std::ops::Deref;
use std::time::Duration;

use crate::api::journal::Role;
use crate::clock::EpochMs;
use crate::journal::broker::facts::BrokerFacts;
use crate::journal::format::header::{EntryHeader, EntryKind};
use crate::journal::format::last_holds::OwnerPosition;
use crate::sync::Mutex;

/// A [`QueueState`] that the whole journal can read.
#[derive(Default)]
pub(in crate::journal) struct SharedState(Mutex<QueueState>);

impl SharedState {
    /// Holds a lock until the result is dropped.
    pub(in crate::journal) fn read(&self) -> impl Deref<Target = QueueState> {
        self.0.lock()
    }

    /// Records the tenure of an earlier process. Call it before the worker starts.
    pub(in crate::journal) fn restore_tenure(&self, last: &EntryHeader, journal: &str) {
        self.update(|it| {
            it.phase = PhaseState::Tenure(TenureState::default());
            it.last_entry.record_progress(last, journal);
        });
    }

    pub(super) fn update<T>(&self, update: impl FnOnce(&mut QueueState) -> T) -> T {
        update(&mut self.0.lock())
    }

    /// Has no effect while a tenure copies the queue for the standby that follows it.
    pub(super) fn update_standby(&self, update: impl FnOnce(&mut StandbyState)) {
        if let PhaseState::Standby(standby) = &mut self.0.lock().phase {
            update(standby);
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(in crate::journal) struct QueueState {
    /// Not part of the phase: it keeps its value until the next phase has made progress.
    pub role: Role,
    pub(super) phase: PhaseState,
    pub problem: Option<Problem>,
    /// The topic does not exist or was retired, so no other proxy has its messages.
    pub is_unused: bool,
    /// Another running proxy has this proxy's name, or the original of its directory.
    pub has_name_conflict: bool,
    /// When this process requested a handback or appended a claim. Cleared after the backfill.
    pub handover_since: Option<Duration>,
    /// A standby has applied every entry that was stored before this time. During a long poll, it
    /// is the poll's deadline.
    pub applied_until: Option<Duration>,
    pub broker: BrokerState,
    pub last_entry: LastEntryState,
    pub history: History,
}

/// The start and the end of a tenure each reset these fields.
#[derive(Debug, Clone, Copy)]
pub(super) enum PhaseState {
    Standby(StandbyState),
    Tenure(TenureState),
}

impl Default for PhaseState {
    fn default() -> Self {
        Self::Standby(StandbyState::default())
    }
}

/// None of the store's messages is in the queue.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::journal) struct StandbyState {
    /// The copies have every entry that was stored before this time.
    pub caught_up_at: Option<Duration>,
    /// Entries are missing, so the owner may have more messages than this standby has copies.
    pub lacks_copies: bool,
    /// No entry has appeared for the takeover timeout.
    pub is_abandoned: bool,
}

/// The store may have messages that are in the queue.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::journal) struct TenureState {
    /// The kind of the last entry, if an earlier process on this directory wrote it.
    pub resumes_after: Option<EntryKind>,
    /// See [`crate::journal::copies::running_loads::RunningLoad::is_deferred`].
    pub is_load_deferred: bool,
    /// The load did not finish, and the queue cannot be read to recover the remaining messages.
    pub is_load_interrupted: bool,
    /// The broker has deleted entries that a recovery would need.
    pub has_expired_base: bool,
    /// The version of the overrides that the queue has.
    pub overrides_version: u64,
}

/// Why the worker makes no progress.
#[derive(Debug, Clone)]
pub(in crate::journal) struct Problem {
    pub cause: String,
    /// An operator can overrule it with a forced takeover.
    pub is_obstacle: bool,
}

#[derive(Debug, Clone, Default)]
pub(in crate::journal) struct BrokerState {
    pub facts: Option<BrokerFacts>,
    /// The last connection failed because the broker is down, or after the queue had been read.
    pub is_outage: bool,
    /// The broker's name differs from the one under which the queue was created.
    pub is_renamed: bool,
    /// The other brokers on which the queue was not found or has ended, oldest first.
    pub ruled_out: Vec<Location>,
}

/// A broker that may host a queue that was created under another broker name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::journal) struct Location {
    pub broker: String,
    /// True for a recorded rename or move; false if the broker is only the target of a redirect.
    pub is_recorded: bool,
    /// The time of the queue's last move. A new move triggers a new search.
    pub moved_ms: Option<EpochMs>,
}

/// The last valid entry that this proxy knows.
#[derive(Debug, Clone, Default)]
pub(in crate::journal) struct LastEntryState {
    /// The name of the proxy that wrote it.
    pub owner: Option<String>,
    pub written_ms: Option<EpochMs>,
    pub position: Option<OwnerPosition>,
    pub replay_bytes: u64,
    /// Its writer's backfill is unfinished.
    pub lacks_backfill: bool,
    /// See [`EntryHeader::lacks_messages_of`].
    pub lacks_proxy_messages: bool,
}

impl LastEntryState {
    /// Records how far the entry's writer has journaled its store.
    pub(super) fn record_progress(&mut self, header: &EntryHeader, journal: &str) {
        self.written_ms = Some(header.wall_ms);
        self.position = Some(OwnerPosition::of(header));
        self.lacks_backfill = !header.coverage.is_backfilled();
        self.lacks_proxy_messages = header.lacks_messages_of(journal);
    }
}

/// What has happened to the queue in this process. It outlasts a change of the owner.
#[derive(Debug, Clone, Default)]
pub(in crate::journal) struct History {
    /// The worker has read the queue to its end as a standby, or has found it unused.
    pub has_been_read: bool,
    /// The worker has owned the queue, so the store has had all of its messages.
    pub has_been_owned: bool,
    /// The queue had newer entries than the directory, so the directory is an outdated copy.
    pub was_ahead_of_directory: bool,
    /// Copies were set aside because the broker lost their entries.
    pub has_set_copies_aside: bool,
}

impl QueueState {
    pub(in crate::journal) fn standby(&self) -> Option<StandbyState> {
        match self.phase {
            PhaseState::Standby(standby) => Some(standby),
            PhaseState::Tenure(_) => None,
        }
    }

    pub(in crate::journal) fn tenure(&self) -> Option<TenureState> {
        match self.phase {
            PhaseState::Tenure(tenure) => Some(tenure),
            PhaseState::Standby(_) => None,
        }
    }

    /// Whether this proxy is a standby whose copies have every entry stored before `time`.
    pub(in crate::journal) fn is_current_as_of(&self, time: Duration) -> bool {
        self.standby().is_some_and(|it| it.caught_up_at >= Some(time))
    }

    /// Reports a deferred load as `Owner`, because it is a steady state that nobody must wait for.
    pub(in crate::journal) fn public_role(&self) -> Role {
        match self.role {
            Role::Loading if self.tenure().is_some_and(|it| it.is_load_deferred) => Role::Owner,
            role => role,
        }
    }

    /// Whether this proxy is a standby that could take the queue over.
    pub(in crate::journal) fn is_following(&self) -> bool {
        self.role == Role::Standby && self.problem.is_none()
    }

    /// Whether the worker has failed to read the queue, and keeps trying.
    pub(in crate::journal) fn is_unreadable(&self) -> bool {
        self.role == Role::Waiting && self.problem.is_some()
    }

    pub(in crate::journal) fn has_expired_base(&self) -> bool {
        self.tenure().is_some_and(|it| it.has_expired_base)
    }

    pub(in crate::journal) fn has_obstacle(&self) -> bool {
        self.problem.as_ref().is_some_and(|it| it.is_obstacle)
    }

    /// Whether this proxy is a standby, and has no sign that the owner has stopped.
    pub(in crate::journal) fn may_have_running_owner(&self) -> bool {
        self.standby().is_some_and(|it| !it.is_abandoned)
    }

    /// Call it with the last valid header.
    pub(super) fn follow(&mut self, header: &EntryHeader, journal: &str) {
        self.last_entry.record_progress(header, journal);
        self.last_entry.replay_bytes = header.replay_bytes();
        if self.last_entry.owner.as_ref() != Some(&header.writer) {
            self.last_entry.owner = Some(header.writer.clone());
        }
    }
}
