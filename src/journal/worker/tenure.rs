//! The phase in which this directory owns a queue, or still has its messages.

mod base_without_cancels;
mod cancels;
mod follow;
mod load;
mod lost_changes;
mod offline;
mod owner;
mod removal;
mod resume;
mod rewrite;
mod saving;
mod start;

use std::collections::HashSet;

use tokio::task::JoinHandle;

use self::load::Load;
use self::rewrite::RewriteProgress;
use super::roster::Successor;
use super::standby::Standby;
use crate::journal::broker::view::{LastEntry, QueueView};
use crate::journal::format::header::{Base, EntryHeader};
use crate::journal::format::owner_state::OwnerState;
use crate::store::TimerId;

/// The phase from this directory's claim until its store has none of the queue's messages.
///
/// The store may have messages that are in the queue. On each connection the worker resumes the
/// tenure, and then either owns the queue or removes those messages.
pub(super) struct Tenure {
    state: OwnerState,
    saving: Option<JoinHandle<()>>,
    /// Whether the saved state includes this process, and the next append needs no save first.
    is_process_saved: bool,
    /// The saved state covers at least the records before this log position.
    saved_end: u64,
    /// Another proxy may have a lease although the last entry is this directory's.
    must_wait: bool,
    /// Set if the queue has lost all entries, and they may have included another proxy's claim.
    successor: Option<Successor>,
    /// The first entry of this process's refill.
    refill_base: Option<Base>,
    /// The progress as of the last valid entry.
    rewrite_progress: RewriteProgress,
    /// A copy of this directory has journaled its own records from this log position on.
    diverged_at: Option<u64>,
    /// The messages whose tombstones were read back. The outbox may have them too, if a response
    /// was lost or a cancel was resumed.
    journaled_completions: HashSet<TimerId>,
    /// [`OwnerState::log_limit`] before a removal announced a refill.
    limit_before_announcement: Option<u64>,
    load: Option<Load>,
    /// The copies that the worker continues with as a standby if this tenure ends.
    next_standby: Option<NextStandby>,
    /// Keeps the copies of an interrupted load until they are set aside.
    dropped_copies: Standby,
}

/// The standby that the worker becomes after the removal, and its position in the queue.
#[derive(Default)]
struct NextStandby {
    standby: Standby,
    view: QueueView,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub(super) enum TenureStatus {
    Kept,
    Ended,
}

impl Tenure {
    fn new(state: OwnerState) -> Self {
        Self {
            state,
            saving: None,
            is_process_saved: false,
            saved_end: 0,
            must_wait: false,
            successor: None,
            refill_base: None,
            rewrite_progress: RewriteProgress::default(),
            diverged_at: None,
            journaled_completions: HashSet::new(),
            limit_before_announcement: None,
            load: None,
            next_standby: None,
            dropped_copies: Standby::default(),
        }
    }

    /// Call it when the tenure has ended.
    pub(super) fn take_next_standby(&mut self, view: &mut QueueView) -> Box<Standby> {
        let mut standby = Standby::default();
        if let Some(next) = self.next_standby.take() {
            *view = next.view;
            standby = next.standby;
        }
        // Keep the dropped copies if the broker returned before they could be set aside.
        standby.take_old_copies_of(&mut self.dropped_copies);
        Box::new(standby)
    }

    /// The last entry that this directory is known to have written.
    fn last_own_entry(&self, view: &QueueView) -> LastEntry {
        let own = view.last.as_ref().filter(|last| self.is_own_entry(&last.header));
        own.unwrap_or(&self.state.last).clone()
    }

    fn is_own_entry(&self, header: &EntryHeader) -> bool {
        self.state.writer_of(header).is_some()
    }
}
