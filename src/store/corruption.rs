//! Describes and logs corrupt data in store files.

use std::path::Path;

/// A corrupt byte range of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Damage {
    pub(super) offset: u64,
    /// Length in bytes, or 0 if the whole file is affected.
    pub(super) len: u64,
    pub(super) why: &'static str,
}

/// The action logged when a reader skips a corrupt range and continues.
pub(super) const SET_ASIDE: &str = "skipped it and kept the readable data after it";

impl Damage {
    /// Logs the corruption together with the `action` taken.
    pub(super) fn log(&self, path: &Path, remedy: &str) {
        tracing::error!(
            file = %path.display(),
            offset = self.offset,
            bytes = self.len,
            reason = self.why,
            "corrupt data: {remedy}"
        );
    }
}
