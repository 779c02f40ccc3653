//! The kinds of import.

use crate::peers::Peers;

/// Where imported messages come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImportSource {
    /// `again`: also hold messages that were transferred from here, or may have been cancelled.
    File {
        again: bool,
    },
    Handoff {
        store: u64,
        sequence: i64,
    },
}

impl ImportSource {
    pub(super) fn is_peer(self, peers: &Peers) -> bool {
        matches!(self, Self::Handoff { store, .. } if peers.has_store(store))
    }

    pub(super) fn is_file(self) -> bool {
        matches!(self, Self::File { .. })
    }
}
