//! Describes and logs corrupt data in store files.

use std::path::Path;

/// A corrupt byte range of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Corruption {
    pub(super) offset: u64,
    /// Length in bytes, or 0 if the whole file is affected.
    pub(super) len: u64,
    pub(super) reason: &'static str,
}

/// The action logged when a reader skips a corrupt range and continues.
pub(super) const ACTION_SKIPPED: &str = "skipped it and kept the readable data after it";

impl Corruption {
    pub(super) fn new(offset: u64, len: u64, reason: &'static str) -> Self {
        Self { offset, len, reason }
    }

    pub(super) fn whole_file(reason: &'static str) -> Self {
        Self::new(0, 0, reason)
    }

    /// Logs the corruption together with the `action` taken.
    pub(super) fn log(&self, path: &Path, action: &str) {
        tracing::error!(
            file = %path.display(),
            offset = self.offset,
            bytes = self.len,
            reason = self.reason,
            "corrupt data: {action}"
        );
    }
}
