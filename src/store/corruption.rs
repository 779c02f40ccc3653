//! A stretch of a file that is not what was written, and how the log tells of it.

use std::path::Path;

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Damage {
    pub(super) offset: u64,
    /// Its length; 0 where the whole file is meant.
    pub(super) len: u64,
    /// What does not fit.
    pub(super) why: &'static str,
}

/// What is done about damage that is met on the way to something else.
pub(super) const SET_ASIDE: &str = "set aside, what is readable behind it is kept";

impl Damage {
    /// One line, with what is done about it.
    pub(super) fn log(&self, path: &Path, remedy: &str) {
        tracing::error!(
            file = %path.display(),
            offset = self.offset,
            bytes = self.len,
            reason = self.why,
            "damaged: {remedy}"
        );
    }
}
