//! Detects whether a directory is on persistent storage.

use std::io;
use std::path::Path;

use rustix::fs::statfs;

/// `statfs` magic numbers of tmpfs and ramfs.
const MEMORY_MAGICS: [i64; 2] = [0x0102_1994, 0x8584_58f6];
const OVERLAY_MAGIC: i64 = 0x794c_7630;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FilesystemType {
    /// Data is lost when the machine stops.
    Memory,
    /// A container's own file system. Data is lost when the container is removed.
    Overlay,
    Persistent,
}

impl FilesystemType {
    pub(crate) fn of(dir: &Path) -> io::Result<Self> {
        #[allow(clippy::useless_conversion, reason = "the type of f_type depends on the platform")]
        let kind = i64::from(statfs(dir)?.f_type);
        Ok(match kind {
            kind if MEMORY_MAGICS.contains(&kind) => Self::Memory,
            OVERLAY_MAGIC => Self::Overlay,
            _ => Self::Persistent,
        })
    }
}
