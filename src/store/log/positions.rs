//! The written and synced positions of the timerlog.

use crate::store::message::Lsn;

/// Invariant: `synced <= written`, and neither ever decreases.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogPositions {
    pub(crate) written: Lsn,
    pub(crate) synced: Lsn,
}

impl LogPositions {
    /// Positions of a log recovered up to `end`.
    pub(crate) fn at(end: Lsn) -> Self {
        Self { written: end, synced: end }
    }

    pub(crate) fn set_written(&mut self, end: Lsn) {
        assert!(end >= self.written, "write position fell from {:?} to {end:?}", self.written);
        self.written = end;
    }

    pub(crate) fn set_synced(&mut self, end: Lsn) {
        assert!(
            self.synced <= end && end <= self.written,
            "synced {end:?} is not between {:?} and {:?}",
            self.synced,
            self.written
        );
        self.synced = end;
    }
}
