//! A stopping proxy's list of the latest messages in a queue whose broker is down. See
//! `journal/queue/unreachable.rs` for its use.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::header::EntryHeader;

/// The position in the owner's timerlog up to which a queue is journaled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnerPosition {
    owner: u64,
    pub(crate) lsn: u64,
}

impl OwnerPosition {
    pub(crate) fn of(header: &EntryHeader) -> Self {
        Self { owner: header.owner, lsn: header.coverage.end }
    }

    /// `None` while the entries lack some messages that the store had before its claim.
    pub(crate) fn if_backfilled(header: &EntryHeader) -> Option<Self> {
        header.coverage.is_backfilled().then(|| Self::of(header))
    }

    pub(crate) fn has_reached(self, other: Self) -> bool {
        self.owner == other.owner && self.lsn >= other.lsn
    }
}

/// The messages of one queue from a position on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastHolds {
    pub(crate) broker: String,
    /// The process that wrote the list. The list is outdated once a later process appends.
    pub(crate) process: u64,
    pub(crate) from: OwnerPosition,
    /// The broker was up, so the queue is released too, and a standby usually claims it at once.
    pub(crate) was_writable: bool,
    /// The messages' ids, and the hashes of their lookup keys.
    pub(crate) names: BTreeSet<u64>,
}
