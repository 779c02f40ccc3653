//! Whether what is written to a directory lasts longer than whatever runs there.

use std::io;
use std::path::Path;

use rustix::fs::statfs;

/// tmpfs and ramfs.
const MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58f6];
const OVERLAY: i64 = 0x794c_7630;

/// Of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Gone when the machine stops.
    Memory,
    /// That of a container: gone with it.
    Overlay,
    Lasting,
}

impl Kind {
    pub(crate) fn of(dir: &Path) -> io::Result<Self> {
        #[allow(clippy::useless_conversion, reason = "its type depends on the machine")]
        let kind = i64::from(statfs(dir)?.f_type);
        Ok(match kind {
            kind if MEMORY.contains(&kind) => Self::Memory,
            OVERLAY => Self::Overlay,
            _ => Self::Lasting,
        })
    }
}
