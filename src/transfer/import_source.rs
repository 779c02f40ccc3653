//! The kinds of import.

/// Where imported messages come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImportSource {
    /// `again`: also hold messages that were transferred from here, or may have been cancelled.
    File {
        again: bool,
    },
    /// A proxy of release 89519ed, whose retries are indistinguishable from first attempts.
    LegacyHandoff,
    Handoff {
        store: u64,
        sequence: i64,
    },
}

impl ImportSource {
    /// The id of the source's data directory, if it has sent one.
    pub(super) fn store(self) -> Option<u64> {
        match self {
            Self::Handoff { store, .. } => Some(store),
            Self::File { .. } | Self::LegacyHandoff => None,
        }
    }

    pub(super) fn is_file(self) -> bool {
        matches!(self, Self::File { .. })
    }

    /// Whether to hold a message that was transferred from here or may have been cancelled. That is
    /// safe in a handoff, because its source owns the message.
    pub(super) fn may_hold_again(self) -> bool {
        matches!(self, Self::Handoff { .. } | Self::File { again: true })
    }
}
